"""Access control in a simulation: changes of users and roles, and a reference model of their effect.

The model was written from etcd's documentation, not from `oarlock.server.kv`, so that the model does not
share the store's bugs. The model represents a user as a set of roles, and a role as a dict of permissions.
Nothing is cached: each permission is computed from the current users and roles.
"""

from collections.abc import Iterable

import msgspec
from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from oarlock.server.kv import commands


class SetAuthEnabled(msgspec.Struct, frozen=True):
    """An operator's request to enable or disable access control."""

    on: bool


class AddUser(msgspec.Struct, frozen=True):
    user: str


class DeleteUser(msgspec.Struct, frozen=True):
    user: str


class AddRole(msgspec.Struct, frozen=True):
    role: str


class DeleteRole(msgspec.Struct, frozen=True):
    """An operator's request to delete a role and revoke it from all users."""

    role: str


class GrantRole(msgspec.Struct, frozen=True):
    user: str
    role: str


class RevokeRole(msgspec.Struct, frozen=True):
    user: str
    role: str


class GrantPermission(msgspec.Struct, frozen=True):
    """An operator's request to let a role read or write keys.

    The permission covers the keys from `key` up to `end`, or only `key` if `end` is empty.
    """

    role: str
    kind: str
    """READ, WRITE or READWRITE."""
    key: str
    end: str = ""


class RevokePermission(msgspec.Struct, frozen=True):
    """An operator's request to revoke a role's permission to read or write keys.

    `key` and `end` must exactly match those of a granted permission.
    """

    role: str
    key: str
    end: str = ""


UserChange = (
    SetAuthEnabled
    | AddUser
    | DeleteUser
    | AddRole
    | DeleteRole
    | GrantRole
    | RevokeRole
    | GrantPermission
    | RevokePermission
)


def request_of(change: UserChange) -> tuple[bytes, Message]:
    """Convert a simulated access control change to the store's command kind and etcd's request message."""
    match change:
        case SetAuthEnabled(on=True):
            return commands.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()
        case SetAuthEnabled():
            return commands.AUTH_DISABLE, rpc_pb2.AuthDisableRequest()
        case AddUser(user):
            options = auth_pb2.UserAddOptions(no_password=True)
            return commands.USER_ADD, rpc_pb2.AuthUserAddRequest(name=user, options=options)
        case DeleteUser(user):
            return commands.USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=user)
        case AddRole(role):
            return commands.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=role)
        case DeleteRole(role):
            return commands.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=role)
        case GrantRole(user, role):
            return commands.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)
        case RevokeRole(user, role):
            return commands.USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)
        case GrantPermission(role, kind, key, end):
            permission = auth_pb2.Permission(
                permType=auth_pb2.Permission.Type.Value(kind), key=key.encode(), range_end=end.encode()
            )
            granted = rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)
            return commands.ROLE_GRANT_PERMISSION, granted
        case RevokePermission(role, key, end):
            keys = {"key": key.encode(), "range_end": end.encode()}
            return commands.ROLE_REVOKE_PERMISSION, rpc_pb2.AuthRoleRevokePermissionRequest(role=role, **keys)


ROOT = "root"
Keys = tuple[str, str]
"""A key range [start, end), or the single key `start` if `end` is ""."""


class AuthInfo(msgspec.Struct, frozen=True):
    """The user who sent a command, and the auth revision at the time when the command arrived.

    The revision is 0 if access control was off.
    """

    user: str = ""
    revision: int = 0


NOBODY = AuthInfo()


class UserModel:
    """The users and roles that a correct store must have after the commands that the model has executed.

    Attributes:
        on: whether access control is enabled.
        revision: the auth revision, which each change to a user, role or permission increments.
    """

    def __init__(self) -> None:
        self.on = False
        self.revision = 1
        self._users: dict[str, set[str]] = {}
        self._roles: dict[str, dict[Keys, str]] = {}

    def change(self, change: UserChange, who: AuthInfo) -> str:
        """Execute a command. Return the reason if the change is rejected, or "" on success."""
        return self._forbidden_to(who) or self._problem(change) or self._do(change)

    def refuses(self, who: AuthInfo, read: Iterable[Keys] = (), write: Iterable[Keys] = ()) -> str:
        """Return the reason why the user may not access these keys, or "" if access is permitted."""
        if not self.on:
            return ""
        if not who.revision:
            return "USER_EMPTY"
        if who.revision < self.revision:
            return "OLD_REVISION"
        roles = self._users.get(who.user, set())
        granted = [permission for role in roles - {ROOT} for permission in self._roles[role].items()]
        readable = [keys for keys, kind in granted if "READ" in kind]
        writable = [keys for keys, kind in granted if "WRITE" in kind]
        allowed = all(_covers(readable, keys) for keys in read)
        allowed &= all(_covers(writable, keys) for keys in write)
        return "" if allowed or ROOT in roles else "DENIED"

    def _forbidden_to(self, who: AuthInfo) -> str:
        """Return "" if the user may change access control, or else the reason for the rejection."""
        if not self.on:
            return ""
        if not who.user:
            return "USER_EMPTY"
        if who.user not in self._users:
            return "USER_NOT_FOUND"
        return "" if ROOT in self._users[who.user] else "DENIED"

    def _problem(self, change: UserChange) -> str:
        """Return the reason why the change is invalid, or "" if the change is valid."""
        users, roles = self._users, self._roles
        match change:
            case SetAuthEnabled(on=True) if not self.on and ROOT not in users:
                return "NO_ROOT_USER"
            case SetAuthEnabled(on=True) if not self.on and ROOT not in users[ROOT]:
                return "NO_ROOT_ROLE"
            case AddUser(user) if user in users:
                return "USER_EXISTS"
            case AddRole(role) if role in roles:
                return "ROLE_EXISTS"
            case DeleteUser("root") | RevokeRole("root", "root") if self.on:
                return "PROTECTED"
            case DeleteUser(user) | GrantRole(user, _) | RevokeRole(user, _) if user not in users:
                return "USER_NOT_FOUND"
            case RevokeRole(user, role) if role not in users[user]:
                return "ROLE_NOT_GRANTED"
            case DeleteRole(role) | GrantPermission(role) | RevokePermission(role) if role not in roles:
                return "ROLE_NOT_FOUND"
            case GrantRole(_, role) if role != ROOT and role not in roles:
                return "ROLE_NOT_FOUND"
            case RevokePermission(role, key, end) if (key, end) not in roles[role]:
                return "PERMISSION_NOT_GRANTED"
        return ""

    def _do(self, change: UserChange) -> str:
        """Apply a valid change to the users or roles, and return "" for success."""
        match change:
            case SetAuthEnabled(on) if on or not self.on:
                self.on = on
                return ""  # earlier authentications remain valid
            case SetAuthEnabled():
                self.on = False
            case AddUser(user):
                self._users[user] = set()
            case DeleteUser(user):
                del self._users[user]
            case AddRole(role):
                self._roles[role] = {}
            case DeleteRole(role):
                del self._roles[role]
                for held in self._users.values():
                    held.discard(role)
            case GrantRole(user, role) if role in self._users[user]:
                return ""
            case GrantRole(user, role):
                self._users[user].add(role)
            case RevokeRole(user, role):
                self._users[user].remove(role)
            case GrantPermission(role, kind, key, end):
                self._roles[role][key, end] = kind
            case RevokePermission(role, key, end):
                del self._roles[role][key, end]
        self.revision += 1
        return ""


def _covers(granted: Iterable[Keys], keys: Keys) -> bool:
    """Whether the granted key ranges together cover the requested range.

    A gap can begin only at the start of the requested range or at the end of a granted range, so only those
    keys are checked.
    """
    spans = [(begin, end or begin + "\0") for begin, end in granted]
    first, last = keys[0], keys[1] or keys[0] + "\0"
    places = [first, *(end for _, end in spans if first < end < last)]
    return all(any(begin <= place < end for begin, end in spans) for place in places)
