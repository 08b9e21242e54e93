"""Caches the key counts of paginated lists, so that a list scans its range for counting only once.

Each page of a list reports how many keys remain in the range. A later page has the same revision and range
end as an earlier one, so its count is the earlier count minus the keys between the two start keys. The two
pages need not be adjacent: clients spread their requests over the members, and may resume in the middle of a
page.

The keys at a committed revision never change, so a cached count stays valid. The caller rejects compacted
revisions before it consults the cache.
"""

PAGES_MAX = 256
"""Maximum number of cached key counts. Every page adds one, and a list that finds none counts again."""
KEY_BYTES_MAX = 4 << 10
"""A count is not cached if the two bounds of its range together exceed this size."""


class ListCounts:
    """The key counts of the most recent pages that were read from one store file. Thread-safe."""

    def __init__(self) -> None:
        # Replaced, never modified: a race between threads can only lose a count.
        self._pages: tuple[tuple[int, bytes, bytes, int], ...] = ()

    def add(self, key: bytes, range_end: bytes, revision: int, count: int) -> None:
        """Record that the range has `count` keys at `revision`."""
        if len(key) + len(range_end) <= KEY_BYTES_MAX:
            self._pages = ((revision, range_end, key, count), *self._pages[: PAGES_MAX - 1])

    def before(self, key: bytes, range_end: bytes, revision: int) -> tuple[bytes, int] | None:
        """Return the start key and count of the closest earlier page of the same list, if one is cached."""
        earlier = [
            (start, count)
            for at, end, start, count in self._pages
            if at == revision and end == range_end and start < key
        ]
        return max(earlier, default=None)
