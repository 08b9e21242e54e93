"""The client's calls for users and roles work on Oarlock and on etcd."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from oarlock.client import Client, Permission
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.processes import ProcessCluster

pytestmark = pytest.mark.processes


@pytest.fixture
async def root(server: ProcessCluster) -> AsyncIterator[Client]:
    """A client as root, with access control enabled and a user `app` that may read and write below `app/`."""
    async with Client(server.endpoints, user="root", password="secret", timeout=60) as client:
        await client.user_add("root", "secret")
        await client.user_grant_role("root", "root")
        await client.role_add("app")
        await client.role_grant("app", "READWRITE", "app/", prefix=True)
        await client.user_add("app", "1234")
        await client.user_grant_role("app", "app")
        await client.auth_enable()
        try:
            yield client
        finally:
            await client.auth_disable()
            for name in await client.users():
                await client.user_delete(name)
            for role in await client.roles():
                await client.role_delete(role)


async def test_a_user_has_the_permissions_of_its_roles(root: Client, server: ProcessCluster) -> None:
    assert (await root.auth_status()).enabled
    assert await root.users() == ["app", "root"]
    assert await root.user_roles("app") == ["app"]
    assert await root.role_permissions("app") == [Permission("READWRITE", b"app/", b"app0")]
    async with Client(server.endpoints, user="app", password="1234", timeout=60) as app:
        await asyncio.gather(*(app.put(f"app/{number}", "x") for number in range(20)))
        with pytest.raises(RpcError) as caught:
            await app.put("other", "x")
        assert caught.value.code is StatusCode.PERMISSION_DENIED
        async with app.watch("app/", prefix=True) as watch:
            await root.put("app/x", "from root")
            assert (await anext(watch)).kv.value == b"from root"
        with pytest.raises(RpcError, match="permission denied"):
            await app.watch("other").__aenter__()


async def test_wrong_credentials_are_refused(root: Client, server: ProcessCluster) -> None:
    async with Client(server.endpoints, timeout=60) as nobody:
        with pytest.raises(RpcError, match="user name is empty"):
            await nobody.get("app/")
    async with Client(server.endpoints, user="app", password="guess", timeout=60) as guesser:
        with pytest.raises(RpcError, match="authentication failed, invalid user ID or password"):
            await guesser.get("app/")


async def test_an_expired_token_is_renewed_automatically(root: Client, server: ProcessCluster) -> None:
    async with Client(server.endpoints, user="app", password="1234", timeout=60) as app:
        await app.put("app/a", "1")
        app._login.token = (("token", "long.ago"),)
        await app.put("app/a", "2")
        # Every change of users invalidates older tokens of some kinds.
        await root.user_change_password("app", "1234")
        await app.put("app/a", "3")
        assert (await app.get("app/a")).kvs[0].value == b"3"
