"""Finds the keys in a range, and their revisions, with the store's index.

A range is etcd's half-open interval [key, range_end): an empty `range_end` means only the key, a single zero
byte means "no end". All results are in the order of the full keys, although the index contains long keys in a
shortened form (`oarlock.server.kv.records`).
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice

import lmdb

from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.history import ChangeRecords, revision_of
from oarlock.server.kv.list_counts import ListCounts
from oarlock.server.kv.records import (
    LONG_PREFIX,
    MAX_STORED_KEY,
    NO_VERSION,
    SHORT_KEY,
    VERSION_AT,
    Tables,
    is_deletion,
    key_span,
    newest_at,
    record_key,
    revision_key,
    stored_key,
    unpack_revision,
)

NO_END = b"\0"
COUNT_SPEEDUP = 3
"""Counting keys is about this many times faster than listing them."""
_UNLIMITED = 1 << 62
_LACKS_RECORD = "an index entry has no record"
_PIECE_MAX = 64
"""Maximum number of records that are read between two checks of the total size.

Batches start small, because even the first few records may be large.
"""


class TooManyKeys(Exception):
    """The range has more keys or bytes than the caller allows."""


class Index:
    """Finds keys in the store's index and reads their records, inside one LMDB transaction.

    Attributes:
        left: how many more keys may be visited. Visiting more raises `TooManyKeys`. None means no limit.
        counts: the key counts of recent paginated lists. None in a write transaction, whose current revision
            is incomplete and may be rolled back.
    """

    __slots__ = ("_index", "_revisions", "counts", "left", "txn")

    def __init__(
        self, txn: lmdb.Transaction[bytes], tables: Tables, counts: ListCounts | None = None
    ) -> None:
        self.txn = txn
        self.counts = counts
        self._index = tables.index
        self._revisions = tables.revisions
        self.left: int | None = None

    def spend(self, keys: int) -> None:
        """Count visited keys. Raises `TooManyKeys`."""
        if self.left is not None:
            self.left -= keys
            if self.left < 0:
                raise TooManyKeys

    def record(self, entry: bytes) -> bytes:
        """The encoded `KeyValue` that `entry` points to."""
        found = self.txn.get(record_key(entry), None, self._revisions)
        if found is None:
            raise StoreDamaged(_LACKS_RECORD)
        return found

    def records(self, entries: Sequence[bytes], bytes_max: int = 0) -> list[bytes]:
        """The encoded key-value pairs that `entries` point to, in the same order.

        Raises:
            TooManyKeys: the records exceed `bytes_max` bytes (unless that is 0). Reading stops soon after the
                limit is exceeded.
        """
        if bytes_max and len(entries) > 1:
            records: list[bytes] = []
            left, start, size = bytes_max, 0, 1
            while start < len(entries):
                piece = self.records(entries[start : start + size])
                left -= sum(map(len, piece))
                if left < 0:
                    raise TooManyKeys
                records += piece
                start, size = start + size, min(2 * size, _PIECE_MAX)
            return records
        get, revisions = self.txn.get, self._revisions
        found = [get(record_key(entry), None, revisions) for entry in entries]
        if None in found:
            raise StoreDamaged(_LACKS_RECORD)
        return found  # type: ignore[return-value]

    def history(
        self, start: int, stop: int, count: int, size: int, large: int = 0
    ) -> tuple[ChangeRecords, int]:
        """Return the changes from revision `start` to `stop`, and the last revision that was included.

        Args:
            count: stop after the revision that reaches this number of records.
            size: stop after the revision that reaches this number of bytes.
            large: unless it is 0, stop before a revision that has more records than this.
        """
        records: ChangeRecords = []
        end = revision_key(stop + 1, 0)
        with self.txn.cursor(self._revisions) as cursor:
            if cursor.set_range(revision_key(start, 0)):
                for item in cursor:
                    revision = item[0]
                    if revision >= end:
                        break
                    if (len(records) >= count or size <= 0) and revision[:8] != records[-1][0][:8]:
                        return records, revision_of(records[-1][0])[0]
                    if 0 < large <= len(records) and revision[:8] == records[-large][0][:8]:
                        return records[:-large], revision_of(revision)[0] - 1
                    records.append(item)
                    size -= len(item[1])
        return records, stop

    def changes_in(self, revision: int, sub: int, count: int) -> ChangeRecords:
        """Return at most `count` changes of one revision, beginning at a sub revision."""
        end = revision_key(revision + 1, 0)
        with self.txn.cursor(self._revisions) as cursor:
            found = islice(cursor, count) if cursor.set_range(revision_key(revision, sub)) else ()
            return [item for item in found if item[0] < end]

    def history_of(
        self, keys: Iterable[bytes], start: int, stop: int, count: int, size: int
    ) -> tuple[ChangeRecords, int]:
        """Return the changes to `keys` from revision `start` to `stop`: see `history`.

        The changes are looked up in the key index, so their age does not affect the cost.
        """
        found: list[bytes] = []
        with self.txn.cursor(self._index) as cursor:
            for key in keys:
                changes = list(islice(self._since(cursor, stored_key(key), start), count))
                if len(changes) == count:
                    stop = min(stop, unpack_revision(changes[-1])[0])
                found += changes
        records: ChangeRecords = []
        for revision in sorted(found):
            main = unpack_revision(revision)[0]
            if main > stop:
                break
            if (len(records) >= count or size <= 0) and revision[:8] != records[-1][0][:8]:
                return records, revision_of(records[-1][0])[0]
            record = self.txn.get(revision, b"", self._revisions)
            records.append((revision, record))
            size -= len(record)
        return records, stop

    @staticmethod
    def _since(cursor: lmdb.Cursor[bytes], stored: bytes, start: int) -> Iterator[bytes]:
        """Yield the record keys of a key's changes since `start`, by reading the index backwards."""
        if cursor.set_range_dup(stored, newest_at(start - 1)):
            more = cursor.prev_dup()
        else:
            more = cursor.set_key(stored) and cursor.last_dup()
        while more:
            yield record_key(cursor.value())
            more = cursor.prev_dup()

    def current(self, key: bytes) -> bytes | None:
        """Return the index entry of `key`, or None if the key does not currently exist."""
        entry = self.txn.get(stored_key(key), None, self._index)
        return None if entry is None or is_deletion(entry) else entry

    def at(self, key: bytes, revision: int) -> bytes | None:
        """Return the index entry of `key` at `revision`, or None if the key did not exist then."""
        with self.txn.cursor(self._index) as cursor:
            return self._live_at(cursor, stored_key(key), newest_at(revision))

    def find(self, key: bytes, range_end: bytes, revision: int = 0, at_most: int = 0) -> list[bytes]:
        """Return the index entries of the keys in the range, in key order, at `revision` (0: current).

        Raises:
            TooManyKeys: more than `at_most` keys had to be visited (unless it is 0).
        """
        if not range_end:
            entry = self.at(key, revision) if revision else self.current(key)
            return [] if entry is None else [entry]
        return [entry for _, entry in self.live(key, range_end, revision, at_most)]

    def live(
        self, key: bytes, range_end: bytes, revision: int = 0, at_most: int = 0, limit: int = 0
    ) -> list[tuple[bytes, bytes]]:
        """Return (stored key, index entry) for the first `limit` keys in the range; 0 means all keys."""
        if not range_end:
            return [(stored_key(key), entry) for entry in self.find(key, b"", revision)]
        found = []
        visible = newest_at(revision) if revision else b""
        with self.txn.cursor(self._index) as probe, closing(self._newest(key, range_end, at_most)) as walk:
            for item in walk:
                stored, newest = item
                if newest < visible:  # rare: the key has changed since `revision`
                    if (entry := self._live_at(probe, stored, visible)) is None:
                        continue
                    item = stored, entry
                elif newest[VERSION_AT:] == NO_VERSION:
                    continue
                found.append(item)
                if len(found) == limit:
                    break
        return found

    def count(self, key: bytes, range_end: bytes, revision: int = 0, at_most: int = 0) -> int:
        """Count the keys in the range at `revision` (0: current), without collecting them.

        Raises:
            TooManyKeys: counting would take longer than listing `at_most` keys. 0 disables the limit.
        """
        if not range_end or max(len(key), len(range_end)) > LONG_PREFIX:
            return len(self.find(key, range_end, revision, at_most))
        if range_end != NO_END and range_end <= key:
            return 0
        visible = newest_at(revision) if revision else b""
        allowed = self._allowed(at_most * COUNT_SPEEDUP)
        visited = absent = probes = 0
        with self.txn.cursor(self._index) as cursor, self.txn.cursor(self._index) as probe:
            # Index entries are unique, so the first one after the range marks its end, and no key is copied.
            end = cursor.value() if range_end != NO_END and cursor.set_range(range_end) else b""
            if not cursor.set_range(key):
                return 0
            for entry in cursor.iternext_nodup(keys=False, values=True):
                if entry == end:
                    break
                visited += 1
                if entry < visible:
                    probes += COUNT_SPEEDUP
                    absent += self._live_at(probe, cursor.key(), visible) is None
                elif not entry[-1] and is_deletion(entry):  # the version's last byte rules out most keys
                    absent += 1
                if visited + probes > allowed:
                    raise TooManyKeys
        self.spend(visited)
        return visited - absent

    def walked(self, key: bytes, range_end: bytes, at_most: int) -> int:
        """The number of keys that `find` visits. Deleted keys count until they are compacted.

        Raises:
            TooManyKeys: the number exceeds `at_most`.
        """
        return sum(1 for _ in self._newest(key, range_end, at_most)) if range_end else 1

    def key(self, stored: bytes, entry: bytes) -> bytes:
        """The full key for a stored key and its index entry."""
        if len(stored) <= SHORT_KEY:
            return stored
        record = self.record(entry)
        return record[slice(*key_span(record))]

    @staticmethod
    def _live_at(cursor: lmdb.Cursor[bytes], stored: bytes, limit: bytes) -> bytes | None:
        if not cursor.set_range_dup(stored, limit):
            return None
        entry = cursor.value()
        return None if is_deletion(entry) else entry

    def _allowed(self, at_most: int) -> int:
        """The number of keys that one scan may visit, given the caller's limit (0: none) and `left`."""
        return min(at_most or _UNLIMITED, _UNLIMITED if self.left is None else self.left)

    def _newest(self, start: bytes, range_end: bytes, at_most: int) -> Generator[tuple[bytes, bytes]]:
        """Yield the stored key and newest index entry of every key in the range, including deleted keys.

        The index stores long keys in shortened form, so long keys with the same prefix may be out of order.
        Long keys with the same prefix are therefore collected, and sorted once the next prefix begins.
        """
        end = b"" if range_end == NO_END else range_end
        if end and end <= start:
            return
        allowed, visited = self._allowed(at_most), 0
        last_group = end[:LONG_PREFIX]
        group: list[tuple[bytes, bytes]] = []
        with self.txn.cursor(self._index) as cursor:
            if not cursor.set_range(start[:LONG_PREFIX]):
                return
            try:
                for item in cursor.iternext_nodup(keys=True, values=True):
                    stored = item[0]
                    if group and stored[:LONG_PREFIX] != group[0][0][:LONG_PREFIX]:
                        yield from self._ordered(group, start, end)
                        group = []
                    is_long = len(stored) == MAX_STORED_KEY
                    if end and (stored[:LONG_PREFIX] > last_group if is_long else stored >= end):
                        break
                    if visited >= allowed:
                        raise TooManyKeys
                    visited += 1
                    if is_long:
                        group.append(item)
                    else:
                        yield item
            finally:  # the caller may stop early
                self.spend(visited)
        if group:
            yield from self._ordered(group, start, end)

    def _ordered(
        self, group: list[tuple[bytes, bytes]], start: bytes, end: bytes
    ) -> list[tuple[bytes, bytes]]:
        """Sort long keys with the same prefix by their full keys, and drop those outside the range."""
        full = sorted((self.key(*item), *item) for item in group)
        return [(stored, entry) for key, stored, entry in full if key >= start and (not end or key < end)]
