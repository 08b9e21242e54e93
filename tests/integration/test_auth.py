"""Access control in a cluster of three processes, one of which is killed."""

from contextlib import closing
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.kv import Store
from oarlock.server.processes import HOST, MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import leader_of
from tests.polling import PATIENCE, eventually

pytestmark = pytest.mark.processes


async def puts(member: MemberProcess, token: str) -> bool:
    """Whether a put succeeds. False means that there is no leader; other errors are raised."""
    channel = Channel(HOST, member.client_port)
    try:
        await channel.connect()
        request = rpc_pb2.PutRequest(key=b"mine/k").SerializeToString()
        await channel.unary("/etcdserverpb.KV/Put", request, metadata=[("token", token)])
    except RpcError as error:
        if error.code is StatusCode.UNAVAILABLE:
            return False
        raise
    finally:
        await channel.close()
    return True


def accounts(directory: Path) -> tuple[object, ...]:
    """Read users and permissions from the data of a stopped member."""
    with closing(Store.open(directory / "kv")) as store:
        return store.accounts.state(), store.accounts.users(), store.accounts.roles()


async def test_a_token_works_on_every_member_even_after_its_issuer_was_killed(tmp_path: Path) -> None:
    flags = (*UNSYNCED, "--bcrypt-cost", "4", "--snapshot-count", "5")
    async with ProcessCluster(tmp_path, flags=flags) as cluster:
        async with Client([cluster.endpoints[0]], timeout=PATIENCE) as client:
            await client.user_add("root", "r")
            await client.user_grant_role("root", "root")
            await client.role_add("own")
            await client.role_grant("own", "READWRITE", "mine/", prefix=True)
            await client.user_add("ann", "a")
            await client.user_grant_role("ann", "own")
            giver = await leader_of(cluster.members)  # with access control, this would need a login
            await client.auth_enable()
        others = [member for member in cluster.members if member is not giver]
        request = rpc_pb2.AuthenticateRequest(name="ann", password="a")
        async with Client([giver.endpoint], timeout=PATIENCE) as client:
            token = (await client.call("Auth/Authenticate", request, rpc_pb2.AuthenticateResponse)).token
        for member in others:  # immediately, although another member issued it
            await eventually(lambda member=member: puts(member, token))
        giver.kill()
        for member in others:
            await eventually(lambda member=member: puts(member, token))
        giver.start()
        await giver.wait_ready(page="/readyz")
        await eventually(lambda: puts(giver, token))
        for member in cluster.members:
            member.terminate()
        first, *rest = [accounts(tmp_path / member.name) for member in cluster.members]
        assert [other == first for other in rest] == [True, True]
