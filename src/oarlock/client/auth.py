"""Access control: users, roles and their permissions.

::

    await client.user_add("root", "very secret")
    await client.user_grant_role("root", "root")    # this role always exists, and has every permission
    await client.auth_enable()

    await client.role_add("reader")
    await client.role_grant("reader", "READ", "config/", prefix=True)
    await client.user_add("app", "secret")
    await client.user_grant_role("app", "reader")

`Client(…, user="app", password="secret")` makes a client log in when the server requires authentication, and
log in again when the client's token has expired.
"""

from typing import Literal, Unpack

from oarlock.client.calls import Calls
from oarlock.client.keys import Key, RangeOptions, key_range
from oarlock.client.results import AuthStatusResponse, Permission, header
from oarlock.rpc.etcd_pb import auth_pb2

Access = Literal["READ", "WRITE", "READWRITE"]


class Auth(Calls):
    """The part of `Client` that manages users and roles."""

    async def auth_enable(self) -> None:
        """Enable authentication. A `root` user with the `root` role must exist."""
        await self._send("Auth/AuthEnable", write=True)

    async def auth_disable(self) -> None:
        """Disable authentication. Without authentication, anyone can read and write all keys."""
        await self._send("Auth/AuthDisable", write=True)

    async def auth_status(self) -> AuthStatusResponse:
        """Return whether authentication is enabled."""
        response = await self._send("Auth/AuthStatus")
        return AuthStatusResponse(header(response.header), response.enabled, response.authRevision)

    # ---- Users

    async def users(self) -> list[str]:
        """Return the names of all users."""
        return list((await self._send("Auth/UserList")).users)

    async def user_add(self, name: str, password: str | None) -> None:
        """Add a user. If `password` is None, the user can log in only with a client certificate."""
        options = auth_pb2.UserAddOptions(no_password=password is None)
        await self._send("Auth/UserAdd", write=True, name=name, password=password or "", options=options)

    async def user_delete(self, name: str) -> None:
        await self._send("Auth/UserDelete", write=True, name=name)

    async def user_roles(self, name: str) -> list[str]:
        """Return a user's roles."""
        return list((await self._send("Auth/UserGet", name=name)).roles)

    async def user_change_password(self, name: str, password: str) -> None:
        await self._send("Auth/UserChangePassword", write=True, name=name, password=password)

    async def user_grant_role(self, name: str, role: str) -> None:
        await self._send("Auth/UserGrantRole", write=True, user=name, role=role)

    async def user_revoke_role(self, name: str, role: str) -> None:
        await self._send("Auth/UserRevokeRole", write=True, name=name, role=role)

    # ---- Roles

    async def roles(self) -> list[str]:
        """Return the names of all roles."""
        return list((await self._send("Auth/RoleList")).roles)

    async def role_add(self, role: str) -> None:
        await self._send("Auth/RoleAdd", write=True, name=role)

    async def role_delete(self, role: str) -> None:
        await self._send("Auth/RoleDelete", write=True, role=role)

    async def role_permissions(self, role: str) -> list[Permission]:
        """Return a role's permissions."""
        found = await self._send("Auth/RoleGet", role=role)
        access = auth_pb2.Permission.Type.Name
        return [Permission(access(perm.permType), perm.key, perm.range_end) for perm in found.perm]

    async def role_grant(self, role: str, access: Access, key: Key, **options: Unpack[RangeOptions]) -> None:
        """Allow a role to read or write a key, or a range of keys as in `get`.

        Example::

            await client.role_grant("app", "READWRITE", "app/", prefix=True)
        """
        start, end = key_range(key, dict(options))
        kind = auth_pb2.Permission.Type.Value(access)
        permission = auth_pb2.Permission(permType=kind, key=start, range_end=end)
        await self._send("Auth/RoleGrantPermission", write=True, name=role, perm=permission)

    async def role_revoke(self, role: str, key: Key, **options: Unpack[RangeOptions]) -> None:
        """Revoke the permission that was granted for exactly this key or range."""
        start, end = key_range(key, dict(options))
        await self._send("Auth/RoleRevokePermission", write=True, role=role, key=start, range_end=end)
