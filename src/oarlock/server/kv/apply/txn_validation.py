"""Validates a transaction before it is proposed, without looking at the store.

Validation rejects too many operations, empty keys, and keys that are written twice. A transaction may put a
key only once, and may not delete it as well, since both would happen at one revision. Only one branch of a
transaction runs, so the two branches may write the same keys.

The rules match etcd's, including its loopholes. A nested transaction may delete a key that an earlier nested
transaction puts. An open-ended delete (`range_end` is a zero byte) never conflicts with a put.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.apply.writer import check_put
from oarlock.server.kv.errors import DuplicateKey, KeyNotFound, KeyNotProvided, TooManyOperations
from oarlock.server.kv.ranges import check_range
from oarlock.server.kv.requests import Put, Transaction

NESTED_FACTOR = 64
"""Limit on the total number of operations in a transaction, as a multiple of --max-txn-ops.

etcd does not limit the total number of nested operations. Oarlock limits it because a member serves no
requests while it applies a transaction.
"""
DEPTH_MAX = 50
"""Limit on the nesting of transactions. Protobuf decodes 100 levels, and each transaction takes two."""
_BRANCHES = (rpc_pb2.TxnRequest.SUCCESS_FIELD_NUMBER, rpc_pb2.TxnRequest.FAILURE_FIELD_NUMBER)
_NESTED = (rpc_pb2.RequestOp.REQUEST_TXN_FIELD_NUMBER,)


def decode_txn(message: bytes, operations_max: int) -> Transaction:
    """Decode and validate a client's `TxnRequest`.

    Args:
        operations_max: limit for one list of operations or compares. For a nested transaction, the limit is
            reduced by the length of the longest operation or compare list in its parent.

    Raises:
        DecodeError: the message is malformed.
        KvError: TooManyOperations, DuplicateKey, KeyNotFound for an operation without a request, and the
            errors of single requests: KeyNotProvided, ValueProvided, LeaseProvided, InvalidSortOption.
    """
    transaction = Transaction.decode(message, NESTED_FACTOR * operations_max)
    if _check_operations(transaction, operations_max) > 1:
        _written_by(transaction)
    return transaction


def is_too_deep(message: bytes, operations_max: int) -> bool:
    """Return whether a `TxnRequest` exceeds `DEPTH_MAX`, which protobuf reports like a malformed message.

    This looks at no more fields than a valid transaction can have: one for each operation, and one inside it.
    """
    level, left = [message], 2 * NESTED_FACTOR * operations_max
    with suppress(DecodeError):
        for numbers in (_BRANCHES, _NESTED) * DEPTH_MAX:
            unknown: Iterable[Any] = (UnknownFieldSet(Empty.FromString(each)) for each in level)
            fields = [*islice(chain.from_iterable(unknown), left)]
            left -= len(fields)
            level = [
                each.data for each in fields if each.field_number in numbers and type(each.data) is bytes
            ]
        return bool(level)
    return False


def _check_operations(transaction: Transaction, operations_max: int) -> int:
    """Validate each operation.

    Return the larger of the two branches' write counts.
    """
    compares, success, failure = transaction.compares, transaction.success, transaction.failure
    longest = max(len(compares), len(success), len(failure))
    if longest > operations_max:
        raise TooManyOperations
    for compare in compares:
        if not compare.key:
            raise KeyNotProvided
    writes = _check_branch(success, operations_max - longest)
    return max(writes, _check_branch(failure, operations_max - longest)) if failure else writes


def _check_branch(operations: Sequence[Any], nested_max: int) -> int:
    writes = 0
    for operation in operations:
        kind = type(operation)
        if kind is Put:
            check_put(operation)
            writes += 1
        elif kind is rpc_pb2.RangeRequest:
            check_range(operation)
        elif kind is rpc_pb2.DeleteRangeRequest:
            if not operation.key:
                raise KeyNotProvided
            writes += 1
        elif kind is Transaction:
            writes += _check_operations(operation, nested_max)
        else:
            raise KeyNotFound
    return writes


class _KeyIntervals:
    """The set of keys that a transaction writes, made of half-open intervals.

    `_bounds` has the start and the end of each interval, in strictly ascending order. A key is in the set if
    an odd number of interval bounds are less than or equal to the key.
    """

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        self._bounds: list[bytes] = []

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self._bounds, key) % 2 == 1

    def __len__(self) -> int:
        return len(self._bounds)

    def add(self, start: bytes, end: bytes) -> None:
        if start < end:
            bounds = self._bounds
            first, last = bisect_left(bounds, start), bisect_right(bounds, end)
            bounds[first:last] = [start] * (first % 2 == 0) + [end] * (last % 2 == 0)

    def union(self, other: _KeyIntervals) -> _KeyIntervals:
        """Return the union of both sets. May modify either operand."""
        larger, smaller = (self, other) if len(self) >= len(other) else (other, self)
        bounds = smaller._bounds
        for start, end in zip(bounds[::2], bounds[1::2], strict=True):
            larger.add(start, end)
        return larger


_Written = tuple[set[bytes], _KeyIntervals]
"""The keys that are put, and those that are deleted."""


def _written_by(transaction: Transaction) -> _Written:
    """The keys written by either branch. Raises `DuplicateKey`."""
    puts, deleted = _written(transaction.success)
    other_puts, other_deleted = _written(transaction.failure)
    return _union(puts, other_puts), deleted.union(other_deleted)


def _written(operations: Iterable[Any]) -> _Written:
    puts: set[bytes] = set()
    deleted = _KeyIntervals()
    own, nested = [], []
    for operation in operations:
        if type(operation) is Put:
            own.append(operation.key)
        elif type(operation) is Transaction:
            nested.append(operation)
        elif type(operation) is rpc_pb2.DeleteRangeRequest:
            # An open-ended delete becomes the empty interval [key, "\0"), as in etcd.
            deleted.add(operation.key, operation.range_end or operation.key + b"\0")
    for transaction in nested:
        more, more_deleted = _written_by(transaction)
        _check_disjoint(more, puts, deleted)
        puts, deleted = _union(puts, more), deleted.union(more_deleted)
    for key in own:
        _check_disjoint((key,), puts, deleted)
        puts.add(key)
    return puts, deleted


def _check_disjoint(keys: Iterable[bytes], puts: set[bytes], deleted: _KeyIntervals) -> None:
    if not puts.isdisjoint(keys) or (deleted and any(key in deleted for key in keys)):
        raise DuplicateKey


def _union(one: set[bytes], other: set[bytes]) -> set[bytes]:
    """Return the union of both sets. May modify either operand."""
    larger, smaller = (one, other) if len(one) >= len(other) else (other, one)
    larger |= smaller
    return larger
