"""`KeyRangeSet`: the union of the key ranges that a user's roles grant access to.

As in etcd, adjacent and overlapping ranges are merged: a user who may read [a, c) through one role and [c, e)
through another may request [b, d).
"""

from bisect import bisect_right
from collections.abc import Iterable

from oarlock.server.kv.scan import NO_END

UNBOUNDED = b""
"""The end of an open-ended range."""


def is_valid_range(key: bytes, range_end: bytes) -> bool:
    """Whether a permission's range is valid: the key is not empty, and the end comes after the key."""
    return bool(key) and (not range_end or range_end == NO_END or key < range_end)


class KeyRangeSet:
    """A set of keys, stored as sorted, disjoint, non-adjacent ranges.

    Args:
        permissions: pairs (key, range_end), as in etcd's requests.
    """

    __slots__ = ("_begins", "_ends")

    def __init__(self, permissions: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._begins: list[bytes] = []
        self._ends: list[bytes] = []
        for begin, range_end in sorted(permissions):
            end = UNBOUNDED if range_end == NO_END else range_end or begin + b"\0"
            last = self._ends[-1] if self._ends else None
            if last is None or (last != UNBOUNDED and last < begin):
                self._begins.append(begin)
                self._ends.append(end)
            elif last != UNBOUNDED and (end == UNBOUNDED or end > last):
                self._ends[-1] = end

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Whether the set contains every key of a request.

        If the request's range is empty (its end does not come after its key), only the key is checked. In
        etcd, the result for an empty range depends on the user's other permissions.
        """
        end = self.end_from(key)
        return end is not None and (end == UNBOUNDED or (range_end != NO_END and range_end <= end))

    def end_from(self, key: bytes) -> bytes | None:
        """Return the end of the range that contains `key`, or None if `key` is not in the set."""
        at = bisect_right(self._begins, key) - 1
        if at < 0:
            return None
        end = self._ends[at]
        return end if end == UNBOUNDED or key < end else None
