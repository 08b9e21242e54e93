"""The stored alarms: problems of one member that concern the whole cluster.

Alarms are part of the replicated state, as in etcd. While any member has NOSPACE, requests that store
something are refused; while any has CORRUPT, all changes are refused (`oarlock.server.kv.apply.alarms`).
Reads still work. The store's table `meta` holds the alarms under the key "alarms", as an encoded
`AlarmResponse`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.rpc.etcd_pb import rpc_pb2

if TYPE_CHECKING:
    import lmdb

Alarms = tuple[tuple[int, int], ...]
"""Kind (`AlarmType`) and member ID of each alarm, sorted."""

DISK_FULL = 100
"""Not an alarm but a notice: this member's disk is full, or has space again. It changes no stored data. Older
members treat it as an alarm of an unknown kind, which has no effect."""
_ALARMS = b"alarms"


def load(txn: lmdb.Transaction[bytes], meta: lmdb._Database) -> Alarms:
    """The active alarms."""
    stored = rpc_pb2.AlarmResponse.FromString(txn.get(_ALARMS, b"", meta))
    return tuple((alarm.alarm, alarm.memberID) for alarm in stored.alarms)


def store(txn: lmdb.Transaction[bytes], meta: lmdb._Database, alarms: Alarms) -> None:
    """Replace the active alarms."""
    members = [rpc_pb2.AlarmMember(alarm=kind, memberID=member) for kind, member in alarms]  # type: ignore[arg-type]
    txn.put(_ALARMS, rpc_pb2.AlarmResponse(alarms=members).SerializeToString(), db=meta)
