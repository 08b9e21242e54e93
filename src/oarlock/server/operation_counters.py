"""Counts the operations of a member's store, for `/metrics`.

Counting must not slow down puts and ranges, so puts are counted per batch. This module counts only the Range
operations inside transactions; the gRPC server counts standalone Range requests.
"""

import asyncio
import logging
import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import lmdb

from oarlock.machine.ports import Command, InThread
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.runtime.metrics import Histogram
from oarlock.server.kv import DeleteResult, Expire, KvError, PutResult, RangeResult, Store, TxnResult
from oarlock.server.kv.commands import GrantToken, decode
from oarlock.server.kv.records import is_deletion
from oarlock.server.kv.requests import Put, Transaction

_log = logging.getLogger("oarlock.server")

APPLY_BOUNDS: Final = tuple(0.0001 * 2**power for power in range(20))
"""Bucket bounds in seconds, the same as etcd's."""
INLINE_KEYS_MAX: Final = 5000
"""Number of keys to count per step. One step takes about 2 ms."""
PAUSE_SECONDS: Final = 0.1
"""Delay between counting steps."""
_NAMES: Final[dict[type, str]] = {
    Expire: "LeaseRevoke",
    GrantToken: "Authenticate",
    Put: "Put",
    Transaction: "Txn",
}
"""The metric labels of command types. Other commands are labeled with their protobuf request type."""


class OperationCounters:
    """Counts the operations of a member's store since the member started.

    Entries that are replayed after a restart are counted too.

    Attributes:
        puts, deletes: Numbers of these operations, including those in transactions.
        ranges: Number of ranges in transactions. The gRPC server counts standalone ranges.
        txns: Number of transactions with more than one operation. As in etcd, smaller transactions are not
            counted.
        applied: Apply latency histograms, by command type and success. Only whole batches are timed, so each
            command is recorded with the mean latency of its batch.
    """

    def __init__(self) -> None:
        self.puts = self.deletes = self.ranges = self.txns = 0
        self.applied: defaultdict[tuple[str, bool], Histogram] = defaultdict(lambda: Histogram(APPLY_BOUNDS))

    def add(self, commands: Sequence[Command], results: Sequence[Any], seconds: float) -> None:
        """Record a batch that was applied."""
        if not results:
            return  # the batch had only Raft's own entries
        each = seconds / len(results)
        kinds = list(map(type, results))
        puts, txns = kinds.count(PutResult), kinds.count(TxnResult)
        if puts:
            self.puts += puts
            self._took("Put", True, each, puts)
        if txns:
            self._took("Txn", True, each, txns)
        if puts < len(results):
            for command, result in zip(commands, results, strict=True):
                kind = type(result)
                if kind is not PutResult:
                    self.count(result)
                    if kind is not TxnResult:
                        self._add(command, result, each)

    def _add(self, command: Command, result: Any, seconds: float) -> None:
        try:
            kind = type(decode(command.data) if command.request is None else command.request)
        except KvError:
            return  # malformed, so every member rejected it
        name = _NAMES.get(kind, "")
        if kind.__module__ == rpc_pb2.__name__:
            name = kind.__name__.removesuffix("Request")
        if name:
            self._took(name, not isinstance(result, BaseException), seconds, 1)

    def _took(self, name: str, success: bool, seconds: float, times: int) -> None:
        histogram = self.applied[name, success]
        histogram.counts[bisect_left(APPLY_BOUNDS, seconds)] += times
        histogram.seconds += seconds * times

    def count(self, result: Any) -> int:
        """Count the operations in a result, and return their number."""
        kind = type(result)
        if kind is TxnResult:
            operations = 0
            for each in result.results:
                operations += self.count(each)
            self.txns += operations > 1
            return operations
        if kind is PutResult:
            self.puts += 1
        elif kind is RangeResult:
            self.ranges += 1
        elif kind is DeleteResult:
            self.deletes += 1
        return 1


class InstrumentedStore(Store):
    """The key-value store of a member, which also counts its operations.

    Attributes:
        operations: The number of operations of each kind.
    """

    def __init__(self, path: Path, env: lmdb.Environment, *map_bytes: int) -> None:
        super().__init__(path, env, *map_bytes)
        self.operations = OperationCounters()
        self._keys: int | None = None
        self._counted_at = -1
        self._counting = False

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        began = time.monotonic()
        return self._counted(commands, super().apply(commands, applied_index), began)

    async def _apply_in_thread(
        self, commands: Sequence[Command], applied_index: int, in_thread: InThread
    ) -> list[Any]:
        began = time.monotonic()
        return self._counted(
            commands, await super()._apply_in_thread(commands, applied_index, in_thread), began
        )

    def _counted(self, commands: Sequence[Command], results: list[Any], began: float) -> list[Any]:
        try:
            self.operations.add(commands, results, time.monotonic() - began)
        except Exception:  # a bug in the metrics must not stop every member at the same entry
            _log.exception("cannot count a batch for the metrics")
        return results

    def read_txn(self, request: Transaction, at_most: int = 0, bytes_max: int = 0) -> TxnResult:
        result = super().read_txn(request, at_most, bytes_max)
        self.operations.count(result)
        return result

    def count_txn_get(self) -> None:
        self.operations.ranges += 1

    def count_keys(self) -> int | None:
        """The number of keys, or None until the first count is complete. Call it on the event loop.

        A large store is counted in steps, so that the event loop stays responsive. While a count is in
        progress, this method returns the result of the previous count.
        """
        if not self._counting and self._counted_at != self.revision:
            self._counting = True
            self._resume_count(b"", 0, self.revision)
        return self._keys

    def _resume_count(self, key: bytes, keys: int, revision: int) -> None:
        """Resume counting at `key`, with `keys` counted so far."""
        if self._closed:
            return
        left = INLINE_KEYS_MAX
        with self._current_view().txn.cursor(self._tables.index) as cursor:
            found = cursor.set_range(key)
            while found and left:
                keys += not is_deletion(cursor.value())
                left -= 1
                found = cursor.next_nodup()
            key = cursor.key()
        if found:
            asyncio.get_running_loop().call_later(PAUSE_SECONDS, self._resume_count, key, keys, revision)
        else:
            self._keys, self._counted_at, self._counting = keys, revision, False
