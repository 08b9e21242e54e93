"""Compaction: makes history up to a revision unreadable, and then reclaims its space.

The `compact` command only advances `compact_revision`; reads below it then fail. Each member removes the
compacted records independently, in small steps (`remove`). Progress is stored in the `meta` table under
"removal", so removal resumes after a restart.

Removal scans the changes between the previous and the new `compact_revision`. For each change, the previous
version of the same key is removed. Removal also drops tombstones, except those at exactly `compact_revision`,
where a watch may start. The next compaction removes the remaining tombstones.
"""

import struct
from itertools import islice

import lmdb

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.errors import Compacted, FutureRevision, StoreDamaged
from oarlock.server.kv.records import (
    MAIN_TOP,
    SUB_TOP,
    Tables,
    is_deletion,
    key_span,
    record_key,
    revision_key,
    stored_key,
    unpack_revision,
)
from oarlock.server.kv.results import CompactResult

_REMOVAL = b"removal"
_progress = struct.Struct(">QIQ")
"""The progress of removing compacted records.

The progress record holds the next revision to scan (main, sub), and the `compact_revision` at which the scan
ends. A sub revision of `SUB_TOP` means that the scan is complete.
"""
_NOT_STARTED = _progress.pack(0, SUB_TOP, 0)


def compact(writer: Writer, request: rpc_pb2.CompactionRequest) -> CompactResult:
    """Advance `compact_revision`. Raises `Compacted`, `FutureRevision`."""
    revision = request.revision
    if revision <= writer.compacted:
        raise Compacted(revision, writer.compacted)
    if revision > writer.revision:
        raise FutureRevision(revision, writer.revision)
    writer.compacted = revision
    return CompactResult(writer.revision)


def is_due(txn: lmdb.Transaction[bytes], tables: Tables, compact_revision: int) -> bool:
    """Whether the store may still contain compacted records."""
    _, sub, walked = _progress.unpack(txn.get(_REMOVAL, _NOT_STARTED, tables.meta))
    return bool(compact_revision > walked or sub != SUB_TOP)


def remove(txn: lmdb.Transaction[memoryview], tables: Tables, compact_revision: int, at_most: int) -> bool:
    """Scan up to `at_most` records, and remove the older key versions that those records supersede.

    Return whether more remain.
    """
    main, sub, walked = _progress.unpack(txn.get(_REMOVAL, _NOT_STARTED, tables.meta))
    if walked != compact_revision:
        sub = 0  # rescan this revision: the last scan ended here and kept its tombstones
    records = _records(txn, tables, revision_key(main, sub), revision_key(compact_revision + 1, 0), at_most)
    with txn.cursor(tables.index) as index:
        for revision, key in records:
            _remove_invisible(txn, tables, index, revision, stored_key(key), compact_revision)
    if more := len(records) == at_most:
        main, sub = unpack_revision(records[-1][0])
        txn.put(_REMOVAL, _progress.pack(main, sub + 1, compact_revision), db=tables.meta)
    else:
        txn.put(_REMOVAL, _progress.pack(compact_revision, SUB_TOP, compact_revision), db=tables.meta)
    return more


def _records(
    txn: lmdb.Transaction[memoryview], tables: Tables, start: bytes, end: bytes, at_most: int
) -> list[tuple[bytes, bytes]]:
    """Return the revision and key of the next records, without reading their possibly large values."""
    found = []
    with txn.cursor(tables.revisions) as cursor:
        if cursor.set_range(start):
            for revision, record in islice(cursor.iternext(), at_most):
                if bytes(revision) >= end:
                    break
                key = slice(*key_span(record))
                found.append((bytes(revision), bytes(record[key])))
    return found


def _remove_invisible(
    txn: lmdb.Transaction[memoryview],
    tables: Tables,
    index: lmdb.Cursor[memoryview],
    revision: bytes,
    stored: bytes,
    compact_revision: int,
) -> None:
    """Remove the key's previous version, and the record at `revision` itself if it is a tombstone."""
    main, sub = unpack_revision(revision)
    there = index.set_range_dup(stored, revision_key(MAIN_TOP - main, SUB_TOP - sub))
    entry = bytes(index.value()) if there else b""
    if not entry or record_key(entry) != revision:
        raise StoreDamaged("a record has no index entry")
    if index.next_dup():
        before = bytes(index.value())
        index.delete()
        txn.delete(record_key(before), db=tables.revisions)
    if is_deletion(entry) and main < compact_revision:
        txn.delete(stored, entry, db=tables.index)
        txn.delete(revision, db=tables.revisions)
