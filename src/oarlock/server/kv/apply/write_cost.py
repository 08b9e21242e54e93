"""Estimates the cost of applying a write.

A member serves no requests while it applies a write. Even a small request can be expensive: a transaction
that reads millions of keys could block all members for minutes, or exhaust their memory. The member that
receives a write therefore estimates its cost from local data first.

The cost ("work") is normalized so that the largest acceptable write costs 1.
"""

from collections.abc import Callable, Iterator
from typing import Any

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.scan import Index, TooManyKeys

KEYS_MAX = 250_000
"""Maximum number of keys that one write may visit. At 1 to 4 µs per key, the total stays below the election
timeout of one second."""
BYTES_MAX = 128 << 20
"""Maximum bytes of key-value pairs that one write may read."""
PUT_KEYS = 4
"""A put costs as much as visiting this many keys."""
_FEW = 8
"""The cost is not estimated for transactions with at most this many compares and puts."""

Write = Transaction | rpc_pb2.DeleteRangeRequest | Put
Part = tuple[int, bytes, bytes, int, bool]
"""One operation of a write, as (fixed cost, key, range_end, revision, whether it reads records)."""

_BY_VALUE = (rpc_pb2.Compare.VALUE, rpc_pb2.Compare.LEASE)
"""Compare targets that are missing from the key index, and require reading the full record."""


def is_trivial(write: Write) -> bool:
    """Whether a write is a transaction of a few compares and puts that never reads a record."""
    if type(write) is not Transaction or write.failure or len(write.compares) + len(write.success) > _FEW:
        return False
    for compare in write.compares:
        if compare.range_end or compare.target in _BY_VALUE:
            return False
    for put in write.success:
        if type(put) is not Put or put.prev_kv or put.ignore_value or put.ignore_lease:
            return False
    return True


def work_of(
    view: Callable[[], Index], write: Write, revision: int, compacted: int, at_most: float = 1.0
) -> float:
    """Estimate the cost of `write`. Estimating the cost takes about as long as applying the write.

    Args:
        view: returns the store's current index.
        revision, compacted: the store's current and compacted revisions.

    Raises:
        TooManyKeys: the cost exceeds `at_most`.
    """
    keys_max, bytes_max = int(at_most * KEYS_MAX), int(at_most * BYTES_MAX)
    keys, size = keys_max, bytes_max
    for own, key, range_end, at, is_read in _parts_of(write):
        keys -= own + view().walked(key, range_end, keys) if range_end else own
        if keys <= 0:
            raise TooManyKeys
        if is_read:
            # A future revision may exist by the time the write is applied; estimate from the current one.
            size -= _size(view(), key, range_end, at if compacted < at < revision else 0, size)
            if size <= 0:
                raise TooManyKeys
    return at_most * max(1 - keys / keys_max, 1 - size / bytes_max)


def _size(index: Index, key: bytes, range_end: bytes, revision: int, at_most: int) -> int:
    """The size in bytes of the key-value pairs in a range."""
    if range_end or revision:
        return sum(map(len, index.records(index.find(key, range_end, revision), at_most)))
    entry = index.current(key)  # the most common case
    return 0 if entry is None else len(index.record(entry))


def _parts_of(write: Any) -> Iterator[Part]:
    kind = type(write)
    if kind is Transaction:
        for compare in write.compares:
            yield 1, compare.key, compare.range_end, 0, compare.target in _BY_VALUE
        for operation in (*write.success, *write.failure):
            yield from _parts_of(operation)
    elif kind is Put:
        # The previous version is read if it is returned, or if its value or lease is kept.
        yield PUT_KEYS, write.key, b"", 0, write.prev_kv or write.ignore_value or write.ignore_lease
    elif kind is rpc_pb2.RangeRequest:
        yield 1, write.key, write.range_end, write.revision, not write.count_only
    else:
        # A delete scans its whole range, even if an earlier delete has emptied it.
        yield PUT_KEYS, write.key, write.range_end, 0, write.prev_kv
