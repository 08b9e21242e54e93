"""Users, roles, permissions, and everything else asked as a user.

Whoever logs in last is the one who asks from then on. Passwords never change what they are, so that access
control can be switched off again by root.
"""

from collections.abc import Callable, Sequence
from typing import Any

from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from tests.compat.sequences import kv, lease
from tests.compat.sequences.kinds import Call, Chance, Kind, Step
from tests.compat.sequences.server import Server

_PASSWORD = "secret"
_USERS = ("root", "ann", "bob")
_WHO_ASK = ("root", "ann")
"""The other one is deleted now and then. With a token that ended, a bad request has two things wrong."""
_ROLES = ("root", "reader", "writer")
_Permission = auth_pb2.Permission


class _AuthCall(Call):
    """One whose traces are removed before the next sequence."""

    def __init__(self, method: str, request: type[Message], draw: Callable[[Chance], dict[str, Any]]) -> None:
        response = getattr(rpc_pb2, request.__name__.removesuffix("Request") + "Response")
        super().__init__(f"Auth/{method}", response, lambda chance: request(**draw(chance)))

    async def answer(self, server: Server, request: Any) -> object:
        server.clean_before_next(_clean)
        return await super().answer(server, request)


class _Login(_AuthCall):
    async def answer(self, server: Server, request: Any) -> object:
        answer = await super().answer(server, request)
        if isinstance(answer, rpc_pb2.AuthenticateResponse):
            assert answer.token
            server.metadata = (("token", answer.token),)
            answer.ClearField("token")
        return answer


class _Status(_AuthCall):
    async def answer(self, server: Server, request: Any) -> object:
        answer = await super().answer(server, request)
        if isinstance(answer, rpc_pb2.AuthStatusResponse):
            answer.authRevision -= server.auth_before
        return answer


def _nothing(_: Chance) -> dict[str, Any]:
    return {}


def _user(chance: Chance) -> str:
    return "" if chance.hit(0.02) else chance.choice(_USERS)


def _role(chance: Chance) -> str:
    return "" if chance.hit(0.02) else chance.choice(_ROLES)


def _new_user(chance: Chance) -> dict[str, Any]:
    name = _user(chance)
    if name != "root" and chance.hit(0.1):
        return {"name": name, "options": auth_pb2.UserAddOptions(no_password=True)}
    return {"name": name, "password": _PASSWORD}


def _permission(chance: Chance) -> dict[str, Any]:
    kind = chance.one_of(_Permission.READ, _Permission.WRITE, _Permission.READWRITE)
    return {"name": _role(chance), "perm": _Permission(permType=kind, **chance.span())}


ENABLE = _AuthCall("AuthEnable", rpc_pb2.AuthEnableRequest, _nothing)
STATUS = _Status("AuthStatus", rpc_pb2.AuthStatusRequest, _nothing)
LOGIN = _Login(
    "Authenticate",
    rpc_pb2.AuthenticateRequest,
    lambda chance: {
        "name": chance.choice(_WHO_ASK),
        "password": "wrong" if chance.hit(0.05) else _PASSWORD,
    },
)
USER_ADD = _AuthCall("UserAdd", rpc_pb2.AuthUserAddRequest, _new_user)
USER_GRANT = _AuthCall(
    "UserGrantRole",
    rpc_pb2.AuthUserGrantRoleRequest,
    lambda chance: {"user": _user(chance), "role": _role(chance)},
)
ROLE_ADD = _AuthCall("RoleAdd", rpc_pb2.AuthRoleAddRequest, lambda chance: {"name": _role(chance)})
ROLE_GRANT = _AuthCall("RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest, _permission)

KINDS: dict[Kind, int] = {
    ENABLE: 2,
    STATUS: 1,
    LOGIN: 8,
    USER_ADD: 2,
    USER_GRANT: 2,
    ROLE_ADD: 2,
    ROLE_GRANT: 4,
    _AuthCall("UserGet", rpc_pb2.AuthUserGetRequest, lambda chance: {"name": _user(chance)}): 2,
    _AuthCall("UserList", rpc_pb2.AuthUserListRequest, _nothing): 1,
    _AuthCall(
        "UserDelete", rpc_pb2.AuthUserDeleteRequest, lambda chance: {"name": chance.one_of("bob", "root")}
    ): 1,
    _AuthCall(
        "UserChangePassword",
        rpc_pb2.AuthUserChangePasswordRequest,
        lambda _: {"name": "bob", "password": _PASSWORD},
    ): 1,
    _AuthCall(
        "UserRevokeRole",
        rpc_pb2.AuthUserRevokeRoleRequest,
        lambda chance: {"name": _user(chance), "role": _role(chance)},
    ): 1,
    _AuthCall("RoleGet", rpc_pb2.AuthRoleGetRequest, lambda chance: {"role": _role(chance)}): 2,
    _AuthCall("RoleList", rpc_pb2.AuthRoleListRequest, _nothing): 1,
    _AuthCall("RoleDelete", rpc_pb2.AuthRoleDeleteRequest, lambda chance: {"role": _role(chance)}): 1,
    _AuthCall(
        "RoleRevokePermission",
        rpc_pb2.AuthRoleRevokePermissionRequest,
        lambda chance: {"role": _role(chance), **chance.span()},
    ): 1,
}

OPEN_TO_ANYBODY: tuple[Kind, ...] = (kv.COMPACTION, lease.KEEP_ALIVE, lease.LIST, lease.TIME_TO_LIVE)
"""In 3.5.1, with access control or without. Later releases want a name or a role."""


def scene(chance: Chance) -> Sequence[Step]:
    """Access control switched on, and two users with a few rights: random steps alone hardly get there."""
    user_add, user_grant = rpc_pb2.AuthUserAddRequest, rpc_pb2.AuthUserGrantRoleRequest
    steps = [
        *(Step(USER_ADD, user_add(name=name, password=_PASSWORD)) for name in _USERS),
        *(Step(ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name)) for name in _ROLES),
        *(
            Step(USER_GRANT, user_grant(user=name, role=role))
            for name, role in zip(_USERS, _ROLES, strict=True)
        ),
        *(Step(ROLE_GRANT, ROLE_GRANT.draw(chance)) for _ in range(chance.randint(1, 6))),
        Step(ENABLE, rpc_pb2.AuthEnableRequest()),
    ]
    name = chance.choice(_WHO_ASK)
    return [*steps, Step(LOGIN, rpc_pb2.AuthenticateRequest(name=name, password=_PASSWORD))]


async def _clean(server: Server) -> None:
    """No access control, no users, no roles."""
    root = rpc_pb2.AuthenticateRequest(name="root", password=_PASSWORD)
    login = await server.ask("Auth/Authenticate", root, rpc_pb2.AuthenticateResponse)
    if isinstance(login, rpc_pb2.AuthenticateResponse):
        server.metadata = (("token", login.token),)
        await server.expect("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), rpc_pb2.AuthDisableResponse)
    server.metadata = ()
    users = await server.expect("Auth/UserList", rpc_pb2.AuthUserListRequest(), rpc_pb2.AuthUserListResponse)
    for name in users.users:
        deletion = rpc_pb2.AuthUserDeleteRequest(name=name)
        await server.expect("Auth/UserDelete", deletion, rpc_pb2.AuthUserDeleteResponse)
    roles = await server.expect("Auth/RoleList", rpc_pb2.AuthRoleListRequest(), rpc_pb2.AuthRoleListResponse)
    for name in roles.roles:
        request = rpc_pb2.AuthRoleDeleteRequest(role=name)
        await server.expect("Auth/RoleDelete", request, rpc_pb2.AuthRoleDeleteResponse)
    status = await server.expect("Auth/AuthStatus", rpc_pb2.AuthStatusRequest(), rpc_pb2.AuthStatusResponse)
    server.auth_before = status.authRevision - 1
