"""`Pool`: lends lanes to the blocking calls of one process, and tidies up after them in the background.

The pool is small, and nobody waits for it: a call that finds no free lane goes through the link, which takes
any number of calls at once. So a process with many threads or greenlets opens few sockets and sessions.

A command that its caller has given up, after a timeout or a signal, may still be on its way. It must not be
applied after the caller's next one. Within a session, serial numbers see to that. So the session of a lane
with such a command is closed before any other command runs, and after such a command on the link, the next
ones use the link too.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import Busy, OarlockError, OutcomeUnknown, RequestError, RequestTimeout
from oarlock.host.clock import monotonic
from oarlock.library.access import Claim, claiming
from oarlock.library.exactly_once import ATTEMPT_SECONDS, Attempts
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.lane import Backoff, Detour, Lane, LaneLink
from oarlock.library.remote.protocol.caller import SESSION_SECONDS
from oarlock.library.remote.protocol.seen import Seen
from oarlock.machine.built_in.sessions import encode_close

LANES_MAX = 8
"""Limit on the lanes of one process."""
_SWEEP_SECONDS = SESSION_SECONDS / 6
_IDLE_SECONDS = SESSION_SECONDS / 3
"""After this long without a call, the first lane's session is renewed, and any other lane is closed."""
_FINISH_SECONDS = 1.0
"""The least time that the link gets to finish an interrupted claim."""
_PAUSE_SECONDS = 0.05


class _Turn(msgspec.Struct, eq=False):
    """One call's use of a lane.

    Attributes:
        deadline: When the call times out.
        lane: The lane, until it is given back.
    """

    deadline: float
    claim: Claim | None = None
    place: int = 0
    lane: Lane | None = None


class Pool:
    """The lanes of one process. Any thread may call `submit` and `read`, in `run_inline`.

    Attributes:
        is_used: Whether a lane was ever lent.
        abandoned: The IDs of the sessions that have to be closed before the next command.
    """

    def __init__(self, link: LaneLink) -> None:
        self.is_used = False
        self.abandoned: set[int] = set()
        self._link = link
        self._backoff = Backoff()
        self._lanes = [self._new_lane() for _ in range(LANES_MAX)]
        self._turns: dict[int, _Turn] = {}
        """Who has each lane. `setdefault` is atomic, and unlike a lock, it records the owner in one step."""
        self._tasks: set[asyncio.Task[Any]] = set()
        self._sweeping: asyncio.TimerHandle | None = None
        self._is_closed = False

    def submit(self, command: bytes, timeout: float, deadline: float) -> Awaitable[bytes]:
        """Run a command exactly once, and return the encoded result. Also raises `Detour`."""
        self._check_order()
        claim = claiming.get()
        overtime = 0.0 if claim is None else claim.seconds
        return self._lend(_Turn(deadline, claim), Lane.begin, command, timeout, deadline, overtime)

    def submit_with(self, run: Callable[[Lane], Awaitable[bytes]], deadline: float) -> Awaitable[bytes]:
        """Like `submit`, for a caller that only needs a lane's session, and may be on an event loop."""
        self._check_order()
        return self._lend(_Turn(deadline), run)

    def _check_order(self) -> None:
        if self.abandoned or self._link.unanswered is not None:
            raise Detour

    def read(self, request: Callable[[Lane], Awaitable[bytes]], deadline: float) -> Awaitable[bytes]:
        """Make a request that has no effect. Also raises `Detour`."""
        return self._lend(_Turn(deadline), request)

    def is_transferring(self, now: float) -> bool:
        """Whether large data is in transit on any connection, which delays the others on a slow link."""
        channels = self._link.channel, *(each.channel for each in self._lanes)
        return any(each and not each.is_closed and each.conversation.is_busy(now) for each in channels)

    def _new_lane(self) -> Lane:
        return Lane(self._link, self._backoff, self.is_transferring)

    async def _lend(
        self, turn: _Turn, call: Callable[..., bytes | Awaitable[bytes]], *arguments: Any
    ) -> bytes:
        # A signal can interrupt a `finally` block. Here, the second `_give_back` makes up for the first.
        try:
            lane = self._borrow(turn)
            try:
                outcome = call(lane, *arguments)
                result = outcome if isinstance(outcome, bytes) else await outcome
            except (OarlockError, Detour) as error:
                turn.claim = None  # Its caller knows what has happened.
                if not (isinstance(error, RequestError) and error.outcome_unknown):
                    lane.finish(error)
                self._give_back(turn)
                raise
            if turn.claim is not None:
                turn.claim.result = result
            lane.finish(result)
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
        """End a turn, or pass it to the link if an interrupted claim has no result yet. Idempotent."""
        lane = turn.lane
        if lane is not None and lane.unfinished is not None:
            lane.disconnect()
            if turn.claim is not None:
                self._link.loop.call_soon_threadsafe(self._finish, turn, turn.claim, lane, lane.unfinished)
                return
            if lane.session is not None:
                self.abandoned.add(lane.session.id)
            lane.session = lane.unfinished = None
        if lane is not None and self._is_closed:
            lane.disconnect()
        turn.lane = None
        if self._turns.get(turn.place) is turn:
            self._turns.pop(turn.place, None)

    # ---- On the link's loop

    async def close_abandoned(self) -> None:
        """Try once to close each abandoned session. Raises like `send`, unless another try may succeed."""
        for id_ in sorted(self.abandoned.copy()):
            try:
                await self._link.send(encode_close(id_), ATTEMPT_SECONDS)
                self.abandoned.discard(id_)
            except (RequestTimeout, OutcomeUnknown, Busy) as error:
                if isinstance(error, Busy) and error._lasting:
                    raise
                return await asyncio.sleep(_PAUSE_SECONDS)

    def sessions(self) -> list[int]:
        """Return the IDs of the open sessions."""
        in_use = [session.id for lane in self._lanes if (session := lane.session) is not None]
        return [*in_use, *self.abandoned.copy()]

    def close(self) -> None:
        """Close the sockets. One that is in use is closed by its caller."""
        self._is_closed = True
        if self._sweeping is not None:
            self._sweeping.cancel()
        for place, lane in enumerate(self._lanes):
            lane.acknowledger.close()
            if self._take(place, turn := _Turn(monotonic())) is not None:
                self._give_back(turn)

    def _finish(self, turn: _Turn, claim: Claim, lane: Lane, command: bytes) -> None:
        """Send an interrupted claim again, with the same serial number, and then free its lane."""
        send = partial(self._link.send, command, overtime=claim.seconds)
        seconds = max(turn.deadline - monotonic(), _FINISH_SECONDS)

        async def finish() -> bytes:
            try:
                result = await Attempts(seconds, monotonic() + seconds).run(send, self._link)
                lane.finish(result)
                return result
            finally:
                turn.claim = None
                self._give_back(turn)

        claim.finishing = self.spawn(finish())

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
                self._lanes[place].acknowledger.close()
                self._lanes[place] = self._new_lane()  # A second exception has hit its caller.
                self._turns.pop(place, None)

    def _tidy(self, lane: Lane, *, is_first: bool) -> None:
        is_wanted = is_first or monotonic() < lane.used_at + _IDLE_SECONDS
        # Unread heartbeats would fill the buffers of the socket.
        if not (is_wanted and lane.channel is not None and lane.channel.refresh()):
            lane.disconnect()
        if (session := lane.session) is None:
            return
        if not is_wanted or lane.trusted_session() is None:
            lane.session = None
            self.spawn(self._link.close_session(session.id))
        elif lane.elapsed() >= lane.confirmed_at + _IDLE_SECONDS:
            self.spawn(lane.keep_alive(_SWEEP_SECONDS))

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task whose outcome may be of no interest to anybody."""
        self._tasks.add(task := self._link.loop.create_task(coroutine))
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        with suppress(OarlockError, asyncio.CancelledError):
            task.result()


class PooledLink(LaneLink):
    """A link, with the pool of its process."""

    def __init__(self, find_class: FindClass, seen: Seen) -> None:
        super().__init__(find_class, seen)
        self.pool = Pool(self)
        self._closing_abandoned: asyncio.Task[None] | None = None

    @property
    def needs_session(self) -> bool:
        return super().needs_session and not self.pool.is_used

    async def submit(
        self, command: bytes, timeout: float, deadline: float, begun: Awaitable[bytes] | None = None
    ) -> bytes:
        while self.pool.abandoned:
            if (left := deadline - self.time()) <= 0:
                raise self._no_session(timeout)
            if (closing := self._closing_abandoned) is None or closing.done():
                closing = self._closing_abandoned = self.pool.spawn(self.pool.close_abandoned())
            await asyncio.wait([closing], timeout=left)
            if closing.done() and (error := closing.exception()) is not None:
                raise Failure.of(error).exception()  # a copy, because callers in many threads may get it
        return await super().submit(command, timeout, deadline, begun)

    def _is_transferring(self, connection: Channel) -> bool:
        return self.pool.is_transferring(self.time())

    def _own_sessions(self) -> list[int]:
        return [*super()._own_sessions(), *self.pool.sessions()]

    async def _close(self) -> None:
        await super()._close()
        self.pool.close()
