"""Fails calls that require a leader while this member has none.

A partitioned member keeps its watches open, but has no new events to send. A client that wants to detect such
a partition sends the metadata `hasleader: true` (in Go: `WithRequireLeader`). While the member has no leader,
it rejects new calls that carry `hasleader: true`. After a timeout, the member also closes open streams that
carry `hasleader: true`, so that the client can fail over to another member.
"""

import asyncio

from oarlock.rpc.grpc import Call, RpcError, Server, ServerStream, StreamHandler, UnaryHandler
from oarlock.server.api.errors import NO_LEADER
from oarlock.server.api.handlers import OpenStreams
from oarlock.server.api.ports import ReplicaInterface

MISSED_POLLS_MAX = 3
"""How many consecutive checks must find no leader before streams are closed.

Streams thus survive a short election.
"""


class RequireLeaderInterceptor:
    """Rejects or closes calls that require a leader, while this member has none.

    The periodic check for a leader runs only while at least one open stream requires a leader.

    Args:
        timeout: seconds without a leader before streams are closed.
    """

    def __init__(self, replica: ReplicaInterface, timeout: float) -> None:
        self._replica = replica
        self._pause = timeout / MISSED_POLLS_MAX
        self._streams = OpenStreams(NO_LEADER)
        self._missed = 0
        self._timer: asyncio.TimerHandle | None = None

    def register(self, server: Server) -> None:
        server.wrap_handlers_with_metadata("hasleader", "true", self._unary, self._stream)

    def _unary(self, method: str, handler: UnaryHandler) -> UnaryHandler:
        def enter(call: Call, message: bytes) -> None:
            if not self._replica.leader_id:
                return call.fail(*NO_LEADER)
            handler(call, message)

        return enter

    def _stream(self, method: str, handler: StreamHandler) -> StreamHandler:
        async def enter(stream: ServerStream) -> None:
            if not self._replica.leader_id:
                raise RpcError(*NO_LEADER)
            if self._timer is None:
                self._missed = 0
                self._schedule()
            try:
                with self._streams.one():
                    await handler(stream)
            finally:
                if not self._streams and self._timer is not None:
                    self._timer.cancel()
                    self._timer = None

        return enter

    def _schedule(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._pause, self._poll)

    def _poll(self) -> None:
        self._schedule()
        self._missed = 0 if self._replica.leader_id else self._missed + 1
        if self._missed >= MISSED_POLLS_MAX:
            self._streams.end()
