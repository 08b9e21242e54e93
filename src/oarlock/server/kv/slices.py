"""Hashes a store in small key ranges ("slices") for the consistency check.

Members with equal data have equal hashes.

A slice is a range of consecutive records in one LMDB table. The tables `revisions` and `index` are hashed as
of one revision of the store. Later changes are ignored, so members can hash a slice at different times.
However, each member removes compacted records at its own pace. A member therefore removes all compacted
records before it computes a hash. The member must also have the `compact_revision` that the request names.

The lease and auth tables have no history. Members can only compare the lease and auth tables while they are
at the same applied index, which happens whenever writes pause. The `attached` table (lease to keys) is not
hashed, because the `revisions` table also records each key's lease.
"""

import enum
import struct
from collections.abc import Iterator

import lmdb
import msgspec

from oarlock.crc32c import extend
from oarlock.server.kv.records import Tables, newest_at, revision_key

_SLICE_BYTES = 256 << 10
"""The consistency check hashes about this many bytes of records at a time."""
_RECORD_BYTES = 256
"""Each record counts as this many extra bytes, so that one hashing step takes about half a millisecond."""
_ENTRIES_PER_KEY = 8
"""When the `index` table is hashed, only this many recent versions of each key are included.

The hash of the `revisions` table includes all versions.
"""
LACKS_REVISIONS = b"lacks revisions"
"""The hash that a member reports if its store's revision is too low for its applied index."""

_pack = struct.Struct(">I").pack


class Table(enum.IntEnum):
    """The store's tables that the consistency check compares, in the order in which it checks them."""

    REVISIONS = 0
    INDEX = 1
    LEASES = 2
    DUE = 3
    AUTH = 4

    @property
    def has_history(self) -> bool:
        return self <= Table.INDEX


class Slice(msgspec.Struct, frozen=True, array_like=True):
    """A part of one table of the store, at one revision: the unit that the consistency check hashes."""

    table: Table = Table.REVISIONS
    start: bytes = b""
    """The slice starts at the first record whose key is at least `start`."""
    applied: int = 0
    """The applied index that a member must have reached to hash this slice."""
    revision: int = 0
    compacted: int = 0

    def __str__(self) -> str:
        start = self.start.hex() or "the beginning"
        return f"{self.table.name.lower()} from {start} on, at revision {self.revision}"

    @property
    def now(self) -> Slice:
        """Return the same range of records, as of the current revision."""
        return Slice(self.table, self.start)

    def following(self, start: bytes) -> Slice | None:
        """Return the next slice, which begins at key `start`.

        An empty `start` means the beginning of the next table.
        """
        if start:
            return Slice(self.table, start)
        return None if self.table is Table.AUTH else Slice(Table(self.table + 1))


def hash_slice(txn: lmdb.Transaction[bytes], tables: Tables, part: Slice) -> tuple[bytes, bytes]:
    """Return the hash of a slice and the first key of the next slice, or b"" at the end of the table."""
    value, left = 0, _SLICE_BYTES
    for key, record in _records(txn, tables, part):
        if left < 0:
            return _pack(value), key
        value = extend(extend(value, key), record)
        left -= len(record) + _RECORD_BYTES
    return _pack(value), b""


def _records(txn: lmdb.Transaction[bytes], tables: Tables, part: Slice) -> Iterator[tuple[bytes, bytes]]:
    """Yield the table's records, starting at the first key to be hashed. The caller decides where to stop."""
    if part.table is Table.INDEX:
        yield from _by_key(txn, tables, part)
        return
    end = revision_key(part.revision + 1, 0) if part.table is Table.REVISIONS else None
    with txn.cursor(getattr(tables, part.table.name.lower())) as cursor:
        if cursor.set_range(part.start) if part.start else cursor.first():
            for item in cursor:
                if end is not None and item[0] >= end:
                    return
                yield item


def _by_key(txn: lmdb.Transaction[bytes], tables: Tables, part: Slice) -> Iterator[tuple[bytes, bytes]]:
    """Yield each key with its most recent index entries, as of the revision to be hashed."""
    limit = newest_at(part.revision)
    with txn.cursor(tables.index) as cursor:
        more = cursor.set_range(part.start) if part.start else cursor.first()
        while more:
            key, entry = cursor.item()
            if entry >= limit or cursor.set_range_dup(key, limit):
                entries = [cursor.value()]
                while len(entries) < _ENTRIES_PER_KEY and cursor.next_dup():
                    entries.append(cursor.value())
                yield key, b"".join(entries)
            if not cursor.key():  # the last seek failed
                cursor.set_key(key)
            more = cursor.next_nodup()
