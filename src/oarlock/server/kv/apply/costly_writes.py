"""Estimates how much work a write is for the members.

While members apply a write, they answer nobody. Even a small request can cause much work, for example a
transaction that reads millions of keys. It could block all members for minutes, or need more memory than they
have. So the member that receives a write first estimates its work, based on its own data.

Work is a number. The largest write that is accepted has work 1.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.scan import Index, TooManyKeys

KEYS_MAX = 250_000
"""Keys that one write may visit, at 1 to 4 µs each. In total that stays below the second after which the
others consider a member dead."""
BYTES_MAX = 128 << 20
"""Bytes of all pairs that one write may read."""
PUT_KEYS = 4
"""A put counts as much as visiting this number of keys."""
_FEW = 8
"""Compares and puts that are not worth an estimate."""

Write = Transaction | rpc_pb2.DeleteRangeRequest | Put
Part = tuple[int, bytes, bytes, int, bool]
"""Fixed cost in keys; key, range_end and revision of the range; and whether its pairs are read, not only
found."""

_BY_VALUE = (rpc_pb2.Compare.VALUE, rpc_pb2.Compare.LEASE)
"""Targets of a compare that has to read pairs."""


def is_trivial(write: Write) -> bool:
    """Whether a write is a transaction of a few compares and puts that read no pairs, whatever is stored."""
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
    """Estimate the work of `write`. Takes about as long as work of that size.

    Args:
        view: returns the store's current index.
        revision, compacted: the store's.

    Raises:
        TooManyKeys: it is more than `at_most`.
    """
    keys_max, bytes_max = int(at_most * KEYS_MAX), int(at_most * BYTES_MAX)
    keys, size = keys_max, bytes_max
    for own, key, range_end, at, is_read in _parts_of(write):
        keys -= own + view().walked(key, range_end, keys) if range_end else own
        if keys <= 0:
            raise TooManyKeys
        if is_read:
            # A revision that does not exist yet may exist when the write is applied; the current one is the
            # best guess.
            size -= _size(view(), key, range_end, at if compacted < at < revision else 0, size)
            if size <= 0:
                raise TooManyKeys
    return at_most * max(1 - keys / keys_max, 1 - size / bytes_max)


def _size(index: Index, key: bytes, range_end: bytes, revision: int, at_most: int) -> int:
    """Size of the pairs in a range, in bytes."""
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
        # The previous pair is read if it is returned, or partly kept.
        yield PUT_KEYS, write.key, b"", 0, write.prev_kv or write.ignore_value or write.ignore_lease
    elif kind is rpc_pb2.RangeRequest:
        yield 1, write.key, write.range_end, write.revision, not write.count_only
    else:
        # A deletion visits its whole range, even if an earlier one has left nothing there.
        yield PUT_KEYS, write.key, write.range_end, 0, write.prev_kv
