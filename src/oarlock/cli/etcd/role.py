"""`oarlock role …`: manages roles and their permissions."""

from typing import Any

import click

from oarlock.cli.etcd.connection import ask, change
from oarlock.cli.etcd.kv import range_options
from oarlock.cli.flags import group
from oarlock.cli.options import client_options, range_arguments
from oarlock.cli.output import header_fields, key_line, lines, show
from oarlock.cli.quoting import as_bytes, quoted
from oarlock.client import prefix_end
from oarlock.client.keys import key_range
from oarlock.host.escaping import one_line
from oarlock.rpc.etcd_pb import auth_pb2

_READ, _WRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE


@group("role")
def role_command() -> None:
    """Manage roles, which allow users to read and write certain keys."""


@role_command.command("add")
@click.argument("role")
@client_options()
def add_command(role: str, **options: Any) -> None:
    """Add a role, initially without permissions."""
    change(options, "Auth/RoleAdd", f"Role {role} created\n", name=role)


@role_command.command("delete")
@click.argument("role")
@client_options()
def delete_command(role: str, **options: Any) -> None:
    """Delete a role, and revoke it from all users."""
    change(options, "Auth/RoleDelete", f"Role {role} deleted\n", role=role)


@role_command.command("get")
@click.argument("role")
@client_options()
def get_command(role: str, **options: Any) -> None:
    """Print the permissions of a role."""
    print_permissions(role, options)


@role_command.command("list")
@client_options()
def list_command(**options: Any) -> None:
    """List all roles."""
    response = ask(options, "Auth/RoleList")
    names = "".join(f" {quoted(role.encode())}" for role in response.roles)
    fields = lines([*header_fields(response.header), f'"Roles" :{names}'])
    show(options, response, lines(map(one_line, response.roles)), fields=fields)


@role_command.command("grant-permission")
@click.argument("role")
@click.argument("access", type=click.Choice(["read", "write", "readwrite"], case_sensitive=False))
@range_arguments("Apply to")
@client_options()
def grant_permission_command(role: str, access: str, **options: Any) -> None:
    """Allow a role to read or write keys.

    The permission is for KEY, or for all keys from KEY up to, but not including, RANGE_END.
    """
    key, range_end = _range(options)
    kind = auth_pb2.Permission.Type.Value(access.upper())
    permission = auth_pb2.Permission(permType=kind, key=key, range_end=range_end)
    change(options, "Auth/RoleGrantPermission", f"Role {role} updated\n", name=role, perm=permission)


@role_command.command("revoke-permission")
@click.argument("role")
@range_arguments("Apply to")
@client_options()
def revoke_permission_command(role: str, **options: Any) -> None:
    """Revoke a permission of a role.

    The permission must have been granted for exactly this key or range.
    """
    key, range_end = _range(options)
    what = b"range " + _interval(as_bytes(options["key"]), range_end) if range_end else b"key " + key
    done = b"Permission of %s is revoked from role %s\n" % (what, role.encode())
    change(options, "Auth/RoleRevokePermission", done, role=role, key=key, range_end=range_end)


def _range(options: dict[str, Any]) -> tuple[bytes, bytes]:
    key, range_end = key_range(as_bytes(options["key"]), dict(range_options(options)))
    return key or b"\0", range_end


def _interval(key: bytes, range_end: bytes) -> bytes:
    return b"[%s, <open ended>" % key if range_end == b"\0" else b"[%s, %s)" % (key, range_end)


def print_permissions(role: str, options: dict[str, Any]) -> None:
    """Print the permissions of a role."""
    response = ask(options, "Auth/RoleGet", role=role)

    def allowed(kind: int) -> bytes:
        return b"".join(
            b"\t" + key_line(_described(one))
            for one in response.perm
            if one.permType in (kind, auth_pb2.Permission.READWRITE)
        )

    name = one_line(role).encode()
    simple = b"Role %s\nKV Read:\n%sKV Write:\n%s" % (name, allowed(_READ), allowed(_WRITE))

    def fields() -> str:
        found = header_fields(response.header)
        for one in response.perm:
            found.append(f'"PermType" :  {auth_pb2.Permission.Type.Name(one.permType)}')
            found.append(f'"Key" : {quoted(one.key)}')
            found.append(f'"RangeEnd" : {quoted(one.range_end)}')
        return lines(found)

    show(options, response, simple, fields=fields)


def _described(permission: auth_pb2.Permission) -> bytes:
    key, range_end = permission.key, permission.range_end
    if not range_end:
        return key
    return _interval(key, range_end) + (b" (prefix %s)" % key if prefix_end(key) == range_end else b"")
