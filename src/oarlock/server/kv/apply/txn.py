"""Transactions: evaluate the compares, then run one of two branches at a single revision.

The order is etcd's. First, all compares are evaluated against the state before the transaction. The compares
of nested transactions also see the state before the outer transaction. Next, every operation is validated
against the store. Finally the operations run, each seeing the effects of the previous ones. A rejected
transaction therefore changes nothing.

Errors that do not depend on the store's state are found earlier, when the request arrives: see
`oarlock.server.kv.apply.txn_validation`.
"""

import operator
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from oarlock.errors import InvariantViolated
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import ranges
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.errors import Compacted, FutureRevision, KeyNotFound, KvError
from oarlock.server.kv.read_budget import ReadBudget
from oarlock.server.kv.records import history_of
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.results import TxnResult, response_bytes
from oarlock.server.kv.scan import NO_END, Index, TooManyKeys

_Compare = rpc_pb2.Compare

_MOD, _VALUE = _Compare.MOD, _Compare.VALUE  # cached: protobuf's attribute lookup is slow
_Range = rpc_pb2.RangeRequest
_decode = kv_pb2.KeyValue.FromString

_TARGETS = {
    _Compare.VERSION: "version",
    _Compare.CREATE: "create_revision",
    _Compare.MOD: "mod_revision",
    _Compare.VALUE: "value",
    _Compare.LEASE: "lease",
}
"""Maps each compare target to the field that holds the expected value."""
_TESTS: dict[int, Callable[[Any, Any], bool]] = {
    _Compare.EQUAL: operator.eq,
    _Compare.NOT_EQUAL: operator.ne,
    _Compare.GREATER: operator.gt,
    _Compare.LESS: operator.lt,
}


class _Branch(NamedTuple):
    """The branch of a transaction that was selected to run."""

    succeeded: bool
    """Whether the compares succeeded."""
    operations: Sequence[Any]
    """The branch's operations. Each nested transaction is represented by its own selected `_Branch`."""


def read(
    index: Index,
    transaction: Transaction,
    revision: int,
    compacted: int,
    at_most: int = 0,
    bytes_max: int = 0,
    response_max: int = 0,
    budget: ReadBudget | None = None,
) -> TxnResult:
    """Run a read-only transaction, given the store's current and compacted revisions.

    Raises:
        KvError: FutureRevision, Compacted.
        TooManyKeys: an operation exceeds its share of `at_most` keys or `bytes_max` bytes, or the response
            exceeds `response_max` bytes. 0 disables a limit.
    """
    parts = len(transaction.compares) + max(len(transaction.success), len(transaction.failure), 1)
    at_most, bytes_max = -(-at_most // parts), -(-bytes_max // parts)
    succeeded = _holds(index, transaction, at_most, bytes_max)
    chosen = transaction.success if succeeded else transaction.failure
    for wanted in chosen:
        _check_revision(wanted.revision, revision, compacted)
    found = []
    for wanted in chosen:
        found.append(ranges.read(index, wanted, revision, at_most, bytes_max, response_max, budget))
        if response_max:
            response_max -= response_bytes(found[-1])
            if response_max <= 0:
                raise TooManyKeys
    return TxnResult(revision, succeeded, found)


def execute(writer: Writer, transaction: Transaction) -> TxnResult:
    """Run a transaction that may write. Raises `KvError` before anything is written."""
    succeeded = _holds(writer.reader, transaction)
    chosen = transaction.success if succeeded else transaction.failure
    if len(chosen) == 1 and type(chosen[0]) is Put and not chosen[0].ignore_value:
        # Fast path: a single put validates itself before it writes.
        result = writer.put(chosen[0])
        return TxnResult(result.revision, succeeded, [result])
    branch, operations = _Branch(succeeded, chosen), chosen
    if Transaction in map(type, chosen):
        operations = []
        branch = _choose(writer.reader, transaction, succeeded, operations)
    _check(writer, operations)
    try:
        return _do(writer, branch)
    except KvError as error:
        raise InvariantViolated(f"a transaction failed half-way, after it was checked: {error}") from error


def _choose(index: Index, transaction: Transaction, succeeded: bool, operations: list[Any]) -> _Branch:
    """Select the branch to run, recursing into nested transactions.

    Args:
        succeeded: whether the compares of `transaction` hold.
        operations: output list; receives the selected operations, flattened and in order.
    """
    branch: list[Any] = []
    for operation in transaction.success if succeeded else transaction.failure:
        if type(operation) is Transaction:
            branch.append(_choose(index, operation, _holds(index, operation), operations))
        else:
            branch.append(operation)
            operations.append(operation)
    return _Branch(succeeded, branch)


def _holds(index: Index, transaction: Transaction, at_most: int = 0, bytes_max: int = 0) -> bool:
    for compare in transaction.compares:  # noqa: SIM110 - a generator would take as long as the compare
        if not _compare_holds(index, compare, at_most, bytes_max):
            return False
    return True


def _compare_holds(index: Index, compare: rpc_pb2.Compare, at_most: int, bytes_max: int) -> bool:
    """Whether the compare holds for every key in its range.

    If the range has no keys, the version, revisions and lease count as 0, and a compare of the value always
    fails.
    """
    target, result = compare.target, compare.result
    entries = index.find(compare.key, compare.range_end, 0, at_most)
    if not entries and target == _VALUE:
        return False
    name, test = _TARGETS.get(target), _TESTS.get(result)
    if test is None:
        return True  # as in etcd, which also treats an unknown target as equal
    if name is None:
        return test(0, 0)
    wanted = getattr(compare, name)
    if not entries:
        return test(0, wanted)
    if target <= _MOD:
        if len(entries) == 1:
            return test(history_of(entries[0])[target], wanted)
        return all(test(history_of(entry)[target], wanted) for entry in entries)
    # The range may cover the whole store, so decode the records lazily.
    records = index.records(entries, bytes_max) if bytes_max else map(index.record, entries)
    return all(test(getattr(_decode(record), name), wanted) for record in records)


def _check(writer: Writer, operations: Sequence[Any]) -> None:
    """Check all operations before the first one runs.

    Raises:
        KvError: KeyNotFound and LeaseNotFound for puts, then FutureRevision and Compacted for ranges.
    """
    deleted_from = None
    """The lowest key that an earlier open-ended delete in this transaction removes.

    Only open-ended deletes can overlap a later put.
    """
    for operation in operations:
        if type(operation) is Put:
            if operation.ignore_value or operation.ignore_lease:
                gone = deleted_from is not None and operation.key >= deleted_from
                if gone or writer.reader.current(operation.key) is None:
                    raise KeyNotFound
            if operation.lease:
                writer.leases.check(operation.lease)
        elif type(operation) is not _Range and operation.range_end == NO_END:
            deleted_from = operation.key if deleted_from is None else min(operation.key, deleted_from)
    for operation in operations:
        if type(operation) is _Range:
            _check_revision(operation.revision, writer.revision, writer.compacted)


def _check_revision(wanted: int, revision: int, compacted: int) -> None:
    """Raise `FutureRevision` or `Compacted`.

    As in etcd, a negative revision counts as compacted inside a transaction, but not in a standalone Range
    request.
    """
    if wanted > revision:
        raise FutureRevision(wanted, revision)
    if wanted and wanted < compacted:
        raise Compacted(wanted, compacted)


def _do(writer: Writer, branch: _Branch) -> TxnResult:
    results: list[Any] = []
    for operation in branch.operations:
        kind = type(operation)
        if kind is Put:
            results.append(writer.put(operation))
        elif kind is _Range:
            results.append(ranges.read(writer.reader, operation, writer.current))
        elif kind is _Branch:
            results.append(_do(writer, operation))
        else:
            results.append(writer.delete_range(operation))
    return TxnResult(writer.current, branch.succeeded, results)
