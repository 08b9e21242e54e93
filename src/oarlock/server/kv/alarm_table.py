"""Stores the NOSPACE and CORRUPT alarms, which one member raises and the whole cluster obeys.

Alarms are part of the replicated state, as in etcd. While any member has a NOSPACE alarm, requests that add
data are rejected. While any member has a CORRUPT alarm, all writes are rejected
(`oarlock.server.kv.apply.alarms`). Reads still work. The store's table `meta` holds the alarms under the key
"alarms", as an encoded `AlarmResponse`.
"""

import lmdb

from oarlock.rpc.etcd_pb import rpc_pb2

Alarms = tuple[tuple[int, int], ...]
"""Kind (`AlarmType`) and member ID of each alarm, sorted."""

DISK_FULL = 100
"""A pseudo-alarm that reports whether a member's disk is full.

Applying a disk-full report changes no stored data.
"""
_ALARMS = b"alarms"


def load(txn: lmdb.Transaction[bytes], meta: lmdb._Database) -> Alarms:
    stored = rpc_pb2.AlarmResponse.FromString(txn.get(_ALARMS, b"", meta))
    return tuple((alarm.alarm, alarm.memberID) for alarm in stored.alarms)


def store(txn: lmdb.Transaction[bytes], meta: lmdb._Database, alarms: Alarms) -> None:
    members = [rpc_pb2.AlarmMember(alarm=kind, memberID=member) for kind, member in alarms]  # type: ignore[arg-type]
    txn.put(_ALARMS, rpc_pb2.AlarmResponse(alarms=members).SerializeToString(), db=meta)
