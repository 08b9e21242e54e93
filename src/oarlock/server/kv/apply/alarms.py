"""Applies the alarm command, and rejects the requests that an active alarm forbids."""

from typing import Any

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.alarm_table import DISK_FULL, Alarms, store
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.commands import Expire
from oarlock.server.kv.errors import Corrupt, NoSpace
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.results import AlarmResult

_Request = rpc_pb2.AlarmRequest
_CHANGING = (
    Put,
    rpc_pb2.DeleteRangeRequest,
    Transaction,
    rpc_pb2.CompactionRequest,
    rpc_pb2.LeaseGrantRequest,
    rpc_pb2.LeaseRevokeRequest,
    Expire,
)
"""Requests that CORRUPT forbids.

The CORRUPT alarm does not block changes to users, roles or alarms.
"""


def change(writer: Writer, request: rpc_pb2.AlarmRequest) -> AlarmResult:
    """Raise, clear or list alarms.

    Nothing changes if the alarm type is unknown, or if the alarm is already in the requested state.
    """
    active = writer.alarms
    alarm = (request.alarm, request.memberID)
    if request.action == _Request.GET:
        return AlarmResult([each for each in active if request.alarm in (rpc_pb2.NONE, each[0])])
    if request.alarm == DISK_FULL:
        writer.disks += ((request.memberID, request.action == _Request.ACTIVATE),)
    if request.alarm not in (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT):
        return AlarmResult(())
    if request.action == _Request.ACTIVATE:
        changed = tuple(sorted({*active, alarm}))
    elif request.action == _Request.DEACTIVATE and alarm in active:
        changed = tuple(each for each in active if each != alarm)
    else:
        return AlarmResult(())
    if changed != active:
        store(writer.txn, writer.tables.meta, changed)
        writer.alarms = changed
    return AlarmResult((alarm,))


def check(active: Alarms, request: Any) -> None:
    """Raise `Corrupt` or `NoSpace` if an active alarm forbids the request."""
    if active[-1][0] == rpc_pb2.CORRUPT and isinstance(request, _CHANGING):
        raise Corrupt
    if active[0][0] == rpc_pb2.NOSPACE and stores_something(request):
        raise NoSpace


def stores_something(request: Any) -> bool:
    """Whether the request adds data: a put, a lease grant, or a transaction with a put."""
    if isinstance(request, Transaction):
        return Put in request.kinds()
    return isinstance(request, Put | rpc_pb2.LeaseGrantRequest)
