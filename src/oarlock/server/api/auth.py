"""The Auth service: authentication, users, roles, and enabling or disabling auth.

Changes to users and roles go through the log, like puts. The log entry contains the client's request, with a
hash instead of the password. Reads are linearizable. `oarlock.server.api.access.authorizer` checks the
caller's permissions. For changes to users and roles, the store checks them as well.
"""

from functools import partial
from typing import Any

from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server
from oarlock.server.api.access.passwords import PasswordHasher
from oarlock.server.api.errors import NO_SPACE, REQUEST_TOO_LARGE
from oarlock.server.api.handlers import awaited, parsed
from oarlock.server.api.service_base import Service, ServiceContext
from oarlock.server.kv import commands
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.results import AuthResult

CHANGES: dict[str, tuple[bytes, type[Message]]] = {
    "AuthEnable": (commands.AUTH_ENABLE, rpc_pb2.AuthEnableRequest),
    "AuthDisable": (commands.AUTH_DISABLE, rpc_pb2.AuthDisableRequest),
    "UserDelete": (commands.USER_DELETE, rpc_pb2.AuthUserDeleteRequest),
    "UserGrantRole": (commands.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest),
    "UserRevokeRole": (commands.USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest),
    "RoleAdd": (commands.ROLE_ADD, rpc_pb2.AuthRoleAddRequest),
    "RoleDelete": (commands.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest),
    "RoleGrantPermission": (commands.ROLE_GRANT_PERMISSION, rpc_pb2.AuthRoleGrantPermissionRequest),
    "RoleRevokePermission": (commands.ROLE_REVOKE_PERMISSION, rpc_pb2.AuthRoleRevokePermissionRequest),
}
"""The command and request type of each Auth method whose response contains only a header."""
ADDING = (commands.USER_ADD, commands.ROLE_ADD, commands.ROLE_GRANT_PERMISSION)
"""Commands that grow the store. All other auth commands must still work when the store is full."""


class AuthService(Service):
    """Serves `etcdserverpb.Auth` for one member: authentication, users and roles."""

    def __init__(self, parts: ServiceContext, passwords: PasswordHasher) -> None:
        super().__init__(parts)
        self._passwords = passwords
        self._timeout = self._limits.timeout

    def register(self, server: Server) -> None:
        for name, (kind, request) in CHANGES.items():
            server.add_unary(f"/etcdserverpb.Auth/{name}", awaited(partial(self._change, kind, request)))
        for name, answer in (
            ("Authenticate", self.authenticate),
            ("AuthStatus", self.status),
            ("RoleGet", self.role_get),
            ("RoleList", self.role_list),
            ("UserAdd", self.user_add),
            ("UserChangePassword", self.user_change_password),
            ("UserGet", self.user_get),
            ("UserList", self.user_list),
        ):
            server.add_unary(f"/etcdserverpb.Auth/{name}", awaited(answer))

    # ---- Changes

    async def _change(self, kind: bytes, request: type[Message], call: Call, message: bytes) -> bytes:
        parsed(request, message)
        self._check_quota(kind, message)
        return await self._submit(call, kind + message)

    def _check_quota(self, kind: bytes, message: bytes) -> None:
        """Reject an auth command that is too large or would exceed the storage quota.

        etcd does not apply its quota to users and roles.
        """
        if len(message) > self._limits.request_bytes:
            raise RpcError(*REQUEST_TOO_LARGE)
        if kind in ADDING and not self._quota.admits_write(len(message)):
            raise RpcError(*NO_SPACE)

    async def user_add(self, call: Call, message: bytes) -> bytes:
        """Add a user. A password hash sent by the client is ignored, as in etcd."""
        request = parsed(rpc_pb2.AuthUserAddRequest, message)
        self._check_quota(commands.USER_ADD, message)
        if not request.options.no_password:
            request.hashedPassword = await self._passwords.hashed(call, request.password)
        request.ClearField("password")
        return await self._submit(call, commands.USER_ADD + request.SerializeToString())

    async def user_change_password(self, call: Call, message: bytes) -> bytes:
        request = parsed(rpc_pb2.AuthUserChangePasswordRequest, message)
        if request.password:
            request.hashedPassword = await self._passwords.hashed(call, request.password)
            request.ClearField("password")
        return await self._submit(call, commands.USER_CHANGE_PASSWORD + request.SerializeToString())

    async def _submit(self, call: Call, command: bytes) -> bytes:
        """Replicate a change to users or roles on behalf of the caller, and return the encoded response."""
        signed = self._authorizer.signed(call, command)
        result: AuthResult = await self._replica.submit(signed, commands.decode(command), self._timeout)
        return self._headers.encode(result.revision)

    # ---- Authentication

    async def authenticate(self, call: Call, message: bytes) -> Message:
        """Issue a token. Retries if the auth revision changes while the password is being verified."""
        request = parsed(rpc_pb2.AuthenticateRequest, message)
        while True:
            await self._replica.barrier(self._timeout)
            revision = await self._check_password(call, request.name, request.password)
            try:
                token = await self._authorizer.identity.kind.issue(request.name, revision)
            except AuthRefused as refused:
                if refused.reason is not AuthReason.OLD_REVISION:
                    raise
            else:
                header = self._headers.message(self._store.revision)
                return rpc_pb2.AuthenticateResponse(header=header, token=token)

    async def _check_password(self, call: Call, name: str, password: str) -> int:
        """Verify a password, and return the auth revision at which it was verified.

        Raises `AuthRefused`, `Busy`.
        """
        auth = self._store.auth
        if auth is None:
            raise AuthRefused(AuthReason.NOT_ENABLED)
        user = self._store.accounts.user(name)
        if user is None:
            # Spend the same time as for a real user, so that timing does not reveal which users exist.
            await self._passwords.hashed(call, password)
            raise AuthRefused(AuthReason.WRONG_PASSWORD)
        if user.options.no_password:
            raise AuthRefused(AuthReason.NO_PASSWORD)
        if not await self._passwords.match(call, password, user.password):
            raise AuthRefused(AuthReason.WRONG_PASSWORD)
        return auth.revision

    # ---- Reads

    async def status(self, call: Call, message: bytes) -> Message:
        await self._replica.barrier(self._timeout)
        enabled, revision = self._store.accounts.state()
        return self._answer(rpc_pb2.AuthStatusResponse(enabled=enabled, authRevision=revision))

    async def user_get(self, call: Call, message: bytes) -> Message:
        name = parsed(rpc_pb2.AuthUserGetRequest, message).name
        await self._replica.barrier(self._timeout)
        self._authorizer.require(call, lambda access: access.user(name))
        user = self._store.accounts.user(name)
        if user is None:
            raise AuthRefused(AuthReason.USER_NOT_FOUND)
        return self._answer(rpc_pb2.AuthUserGetResponse(roles=user.roles))

    async def user_list(self, call: Call, message: bytes) -> Message:
        await self._replica.barrier(self._timeout)
        users = [user.name.decode() for user in self._store.accounts.users()]
        return self._answer(rpc_pb2.AuthUserListResponse(users=users))

    async def role_get(self, call: Call, message: bytes) -> Message:
        name = parsed(rpc_pb2.AuthRoleGetRequest, message).role
        await self._replica.barrier(self._timeout)
        self._authorizer.require(call, lambda access: access.role(name))
        role = self._store.accounts.role(name)
        if role is None:
            raise AuthRefused(AuthReason.ROLE_NOT_FOUND)
        return self._answer(rpc_pb2.AuthRoleGetResponse(perm=role.keyPermission))

    async def role_list(self, call: Call, message: bytes) -> Message:
        await self._replica.barrier(self._timeout)
        roles = [role.name.decode() for role in self._store.accounts.roles()]
        return self._answer(rpc_pb2.AuthRoleListResponse(roles=roles))

    def _answer(self, response: Any) -> Message:
        response.header.CopyFrom(self._headers.message(self._store.revision))
        return response  # type: ignore[no-any-return]
