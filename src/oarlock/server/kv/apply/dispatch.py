"""Dispatches a committed command to the handler for its request type."""

from collections.abc import Callable
from typing import Any

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.apply import alarms, auth, leases, txn
from oarlock.server.kv.apply.compaction import compact
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.commands import decode
from oarlock.server.kv.errors import KvError, MalformedCommand
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.results import HashReport

_HANDLERS: dict[type, Callable[[Writer, Any], Any]] = {
    Put: Writer.put,
    rpc_pb2.DeleteRangeRequest: Writer.delete_range,
    Transaction: txn.execute,
    rpc_pb2.CompactionRequest: compact,
    rpc_pb2.AlarmRequest: alarms.change,
    HashReport: Writer.compare,
    **leases.HANDLERS,
    **auth.HANDLERS,
}
"""Request type → handler. A handler returns the result, or raises `KvError` before it writes anything."""


def execute(writer: Writer, command: Command) -> Any:
    """Apply one command. Return the command's result, or the `KvError` that rejects it."""
    writer.time = command.time
    try:
        request = decode(command.data) if command.request is None else command.request
        handler = _HANDLERS.get(type(request))
        if handler is None:
            return MalformedCommand(f"{type(request).__name__} is not a command")
        if writer.alarms:
            alarms.check(writer.alarms, request)
        if writer.auth is not None:
            auth.check(writer, request, command.data)
        result = handler(writer, request)
    except KvError as error:
        return error.with_traceback(None)  # a traceback would keep the whole batch in memory
    writer.finish()
    return result
