"""Applies the commands that change users, roles and tokens, and authorizes all commands.

Permissions are checked when a command is applied, so a command is rejected if its user lost the permission
after proposing it. Authorization skips internal commands and commands that need no permission.

While auth is enabled, a client's command carries the user name (`commands.sign`). A command that was proposed
before auth was enabled has no user name, so it is rejected if it needs a permission.

A rejected command raises `AuthRefused` and changes nothing.
"""

import base64
import binascii
from collections.abc import Callable
from typing import Any

from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.auth.permissions import AccessChecker, Caller
from oarlock.server.kv.auth.ranges import is_valid_range
from oarlock.server.kv.auth.tables import ROOT, has_role
from oarlock.server.kv.commands import GrantToken, RenewToken, signature
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.results import AuthResult


def enable(writer: Writer, request: rpc_pb2.AuthEnableRequest) -> AuthResult:
    """Enable auth.

    Enabling auth does not increment the auth revision, so earlier authentications remain valid.
    """
    accounts = writer.accounts
    enabled, revision = accounts.state()
    if not enabled:
        root = accounts.user(ROOT)
        if root is None:
            raise AuthRefused(AuthReason.NO_ROOT_USER)
        if not has_role(root, ROOT):
            raise AuthRefused(AuthReason.NO_ROOT_ROLE)
        accounts.set_state(True, revision)
        writer.auth_changed()
    return AuthResult(writer.revision)


def disable(writer: Writer, request: rpc_pb2.AuthDisableRequest) -> AuthResult:
    if writer.auth is None:
        return AuthResult(writer.revision)
    writer.tokens.forget()
    return _changed(writer, enabled=False)


def add_user(writer: Writer, request: rpc_pb2.AuthUserAddRequest) -> AuthResult:
    """Add a user. The request contains the password's hash; see `_password`."""
    if not request.name:
        raise AuthRefused(AuthReason.USER_EMPTY)
    if writer.accounts.user(request.name) is not None:
        raise AuthRefused(AuthReason.USER_EXISTS)
    user = auth_pb2.User(name=request.name.encode(), options=request.options)
    if not request.options.no_password:
        user.password = _password(request.hashedPassword)
    writer.accounts.put(user)
    return _changed(writer)


def delete_user(writer: Writer, request: rpc_pb2.AuthUserDeleteRequest) -> AuthResult:
    if writer.auth is not None and request.name == ROOT:
        raise AuthRefused(AuthReason.PROTECTED)
    user = _user(writer, request.name)
    writer.accounts.delete(user)
    writer.tokens.forget(request.name)
    return _changed(writer)


def change_password(writer: Writer, request: rpc_pb2.AuthUserChangePasswordRequest) -> AuthResult:
    """Change a user's password, and invalidate the user's tokens."""
    user = _user(writer, request.name)
    if not user.options.no_password:
        user.password = _password(request.hashedPassword)
    writer.accounts.put(user)
    writer.tokens.forget(request.name)
    return _changed(writer)


def grant_role(writer: Writer, request: rpc_pb2.AuthUserGrantRoleRequest) -> AuthResult:
    """Grant a role to a user.

    The root role has all permissions, and can be granted without having been created.
    """
    user = _user(writer, request.user)
    if request.role != ROOT:
        _role(writer, request.role)
    if has_role(user, request.role):
        return AuthResult(writer.revision)
    user.roles.append(request.role)
    user.roles.sort()
    writer.accounts.put(user)
    return _changed(writer)


def revoke_role(writer: Writer, request: rpc_pb2.AuthUserRevokeRoleRequest) -> AuthResult:
    if writer.auth is not None and request.name == request.role == ROOT:
        raise AuthRefused(AuthReason.PROTECTED)
    user = _user(writer, request.name)
    if not has_role(user, request.role):
        raise AuthRefused(AuthReason.ROLE_NOT_GRANTED)
    user.roles.remove(request.role)
    writer.accounts.put(user)
    return _changed(writer)


def add_role(writer: Writer, request: rpc_pb2.AuthRoleAddRequest) -> AuthResult:
    if not request.name:
        raise AuthRefused(AuthReason.ROLE_EMPTY)
    if writer.accounts.role(request.name) is not None:
        raise AuthRefused(AuthReason.ROLE_EXISTS)
    writer.accounts.put(auth_pb2.Role(name=request.name.encode()))
    return _changed(writer)


def delete_role(writer: Writer, request: rpc_pb2.AuthRoleDeleteRequest) -> AuthResult:
    """Delete a role, and revoke it from all users."""
    if writer.auth is not None and request.role == ROOT:
        raise AuthRefused(AuthReason.PROTECTED)
    writer.accounts.delete(_role(writer, request.role))
    for user in writer.accounts.users():
        if has_role(user, request.role):
            user.roles.remove(request.role)
            writer.accounts.put(user)
    return _changed(writer)


def grant_permission(writer: Writer, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> AuthResult:
    """Grant a permission to a role, replacing any permission for the same range."""
    if not request.HasField("perm"):
        raise AuthRefused(AuthReason.PERMISSION_MISSING)
    given = request.perm
    if not is_valid_range(given.key, given.range_end):
        raise AuthRefused(AuthReason.PROTECTED)
    role = _role(writer, request.name)
    for held in role.keyPermission:
        if _same_range(held, given):
            held.permType = given.permType
            break
    else:
        role.keyPermission.append(given)
        role.keyPermission.sort(key=lambda held: held.key)
    writer.accounts.put(role)
    return _changed(writer)


def revoke_permission(writer: Writer, request: rpc_pb2.AuthRoleRevokePermissionRequest) -> AuthResult:
    """Revoke a permission from a role. The key range must exactly match a range that was granted."""
    role = _role(writer, request.role)
    kept = [held for held in role.keyPermission if not _same_range(held, request)]
    if len(kept) == len(role.keyPermission):
        raise AuthRefused(AuthReason.PERMISSION_NOT_GRANTED)
    del role.keyPermission[:]
    role.keyPermission.extend(kept)
    writer.accounts.put(role)
    return _changed(writer)


def grant_token(writer: Writer, request: GrantToken) -> AuthResult:
    """Add a token, unless the auth revision has changed since the password was verified."""
    if writer.auth is None:
        raise AuthRefused(AuthReason.NOT_ENABLED)
    if writer.auth.revision != request.revision:
        raise AuthRefused(AuthReason.OLD_REVISION)
    writer.tokens.expire(writer.time)
    writer.tokens.put(request.token, request.user, writer.time + request.lifetime)
    return AuthResult(writer.revision)


def renew_token(writer: Writer, request: RenewToken) -> AuthResult:
    """Extend a token's lifetime. A token that has already been removed is not restored."""
    found = writer.tokens.find(request.token)
    if found is None:
        raise AuthRefused(AuthReason.INVALID_TOKEN)
    writer.tokens.put(request.token, found[0], writer.time + request.lifetime)
    return AuthResult(writer.revision)


def _changed(writer: Writer, enabled: bool | None = None) -> AuthResult:
    """Increment the auth revision, and optionally enable or disable auth."""
    before, revision = writer.accounts.state()
    writer.accounts.set_state(before if enabled is None else enabled, revision + 1)
    writer.auth_changed()
    return AuthResult(writer.revision)


def _user(writer: Writer, name: str) -> auth_pb2.User:
    user = writer.accounts.user(name)
    if user is None:
        raise AuthRefused(AuthReason.USER_NOT_FOUND)
    return user


def _role(writer: Writer, name: str) -> auth_pb2.Role:
    role = writer.accounts.role(name)
    if role is None:
        raise AuthRefused(AuthReason.ROLE_NOT_FOUND)
    return role


def _same_range(
    one: auth_pb2.Permission, other: auth_pb2.Permission | rpc_pb2.AuthRoleRevokePermissionRequest
) -> bool:
    return one.key == other.key and one.range_end == other.range_end


def _password(encoded: str) -> bytes:
    """Decode a request's base64-encoded password hash. An empty hash matches no password."""
    try:
        return base64.b64decode(encoded.replace("\r", "").replace("\n", ""), validate=True)
    except binascii.Error, ValueError:
        raise AuthRefused(AuthReason.NO_PASSWORD) from None


HANDLERS: dict[type, Callable[[Writer, Any], Any]] = {
    rpc_pb2.AuthEnableRequest: enable,
    rpc_pb2.AuthDisableRequest: disable,
    rpc_pb2.AuthUserAddRequest: add_user,
    rpc_pb2.AuthUserDeleteRequest: delete_user,
    rpc_pb2.AuthUserChangePasswordRequest: change_password,
    rpc_pb2.AuthUserGrantRoleRequest: grant_role,
    rpc_pb2.AuthUserRevokeRoleRequest: revoke_role,
    rpc_pb2.AuthRoleAddRequest: add_role,
    rpc_pb2.AuthRoleDeleteRequest: delete_role,
    rpc_pb2.AuthRoleGrantPermissionRequest: grant_permission,
    rpc_pb2.AuthRoleRevokePermissionRequest: revoke_permission,
    GrantToken: grant_token,
    RenewToken: renew_token,
}

_NEED_ROOT = HANDLERS.keys() - {GrantToken, RenewToken}
_ALLOWED_BY: dict[type, Callable[[AccessChecker, Any], None]] = {
    Put: AccessChecker.put,
    rpc_pb2.DeleteRangeRequest: AccessChecker.delete_range,
    Transaction: AccessChecker.txn,
    rpc_pb2.LeaseRevokeRequest: lambda access, request: access.lease(request.ID),
    **dict.fromkeys(_NEED_ROOT, lambda access, request: access.root()),
}


def check(writer: Writer, request: Any, data: bytes) -> None:
    """Raise `AuthRefused` unless the user named in the command is currently permitted to run `request`."""
    allow = _ALLOWED_BY.get(type(request))
    if allow is not None and writer.auth is not None:
        allow(AccessChecker(writer.reader, writer.tables, writer.auth, Caller(*signature(data))), request)
