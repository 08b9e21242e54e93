"""`PeerLink`: makes a member the client of another one, which executes its calls."""

import asyncio
from collections.abc import Callable
from itertools import count

from oarlock.errors import Busy, RequestTimeout, Stopped
from oarlock.library.deployment.roster import Roster
from oarlock.library.deployment.tunnel import Tunnels
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.failures import any_imported
from oarlock.library.remote.link import Link
from oarlock.library.remote.messages import (
    OLDEST_VERSION,
    REQUEST_BYTES_MAX,
    VERSION,
    Connect,
    Heartbeat,
    frame,
)
from oarlock.library.remote.protocol.seen import Seen
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.values.calls import decode_call
from oarlock.raft.types import NOBODY

_GREETING_SECONDS = 1.0
_RETRY_SECONDS = 0.02
_DRAIN_SECONDS = 1.0
"""How long the commands in flight may keep the link from turning to a better server."""


class PeerLink(Link):
    """A connection to one of the `Roster.servers`.

    That can be this member itself, so that the commands in flight finish in their session after a switch.
    """

    has_other_members = True
    request_bytes_max = REQUEST_BYTES_MAX

    def __init__(self, roster: Roster, tunnels: Tunnels, seen: Seen, obstacle: Callable[[], str]) -> None:
        # The members run one program, and trust each other with its whole state.
        super().__init__(any_imported, seen)
        self._roster, self._tunnels, self._obstacle = roster, tunnels, obstacle
        self._server = NOBODY
        self._opened: Channel | None = None
        """The channel to the server, which only becomes `channel` with the server's greeting."""
        self._commands, self._best_at = 0, self.time()
        self._has_refused = False
        """Whether the server has refused a command since the last update, so that its report is outdated."""

    def obstacle(self) -> str:
        return self._obstacle() or "the member that executes commands does not respond"

    @property
    def _has_better_server(self) -> bool:
        return bool(self._roster.servers) and self._server not in self._roster.servers

    def update(self) -> None:
        """Follow a `Roster.update`."""
        if not self._has_better_server:
            self._best_at = self.time()
        # A retry would get the cached outcome of a failed command, which may lack the exception's class.
        has_drained = not self._commands or self.time() > self._best_at + _DRAIN_SECONDS
        is_gone = self._server not in self._roster.reports
        may_turn = self._has_better_server and (has_drained or self.channel is None)
        if self._opened is not None and (is_gone or may_turn):
            self._disconnected(self._opened)
        self._has_refused = False
        self._line.wake()

    async def _stay_connected(self) -> None:
        try:
            for attempt in count():
                if servers := self._roster.servers:
                    self._server = servers[attempt % len(servers)]
                    await self._use_server()
                await asyncio.sleep(_RETRY_SECONDS)
        finally:
            self._reject(Stopped("the replica is stopping"))

    async def _use_server(self) -> None:
        channel = self._opened = Channel(frame(0, Connect(OLDEST_VERSION, VERSION)), self._on_notice)
        try:
            self._tunnels.open(self._server, channel)
            await asyncio.wait([channel.closed], timeout=_GREETING_SECONDS)
            if self.channel is channel:
                await asyncio.wait([channel.closed])
        finally:
            self._opened = None
            self._disconnected(channel)

    def _on_notice(self, channel: Channel, notice: object) -> None:
        if isinstance(notice, Heartbeat) and self.channel is not channel:
            self._accept(channel)

    def _may_send_commands(self) -> bool:
        if self._staying.done():
            return True  # They fail with `Stopped`.
        server = self._roster.reports.get(self._server)
        if server is None or self._has_refused or self._has_better_server or not self.is_connected:
            return False
        return server.tenure.allows(server.identity) and not server.tenure.is_paused

    async def send(
        self, command: bytes, timeout: float, patience: float = 0.0, overtime: float = 0.0
    ) -> bytes:
        """Send a command once a member can execute it, and again whenever a switch has made it void."""
        needs_build, deadline = runs_application(decode_call(command).name), self.time() + timeout
        send = super().send if needs_build else self._send_now
        while (left := deadline - self.time()) > 0:
            try:
                return await send(command, left, patience - (timeout - left), overtime)
            except Busy as error:
                if error.code != "other_build":
                    raise
            self._has_refused = True
            if not needs_build:
                await asyncio.sleep(_RETRY_SECONDS)
        raise RequestTimeout(timeout, False, self.obstacle())

    async def _send_now(self, command: bytes, timeout: float, patience: float, overtime: float) -> bytes:
        self._commands += 1
        try:
            return await super()._send_now(command, timeout, patience, overtime)
        finally:
            self._commands -= 1

    def abort(self) -> None:
        """End the link without waiting. Its session expires."""
        self._staying.cancel()
        self._acknowledger.close()
        if self.session is not None:
            self.session._keeping_alive.cancel()
