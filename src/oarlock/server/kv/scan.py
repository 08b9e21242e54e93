"""Finds the keys in a range, and their revisions, with the store's index.

A range is etcd's half-open interval [key, range_end): an empty `range_end` means only the key, a single zero
byte means "no end". All results are in the order of the full keys, although the index contains long keys in a
shortened form (`oarlock.server.kv.records`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import lmdb

from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.history import ChangeRecords, revision_of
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
    """

    __slots__ = ("_index", "_revisions", "left", "txn")

    def __init__(self, txn: lmdb.Transaction[bytes], tables: Tables) -> None:
        self.txn = txn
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

    def history(self, start: int, stop: int, count: int, size: int) -> tuple[ChangeRecords, int]:
        """Return the changes from revision `start` to `stop`, and the last revision that was included.

        Args:
            count: stop after the revision that reaches this number of records.
            size: stop after the revision that reaches this number of bytes.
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
                    records.append(item)
                    size -= len(item[1])
        return records, stop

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
        if not revision:
            return [entry for _, entry in self.live(key, range_end, at_most)]
        newest = self._newest(key, range_end, at_most)
        found = []
        limit = newest_at(revision)
        with self.txn.cursor(self._index) as probe:
            for stored, last in newest:
                # Most keys have not changed since `revision`: their newest entry is the right one.
                entry = last if last >= limit else self._live_at(probe, stored, limit)
                if entry is not None and not is_deletion(entry):
                    found.append(entry)
        return found

    def live(self, key: bytes, range_end: bytes, at_most: int = 0) -> list[tuple[bytes, bytes]]:
        """Return (stored key, index entry) for each key that currently exists in the range."""
        if not range_end:
            entry = self.current(key)
            return [] if entry is None else [(stored_key(key), entry)]
        return [item for item in self._newest(key, range_end, at_most) if item[1][VERSION_AT:] != NO_VERSION]

    def walked(self, key: bytes, range_end: bytes, at_most: int) -> int:
        """The number of keys that `find` visits. Deleted keys count until they are compacted.

        Raises:
            TooManyKeys: the number exceeds `at_most`.
        """
        return len(self._newest(key, range_end, at_most)) if range_end else 1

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

    def _newest(self, start: bytes, range_end: bytes, at_most: int) -> list[tuple[bytes, bytes]]:
        """Yield the stored key and newest index entry of every key in the range, including deleted keys.

        Long keys are shortened in the index, so those with the same prefix may be out of order there. Long
        keys with the same prefix are therefore collected, and sorted once the next prefix begins.
        """
        end = b"" if range_end == NO_END else range_end
        if end and end <= start:
            return []
        if self.left is not None:
            at_most = min(at_most or self.left + 1, self.left + 1)  # plus one, because 0 means no limit
        last_group = end[:LONG_PREFIX]
        found: list[tuple[bytes, bytes]] = []
        group: list[tuple[bytes, bytes]] = []
        with self.txn.cursor(self._index) as cursor:
            if not cursor.set_range(start[:LONG_PREFIX]):
                return found
            walk = cursor.iternext_nodup(keys=True, values=True)
            for item in islice(walk, at_most + 1) if at_most else walk:
                stored = item[0]
                if group and stored[:LONG_PREFIX] != group[0][0][:LONG_PREFIX]:
                    found += self._ordered(group, start, end)
                    group = []
                if len(stored) == MAX_STORED_KEY:
                    if end and stored[:LONG_PREFIX] > last_group:
                        break
                    group.append(item)
                elif end and stored >= end:
                    break
                else:
                    found.append(item)
        if at_most and len(found) + len(group) > at_most:
            raise TooManyKeys
        self.spend(len(found) + len(group))
        return found + self._ordered(group, start, end) if group else found

    def _ordered(
        self, group: list[tuple[bytes, bytes]], start: bytes, end: bytes
    ) -> list[tuple[bytes, bytes]]:
        """Sort long keys with the same prefix by their full keys, and drop those outside the range."""
        full = sorted((self.key(*item), *item) for item in group)
        return [(stored, entry) for key, stored, entry in full if key >= start and (not end or key < end)]
