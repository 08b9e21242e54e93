"""gRPC's health checks, as probes use them."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from oarlock.rpc.etcd_pb import health_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from tests.server.api.single import SingleMember

CHECK = "/grpc.health.v1.Health/Check"
WATCH = "/grpc.health.v1.Health/Watch"
Response = health_pb2.HealthCheckResponse


def asks_for(service: str) -> bytes:
    return health_pb2.HealthCheckRequest(service=service).SerializeToString()


@pytest.fixture
async def channel(tmp_path: Path) -> AsyncIterator[Channel]:
    async with SingleMember(tmp_path) as member:
        member.replica.leader_id = 0  # a member without a leader must not be restarted for it
        opened = Channel("127.0.0.1", member.port)
        await opened.connect()
        yield opened
        await opened.close()


async def test_a_member_that_answers_is_serving_even_without_a_leader(channel: Channel) -> None:
    assert Response.FromString(await channel.unary(CHECK, b"")).status == Response.SERVING
    listed = health_pb2.HealthListResponse.FromString(await channel.unary("/grpc.health.v1.Health/List", b""))
    assert {name: each.status for name, each in listed.statuses.items()} == {"": Response.SERVING}
    with pytest.raises(RpcError) as caught:
        await channel.unary(CHECK, asks_for("etcdserverpb.KV"))
    assert (caught.value.code, caught.value.message) == (StatusCode.NOT_FOUND, "unknown service")


@pytest.mark.parametrize(("service", "status"), [("", Response.SERVING), ("x", Response.SERVICE_UNKNOWN)])
async def test_a_watch_is_told_the_status_and_stays_open(channel: Channel, service: str, status: int) -> None:
    stream = channel.stream(WATCH)
    await stream.send(asks_for(service))
    await stream.end_sending()
    message = await stream.receive()
    assert message is not None
    assert Response.FromString(message).status == status
    assert await channel.unary(CHECK, b"")
    stream.cancel()
