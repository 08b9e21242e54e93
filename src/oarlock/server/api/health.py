"""The Health service: gRPC's standard protocol for probes, as used by Kubernetes and load balancers.

As in etcd, only the server as a whole has a status, under the empty service name. The status is SERVING for
as long as the server responds, even without a leader. If the status depended on having a leader, a liveness
probe could restart members during an election. `/readyz` reports whether the member has a leader.
"""

from typing import Final

from oarlock.rpc.etcd_pb import health_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, ServerStream, StatusCode
from oarlock.server.api.handlers import parsed

_Response = health_pb2.HealthCheckResponse
_SERVER: Final = ""
"""The service name under which the whole server's health is reported."""


class HealthService:
    """Serves `grpc.health.v1.Health`, which needs neither authentication nor a leader."""

    def register(self, server: Server) -> None:
        server.add_unary("/grpc.health.v1.Health/Check", self.check)
        server.add_unary("/grpc.health.v1.Health/List", self.list)
        server.add_stream("/grpc.health.v1.Health/Watch", self.watch)

    def check(self, call: Call, message: bytes) -> None:
        if parsed(health_pb2.HealthCheckRequest, message).service != _SERVER:
            return call.fail(StatusCode.NOT_FOUND, "unknown service")
        call.reply(_Response(status=_Response.SERVING).SerializeToString())

    def list(self, call: Call, message: bytes) -> None:
        statuses = {_SERVER: _Response(status=_Response.SERVING)}
        call.reply(health_pb2.HealthListResponse(statuses=statuses).SerializeToString())

    async def watch(self, stream: ServerStream) -> None:
        """Send the status and keep the stream open. The stream closes when the server shuts down."""
        message = await stream.receive()
        if message is None:
            raise RpcError(StatusCode.INTERNAL, "a watch takes exactly one message")
        known = parsed(health_pb2.HealthCheckRequest, message).service == _SERVER
        status = _Response.SERVING if known else _Response.SERVICE_UNKNOWN
        await stream.send(_Response(status=status).SerializeToString())
        await stream.wait_closed()
