"""Hashes a store's history up to a revision. Equal histories have equal hashes, in Oarlock and in etcd.

The hash is the CRC-32C of every record's key and value, in the layout of etcd 3.5. Compaction makes old
records invisible, and each member removes them at its own pace. The hash skips all compacted records, so the
members' hashes agree whether or not those records have been removed.

Hashing a large store takes seconds, so it is read in chunks. Between chunks, other threads can read the
store, and its file can grow.
"""

import struct

import lmdb

from oarlock.crc32c import extend
from oarlock.server.kv.records import (
    DELETION_TAG,
    NO_VERSION,
    VERSION_AT,
    Tables,
    key_span,
    newest_at,
    record_key,
    revision_key,
    stored_key,
    unpack_revision,
)

_PIECE_BYTES = 8 << 20
_RECORD_BYTES = 1 << 10
"""Each record counts as this many extra bytes, so that hashing one chunk takes only a few milliseconds."""

_etcd_key = struct.Struct(">QcQ").pack
"""A record's key in etcd's file; a tombstone's key has a "t" suffix."""


class Hasher:
    """Computes the hash of a store's history incrementally.

    Args:
        revision: the last revision to include; at least `compacted`.
        compacted: the store's `compact_revision`. After another compaction, start again with a new `Hasher`.
    """

    def __init__(self, revision: int, compacted: int) -> None:
        self.revision = revision
        self.compacted = compacted
        self.value = extend(0, b"key")
        self._next = revision_key(0, 0)
        self._visible_at = newest_at(revision)

    def step(self, txn: lmdb.Transaction[bytes], tables: Tables) -> bool:
        """Hash the next chunk. Return whether more remain."""
        begins = self._next == revision_key(0, 0)
        if begins and self.compacted > 0 and not self._any_key(txn, tables):
            # If no key is left at that revision, etcd hashes the records that existed when it compacted.
            self._visible_at = newest_at(self.compacted)
        left = _PIECE_BYTES
        value = self.value
        with txn.cursor(tables.revisions) as cursor, txn.cursor(tables.index) as index:
            if cursor.set_range(self._next):
                for key, record in cursor:
                    main, sub = unpack_revision(key)
                    if main > self.revision:
                        break
                    if left < 0:
                        self.value, self._next = value, key
                        return True
                    start, end = key_span(record)
                    deletion = record[end] == DELETION_TAG
                    if main <= self.compacted and (
                        deletion or not self._is_visible(index, key, record[start:end])
                    ):
                        continue
                    if deletion:
                        value = extend(value, _etcd_key(main, b"_", sub) + b"t" + record[:end])
                    else:
                        value = extend(value, _etcd_key(main, b"_", sub) + record)
                    left -= len(record) + _RECORD_BYTES
        self.value = value
        return False

    def _is_visible(self, index: lmdb.Cursor[bytes], revision: bytes, key: bytes) -> bool:
        """Whether this record is its key's latest version at the requested revision."""
        found = index.set_range_dup(stored_key(key), self._visible_at)
        return found and record_key(index.value()) == revision

    def _any_key(self, txn: lmdb.Transaction[bytes], tables: Tables) -> bool:
        """Whether any key exists at the requested revision."""
        with txn.cursor(tables.index) as walk, txn.cursor(tables.index) as probe:
            return any(
                probe.set_range_dup(stored, self._visible_at) and probe.value()[VERSION_AT:] != NO_VERSION
                for stored in walk.iternext_nodup(keys=True, values=False)
            )
