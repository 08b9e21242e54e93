"""Defines the requests and responses of simulated etcd clients, and converts requests to store commands."""

from collections.abc import Iterable
from typing import Any

import msgspec
from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import KvError, LeaseResult, RangeResult, TxnResult, commands
from oarlock.server.kv.auth.errors import AuthRefused
from oarlock.sim.workloads.etcd.users import UserChange
from oarlock.sim.workloads.etcd.users import request_of as user_request_of
from oarlock.sim.workloads.model_kv import KeyValuePair

VALUE_BYTES = 1500
"""Size of a large value. Clients write large values to exhaust the storage quota."""


class Txn(msgspec.Struct, frozen=True):
    """A transaction that changes keys only if the keys in `expected` still have the given revisions.

    If the comparison fails, the transaction reads the keys in `expected`.
    """

    expected: tuple[tuple[str, int], ...]
    """Pairs of a key and its expected mod revision, where 0 means that the key must not exist."""
    puts: tuple[tuple[str, str], ...]
    """Values are unique, so no two transactions are equal."""
    deletes: tuple[str, ...] = ()
    lease: int = 0
    """The lease to attach to the keys that are put, or 0 for no lease."""
    large: bool = False
    """Whether the values are padded with spaces to `VALUE_BYTES`."""


class Grant(msgspec.Struct, frozen=True):
    lease: int
    ttl: int
    """Seconds."""


class Renew(msgspec.Struct, frozen=True):
    lease: int


class RenewAll(msgspec.Struct, frozen=True):
    """A command that writes the leader's in-memory lease renewals to the log, or only advances the clock."""

    leases: tuple[int, ...]


class Revoke(msgspec.Struct, frozen=True):
    """A client's request to revoke a lease, which deletes its keys."""

    lease: int


class ExpireLeases(msgspec.Struct, frozen=True):
    """A command that revokes the expired leases among the given ones."""

    leases: tuple[int, ...]


class Compact(msgspec.Struct, frozen=True):
    """A client's request to delete the history of all keys before a revision."""

    revision: int


class Alarm(msgspec.Struct, frozen=True):
    """A command that raises or clears an alarm of a member."""

    kind: str
    """NOSPACE or CORRUPT."""
    member: int
    """The member's ID."""
    active: bool


Change = Txn | Grant | Renew | RenewAll | Revoke | ExpireLeases | Compact | Alarm | UserChange
"""The commands that are replicated through the Raft log."""


class Read(msgspec.Struct, frozen=True):
    """A client's request to read the keys from `key` up to `end`, or only `key` if there is no `end`."""

    key: str
    end: str = ""
    revision: int = 0
    """The revision to read at, or 0 for the current revision."""
    linearizable: bool = True


class ExpireDueLeases(msgspec.Struct, frozen=True):
    """A client's request that makes a member revoke the expired leases."""

    early: bool = False
    """Whether the member proposes to expire all leases, as if its clock were wrong."""


class WatchAll(msgspec.Struct, frozen=True):
    """A client's request to watch all keys, starting at a given revision."""

    revision: int
    pause: float
    """Seconds that the client takes to handle each response."""


class Response(msgspec.Struct, frozen=True):
    """A simulated member's response to an etcd client."""

    revision: int = 0
    """The store's revision after the operation."""
    succeeded: bool = True
    """Whether a transaction's comparisons succeeded."""
    pairs: tuple[tuple[str, KeyValuePair], ...] = ()
    """The key-value pairs that were read, omitting missing keys."""
    time: int = 0
    """In the response to a lease request, the time on the cluster clock."""
    ttl: int = 0
    """In the response to a lease request, the remaining TTL in seconds, or 0 if the lease does not exist."""
    error: str = ""
    """The name of the `KvError` or `AuthReason` if the request failed."""


def command_of(change: Change) -> bytes:
    """Convert a simulated write request to the store command that is proposed to the Raft log."""
    match change:
        case Renew(lease):
            return command_of(RenewAll((lease,)))
        case RenewAll(leases):
            return commands.LEASE_KEEP_ALIVE + msgspec.msgpack.encode(commands.KeepAlive(leases))
        case ExpireLeases(leases):
            return commands.LEASE_EXPIRE + msgspec.msgpack.encode(commands.Expire(leases))
    kind, request = _request_of(change)
    return kind + request.SerializeToString()


def _request_of(change: Txn | Grant | Revoke | Compact | Alarm | UserChange) -> tuple[bytes, Message]:
    match change:
        case Txn():
            return commands.TXN, _transaction(change)
        case Grant(lease, ttl):
            return commands.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl)
        case Revoke(lease):
            return commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease)
        case Compact(revision):
            return commands.COMPACT, rpc_pb2.CompactionRequest(revision=revision)
        case Alarm(kind, member, active):
            action = rpc_pb2.AlarmRequest.ACTIVATE if active else rpc_pb2.AlarmRequest.DEACTIVATE
            alarm = rpc_pb2.AlarmType.Value(kind)
            return commands.ALARM, rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=alarm)
    return user_request_of(change)


def _transaction(txn: Txn) -> rpc_pb2.TxnRequest:
    request = rpc_pb2.TxnRequest()
    for key, revision in txn.expected:
        # `EQUAL` is 0, the default, so it is not set.
        request.compare.add(key=key.encode(), target=rpc_pb2.Compare.MOD, mod_revision=revision)
        request.failure.add(request_range=rpc_pb2.RangeRequest(key=key.encode()))
    for key, value in txn.puts:
        stored = value.encode().ljust(VALUE_BYTES if txn.large else 0)
        put = rpc_pb2.PutRequest(key=key.encode(), value=stored, lease=txn.lease)
        request.success.add(request_put=put)
    for key in txn.deletes:
        request.success.add(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key.encode()))
    return request


def response_of(result: Any) -> Response:
    """Convert the store's result to a `Response`."""
    if isinstance(result, AuthRefused):
        return Response(error=result.reason.name)
    if isinstance(result, KvError):
        return Response(error=type(result).__name__)
    if isinstance(result, TxnResult):
        kvs = [kv for each in result.results if isinstance(each, RangeResult) for kv in each.kvs]
        return Response(result.revision, result.succeeded, _pairs(kvs))
    if isinstance(result, RangeResult):
        return Response(result.revision, pairs=_pairs(result.kvs))
    if isinstance(result, LeaseResult):
        return Response(result.revision, time=result.time, ttl=result.ttls[0])
    return Response(getattr(result, "revision", 0))


def _pairs(kvs: Iterable[bytes]) -> tuple[tuple[str, KeyValuePair], ...]:
    pairs = []
    for kv in map(kv_pb2.KeyValue.FromString, kvs):
        pair = KeyValuePair(
            kv.value.decode().rstrip(), kv.create_revision, kv.mod_revision, kv.version, kv.lease
        )
        pairs.append((kv.key.decode(), pair))
    return tuple(pairs)
