"""Commands in the Raft log: a type byte followed by the request.

Most commands contain a client's request exactly as it was sent. Internal commands, such as lease expiry, are
defined in this module. `oarlock.server.kv.apply` applies all commands.

While auth is enabled, a client's command is prefixed with a signature (`sign`). The signature consists of the
user's name and the auth revision (`oarlock.server.kv.auth.tables`) at which the user was authenticated. The
signature is not cryptographic, because members trust each other.
"""

import struct
from collections.abc import Callable
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from oarlock.errors import DECODE_ERRORS
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.errors import MalformedCommand
from oarlock.server.kv.requests import Transaction, decode_put, plain_put
from oarlock.server.kv.results import HashReport

PUT = b"\x01"
DELETE_RANGE = b"\x02"
TXN = b"\x03"
COMPACT = b"\x04"
ALARM = b"\x05"
LEASE_GRANT = b"\x06"
LEASE_REVOKE = b"\x07"
LEASE_KEEP_ALIVE = b"\x08"
LEASE_EXPIRE = b"\x09"
COMPARE = b"\x0a"
SIGNED = b"\x10"
GRANT_TOKEN = b"\x11"
RENEW_TOKEN = b"\x12"
AUTH_ENABLE = b"\x13"
AUTH_DISABLE = b"\x14"
USER_ADD = b"\x15"
USER_DELETE = b"\x16"
USER_CHANGE_PASSWORD = b"\x17"
USER_GRANT_ROLE = b"\x18"
USER_REVOKE_ROLE = b"\x19"
ROLE_ADD = b"\x1a"
ROLE_DELETE = b"\x1b"
ROLE_GRANT_PERMISSION = b"\x1c"
ROLE_REVOKE_PERMISSION = b"\x1d"
"""The type bytes are stored on disk, and must never change."""


class KeepAlive(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command that renews leases."""

    ids: tuple[int, ...]


class Expire(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command that revokes each of the given leases if it has expired."""

    ids: tuple[int, ...]


class GrantToken(msgspec.Struct, frozen=True, array_like=True):
    """A command that issues a token to a user whose password was verified."""

    user: str
    token: str
    lifetime: int
    """In milliseconds."""
    revision: int
    """The auth revision at which the password was verified."""


class RenewToken(msgspec.Struct, frozen=True, array_like=True):
    """A command that extends the TTL of an auth token."""

    token: str
    lifetime: int


_DECODERS: dict[int, Callable[[bytes], Any]] = {
    PUT[0]: decode_put,
    DELETE_RANGE[0]: rpc_pb2.DeleteRangeRequest.FromString,
    TXN[0]: Transaction.decode,
    COMPACT[0]: rpc_pb2.CompactionRequest.FromString,
    ALARM[0]: rpc_pb2.AlarmRequest.FromString,
    LEASE_GRANT[0]: rpc_pb2.LeaseGrantRequest.FromString,
    LEASE_REVOKE[0]: rpc_pb2.LeaseRevokeRequest.FromString,
    LEASE_KEEP_ALIVE[0]: msgspec.msgpack.Decoder(KeepAlive).decode,
    LEASE_EXPIRE[0]: msgspec.msgpack.Decoder(Expire).decode,
    COMPARE[0]: msgspec.msgpack.Decoder(HashReport).decode,
    GRANT_TOKEN[0]: msgspec.msgpack.Decoder(GrantToken).decode,
    RENEW_TOKEN[0]: msgspec.msgpack.Decoder(RenewToken).decode,
    AUTH_ENABLE[0]: rpc_pb2.AuthEnableRequest.FromString,
    AUTH_DISABLE[0]: rpc_pb2.AuthDisableRequest.FromString,
    USER_ADD[0]: rpc_pb2.AuthUserAddRequest.FromString,
    USER_DELETE[0]: rpc_pb2.AuthUserDeleteRequest.FromString,
    USER_CHANGE_PASSWORD[0]: rpc_pb2.AuthUserChangePasswordRequest.FromString,
    USER_GRANT_ROLE[0]: rpc_pb2.AuthUserGrantRoleRequest.FromString,
    USER_REVOKE_ROLE[0]: rpc_pb2.AuthUserRevokeRoleRequest.FromString,
    ROLE_ADD[0]: rpc_pb2.AuthRoleAddRequest.FromString,
    ROLE_DELETE[0]: rpc_pb2.AuthRoleDeleteRequest.FromString,
    ROLE_GRANT_PERMISSION[0]: rpc_pb2.AuthRoleGrantPermissionRequest.FromString,
    ROLE_REVOKE_PERMISSION[0]: rpc_pb2.AuthRoleRevokePermissionRequest.FromString,
}

_signature = struct.Struct(">cQI")


def alarm_command(kind: Any, member: int, *, active: bool) -> bytes:
    """The command that raises or clears a member's alarm."""
    action = rpc_pb2.AlarmRequest.ACTIVATE if active else rpc_pb2.AlarmRequest.DEACTIVATE
    return ALARM + rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=kind).SerializeToString()


def sign(name: str, revision: int) -> bytes:
    """Build the command prefix that identifies user `name`, who was authenticated at this auth revision."""
    encoded = name.encode()
    return _signature.pack(SIGNED, revision, len(encoded)) + encoded


def signature(data: bytes) -> tuple[str, int]:
    """Return the user name and auth revision in a command's prefix; "" and 0 if it has no such prefix."""
    if data[:1] != SIGNED:
        return "", 0
    _, revision, length = _signature.unpack_from(data)
    return data[_signature.size : _signature.size + length].decode(), revision


def decode(data: bytes) -> Any:
    """Decode the request in a command, with or without a prefix that identifies the user.

    Raises `MalformedCommand`.
    """
    kind = data[:1]
    if kind == PUT and (put := plain_put(data, 1)):
        return put
    if kind == SIGNED and len(data) >= _signature.size:
        data = data[_signature.size + _signature.unpack_from(data)[2] :]
    if not data:
        raise MalformedCommand("an empty command")
    decoder = _DECODERS.get(data[0])
    if decoder is None:
        raise MalformedCommand(f"a command of unknown kind {data[0]}")
    try:
        return decoder(data[1:])
    except (DecodeError, *DECODE_ERRORS):
        raise MalformedCommand(f"a command of kind {data[0]} whose request does not decode") from None
