"""The commands that a worker's own event loop sends, without the background thread.

Only a lone command takes that way, because concurrent ones share their hand-overs anyway. It borrows the
session of a lane, so the pool's rules cover a command that is given up. Its first attempt uses the
`LoopChannel`, and any further one the link. Nothing orders two connections, so the loop's later commands wait
for its end, and then use the link.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import CommandFailed, OutcomeUnknown, RequestTimeout, SessionExpired
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.relay import relay
from oarlock.library.exactly_once import Attempts, attempt_seconds, retrying
from oarlock.library.remote.lane import Detour, Lane, Serials
from oarlock.library.remote.messages import Result, Submit
from oarlock.library.remote.pool import PooledLink
from oarlock.library.remote.protocol.caller import GRACE_SECONDS, SESSION_SECONDS
from oarlock.library.remote.protocol.conversation import LARGE_BYTES, Deadlines
from oarlock.library.shared.loop_channel import LoopChannel
from oarlock.machine.built_in.sessions import Refused, encode_open

LONE_COMMANDS = 20
"""After so many lone commands in a row, the next one is unlikely to delay another."""
COMMAND_BYTES_MAX = LARGE_BYTES // 2
"""A command has to fit into the socket."""


class CommandOrder:
    """Chooses the way of each command of one event loop, and keeps their order."""

    def __init__(self) -> None:
        self._relayed = self._lone = 0
        """How many commands are on the link, and how many in a row have been alone."""
        self._ended: asyncio.Event | None = None
        """Exists while a command runs that no other may overtake."""
        self._line: OrderedDict[object, None] = OrderedDict()

    @property
    def makes_wait(self) -> bool:
        return self._ended is not None or bool(self._line)

    @property
    def is_quiet(self) -> bool:
        """Whether the next command should try the loop's own connection."""
        return self._lone >= LONE_COMMANDS and not self._relayed

    async def wait_for_turn(self, timeout: float, left: float) -> None:
        """Wait until the earlier commands have ended or gone to the link. Raises `RequestTimeout`."""
        self._lone = 0
        self._line[place := object()] = None
        try:
            async with asyncio.timeout(left):
                while self._ended is not None or next(iter(self._line)) is not place:
                    await (asyncio.sleep(0) if self._ended is None else self._ended.wait())
        except TimeoutError:
            raise RequestTimeout(timeout, False, "an earlier command of this event loop is pending") from None
        finally:
            del self._line[place]

    async def exclusively(self, submit: Callable[[], Awaitable[bytes]]) -> bytes:
        """Run a command, for whose end the later ones have to `wait_for_turn`."""
        self._ended = ended = asyncio.Event()
        try:
            return await submit()
        except BaseException as error:
            if not isinstance(error, CommandFailed):
                self._lone = 0
            raise
        finally:
            self._ended = None
            ended.set()

    async def on_link(self, submit: Callable[[], Awaitable[bytes]]) -> bytes:
        """Run a command that is relayed to the link, which keeps its place among others."""
        self._relayed += 1
        self._lone = self._lone + 1 if self._relayed == 1 else 0
        try:
            return await submit()
        except BaseException as error:
            if not isinstance(error, CommandFailed):  # It may still be on its way.
                self._lone = 0
            raise
        finally:
            self._relayed -= 1


class DirectCommand:
    """One command on a `LoopChannel`. It is also the `Clock` of its attempts."""

    time = staticmethod(monotonic)
    sleep = staticmethod(asyncio.sleep)

    def __init__(
        self, link: PooledLink, channel: LoopChannel, command: bytes, timeout: float, deadline: float
    ) -> None:
        self._link, self._channel, self._command = link, channel, command
        self._timeout, self._deadline = timeout, deadline

    async def run(self, lane: Lane) -> bytes:
        """Run the command exactly once, in a lane's session. After `Detour`, it will not be applied."""
        session = lane.trusted_session() or await self._open_session(lane)
        view, sent_at = self._link.seen.view, lane.elapsed()
        lane.unfinished = numbered = session.number(self._command)
        request = self._request(numbered)
        response = await self._exchange(request)
        if isinstance(response, Result):
            lane.confirmed_at = sent_at
            view.note(response.index)
            return response.value
        channel: Any = self._channel
        first = partial(lane._raise_mishap, channel, request, response, view, sent_at)
        try:
            return await Attempts(self._timeout, self._deadline).run(
                partial(self._retry, numbered), self, first
            )
        except Refused:
            raise Detour from None
        except SessionExpired as error:
            lane.session = None
            if error.outcome_unknown:
                raise OutcomeUnknown(f"the response is lost, and {error}") from None
            raise Detour from None

    async def _open_session(self, lane: Lane) -> Serials:
        sent_at = lane.elapsed()
        response = await self._exchange(self._request(encode_open(round(SESSION_SECONDS * 1000)), 0.5))
        if not isinstance(response, Result):  # The remaining sessions may be kept for links.
            raise Detour
        lane.session = session = Serials(msgspec.msgpack.decode(response.value, type=int))
        lane.confirmed_at = sent_at
        if not self._channel.is_ready:
            raise Detour
        return session

    def _request(self, command: bytes, share: float = 1.0) -> Submit:
        """Return a request that may use a share of the remaining time."""
        left = max(share * (self._deadline - monotonic()), 0.001)
        return Submit(command, attempt_seconds(self._timeout, left), self._link.seen.index, left)

    def _exchange(self, request: Submit) -> Awaitable[object]:
        limit = self._channel.loop.time() + request.patience + GRACE_SECONDS
        return self._channel.exchange(request, Deadlines(limit, limit, limit), LARGE_BYTES)

    def _retry(self, numbered: bytes, seconds: float, patience: float) -> Awaitable[bytes]:
        is_retry = retrying.get()

        def send() -> Awaitable[bytes]:
            retrying.set(is_retry)  # A relayed call has another context.
            return self._link.send(numbered, seconds, patience)

        return relay(self._link.loop, send)
