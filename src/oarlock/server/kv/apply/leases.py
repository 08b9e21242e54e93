"""The commands that grant, renew and revoke leases.

Leases are only removed by committed commands, so all members agree on which leases exist. The leader proposes
an `Expire` command for the leases that it considers expired. Every command carries a timestamp from the
cluster clock, and `Expire` only revokes leases whose deadline is before its timestamp. A lease therefore
never expires early, even if the leader wrongly considered it expired.
"""

from collections.abc import Callable
from typing import Any

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.commands import Expire, KeepAlive
from oarlock.server.kv.errors import LeaseExists
from oarlock.server.kv.results import DeleteResult, LeaseResult

EXPIRED_KEYS = 10_000
"""An `Expire` command stops after deleting this many keys, and leaves other leases to the next command.

A full `Expire` command takes about 50 ms, during which the member serves no requests. All keys of one lease
are always deleted by the same command.
"""


def _grant(writer: Writer, request: rpc_pb2.LeaseGrantRequest) -> LeaseResult:
    """Grant a lease. The member that received the request has validated the ID and TTL."""
    if writer.leases.get(request.ID) is not None:
        raise LeaseExists(request.ID)
    writer.leases.grant(request.ID, request.TTL, writer.time)
    return LeaseResult(writer.revision, writer.time, (request.TTL,))


def _keep_alive(writer: Writer, request: KeepAlive) -> LeaseResult:
    """Renew leases, including those past their deadline that have not been revoked yet."""
    return LeaseResult(writer.revision, writer.time, writer.leases.renew(request.ids, writer.time))


def _revoke(writer: Writer, request: rpc_pb2.LeaseRevokeRequest) -> DeleteResult:
    writer.leases.check(request.ID)
    deleted = _end(writer, request.ID)
    return DeleteResult(writer.current, deleted)


def _expire(writer: Writer, request: Expire) -> None:
    deleted = 0
    writer.reader.spend(len(request.ids))  # A lease without keys costs as much as a key.
    for lease_id in request.ids:
        if deleted >= EXPIRED_KEYS:
            break
        lease = writer.leases.get(lease_id)
        if lease is None:
            continue  # already revoked
        if lease.deadline > writer.time:
            writer.leases.reschedule(lease_id)
        else:
            deleted += _end(writer, lease_id)
            writer.finish()  # each lease's deletions get a revision of their own


def _end(writer: Writer, lease_id: int) -> int:
    """Delete the keys of a lease, then the lease. Returns the number of keys deleted."""
    writer.reader.spend(writer.leases.count(lease_id))
    pairs = writer.leases.pairs(lease_id)
    writer.delete(pairs)
    writer.leases.remove(lease_id)
    return len(pairs)


HANDLERS: dict[type, Callable[[Writer, Any], Any]] = {
    rpc_pb2.LeaseGrantRequest: _grant,
    rpc_pb2.LeaseRevokeRequest: _revoke,
    KeepAlive: _keep_alive,
    Expire: _expire,
}
