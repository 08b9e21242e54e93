"""`Pool`: lends lanes to the blocking calls of one process, and tidies up after them in the background.

The pool is small, and nobody waits for it: a call that finds no free lane goes through the link, which takes
any number of calls at once. So a process with many threads or greenlets opens few sockets and sessions.

If a signal handler interrupts a command that may have been sent, the link finishes it. Later commands wait
for that, so that they cannot overtake it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from oarlock.errors import OarlockError
from oarlock.host.clock import monotonic
from oarlock.library.access import Claim, claiming
from oarlock.library.exactly_once import Attempts
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.remote.failover import FailoverLink
from oarlock.library.remote.failures import FindClass
from oarlock.library.remote.lane import Backoff, Detour, Lane
from oarlock.library.remote.protocol.caller import SESSION_SECONDS
from oarlock.library.remote.protocol.seen import Seen

LANES_MAX = 8
"""Limit on the lanes of one process. 250 processes with that many fill what a member allows their host."""
_SWEEP_SECONDS = SESSION_SECONDS / 6
_IDLE_SECONDS = SESSION_SECONDS / 3
"""After this long without a call, the first lane's session is renewed, and any other lane is closed."""
_FINISH_SECONDS = 1.0
"""The least time that the link gets to finish an interrupted command."""


class _Turn:
    """One call's use of a lane.

    Attributes:
        deadline: When the call times out.
        lane: The lane, until it is given back.
    """

    def __init__(self, deadline: float, claim: Claim | None = None) -> None:
        self.deadline = deadline
        self.claim = claim
        self.place = 0
        self.lane: Lane | None = None


class Pool:
    """The lanes of one process. Any thread may call `submit` and `read`, in `run_inline`.

    Attributes:
        is_used: Whether a blocking call was ever made.
    """

    def __init__(self, link: FailoverLink) -> None:
        self.is_used = False
        self._link = link
        self._backoff = Backoff()
        self._lanes = [Lane(link, self._backoff) for _ in range(LANES_MAX)]
        self._turns: dict[int, _Turn] = {}
        """Who has each lane. `setdefault` is atomic, and unlike a lock, it records the owner in one step."""
        self._interrupted: dict[_Turn, asyncio.Event] = {}
        """The commands that the link is finishing, each with an event for its end."""
        self._tasks: set[asyncio.Task[Any]] = set()
        self._sweeping: asyncio.TimerHandle | None = None
        self._is_closed = False

    async def submit(self, command: bytes, timeout: float, deadline: float) -> bytes:
        """Run a command exactly once, and return the encoded result. Also raises `Detour`."""
        if self._interrupted:
            raise Detour
        turn = _Turn(deadline, claiming.get())
        return await self._lend(turn, lambda lane: lane.submit(command, timeout, deadline))

    async def read(self, request: Callable[[Lane], Awaitable[bytes]], deadline: float) -> bytes:
        """Make a request that has no effect. Also raises `Detour`."""
        return await self._lend(_Turn(deadline), request)

    async def _lend(self, turn: _Turn, call: Callable[[Lane], Awaitable[bytes]]) -> bytes:
        # A signal can interrupt a `finally` block. Here, the second `_give_back` makes up for the first.
        try:
            lane = self._borrow(turn)
            try:
                result = await call(lane)
            except (OarlockError, Detour):
                lane.unfinished = None
                raise
            if turn.claim is not None:
                turn.claim.result = result
            lane.unfinished = None
            self._give_back(turn)
            return result
        except BaseException:
            self._give_back(turn)
            raise

    def _borrow(self, turn: _Turn) -> Lane:
        """Take the first free lane, so that a program with one thread always has the same."""
        if not self.is_used:
            self._link.loop.call_soon_threadsafe(self._start_sweeping)
            self.is_used = True
        for place in range(len(self._lanes)):
            if (lane := self._take(place, turn)) is not None:
                lane.used_at = monotonic()
                return lane
        raise Detour

    def _take(self, place: int, turn: _Turn) -> Lane | None:
        turn.place = place
        if self._turns.setdefault(place, turn) is not turn:
            return None
        turn.lane = self._lanes[place]
        return turn.lane

    def _give_back(self, turn: _Turn) -> None:
        """End a turn, or pass it to the link if its command has no outcome yet. Idempotent."""
        lane = turn.lane
        if lane is not None and lane.unfinished is not None:
            self._interrupted.setdefault(turn, asyncio.Event())
            self._link.loop.call_soon_threadsafe(self._finish, turn, lane, lane.unfinished)
            return
        if lane is not None and self._is_closed:
            lane.disconnect()
        turn.lane = None
        if self._turns.get(turn.place) is turn:
            self._turns.pop(turn.place, None)

    # ---- On the link's loop

    async def await_interrupted(self, deadline: float) -> None:
        """Wait until the interrupted commands are finished, or until the deadline."""
        for ended in self._interrupted.copy().values():
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await ended.wait()

    def sessions(self) -> list[int]:
        """Return the IDs of the open sessions."""
        return [session.id for lane in self._lanes if (session := lane.session) is not None]

    def close(self) -> None:
        """Close the sockets. One that is in use is closed by its caller."""
        self._is_closed = True
        if self._sweeping is not None:
            self._sweeping.cancel()
        for place in range(len(self._lanes)):
            if self._take(place, turn := _Turn(monotonic())) is not None:
                self._give_back(turn)

    def _finish(self, turn: _Turn, lane: Lane, command: bytes) -> None:
        """Send an interrupted command again, with the same serial number, and then free its lane."""
        link, claim = self._link, turn.claim
        send = partial(link.send, command, overtime=0.0 if claim is None else claim.seconds)
        seconds = max(turn.deadline - monotonic(), _FINISH_SECONDS)

        async def finish() -> bytes:
            try:
                return await Attempts(seconds, monotonic() + seconds).run(send, link)
            finally:
                lane.unfinished = None
                self._give_back(turn)
                self._end_interruption(turn)

        task = self._spawn(finish())
        if claim is not None:
            claim.finishing = task

    def _end_interruption(self, turn: _Turn) -> None:
        if (ended := self._interrupted.pop(turn, None)) is not None:
            ended.set()

    def _start_sweeping(self) -> None:
        if self._sweeping is None and not self._is_closed:
            self._sweeping = self._link.loop.call_later(_SWEEP_SECONDS, self._sweep)

    def _sweep(self) -> None:
        """Keep the first lane ready, close the idle others, and replace any that was never given back."""
        self._sweeping, now = None, monotonic()
        self._start_sweeping()
        for place in range(len(self._lanes)):
            if (lane := self._take(place, turn := _Turn(now))) is not None:
                self._tidy(lane, is_first=not place)
                self._give_back(turn)
            elif (owner := self._turns.get(place)) is not None and now > owner.deadline + SESSION_SECONDS:
                self._lanes[place] = Lane(self._link, self._backoff)  # A second exception has hit its caller.
                self._turns.pop(place, None)
                self._end_interruption(owner)

    def _tidy(self, lane: Lane, *, is_first: bool) -> None:
        is_wanted = is_first or monotonic() < lane.used_at + _IDLE_SECONDS
        # Unread heartbeats would fill the buffers of the socket.
        if not (is_wanted and lane.channel is not None and lane.channel.refresh()):
            lane.disconnect()
        if (session := lane.session) is None:
            return
        if not is_wanted or lane.trusted_session() is None:
            lane.session = None
            self._spawn(self._link.close_session(session.id))
        elif lane.elapsed() >= lane.confirmed_at + _IDLE_SECONDS:
            self._spawn(lane.keep_alive(_SWEEP_SECONDS))

    def _spawn(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self._tasks.add(task := self._link.loop.create_task(coroutine))
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        with suppress(OarlockError, asyncio.CancelledError):  # Nobody is waiting for the outcome.
            task.result()


class PooledLink(FailoverLink):
    """The link of a remote client, with the pool of its process."""

    def __init__(self, endpoints: Endpoints, find_class: FindClass, seen: Seen) -> None:
        super().__init__(endpoints, find_class, seen)
        self.pool = Pool(self)

    @property
    def needs_session(self) -> bool:
        return super().needs_session and not self.pool.is_used

    async def submit(self, command: bytes, timeout: float, deadline: float) -> bytes:
        if self.pool.is_used:
            await self.pool.await_interrupted(deadline)
        return await super().submit(command, timeout, deadline)

    def _own_sessions(self) -> list[int]:
        return [*super()._own_sessions(), *self.pool.sessions()]

    async def _close(self) -> None:
        await super()._close()
        self.pool.close()
