"""Exports a store as an etcd database.

etcd's tools can read the result, and an etcd cluster can be restored from it. `from_etcd` does the reverse
conversion. The source is a snapshot, so it does not change during the export.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import lmdb

from oarlock.errors import StorageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import state
from oarlock.server.kv.auth.tables import AuthTables
from oarlock.server.kv.bbolt import write_database
from oarlock.server.kv.file import lmdb_env
from oarlock.server.kv.lease_table import Lease, Leases
from oarlock.server.kv.records import DELETION_TAG, Tables, key_span, revision_key, unpack_revision

_revision = struct.Struct(">QcQ").pack
_number = struct.Struct(">Q").pack
_lease_id = struct.Struct(">q").pack

_CLUSTER_VERSION = b"3.5.0"
"""The cluster version in an exported database. Older etcd releases reject the file."""
_PIECE_BYTES = 32 << 20
"""Bytes of key changes to read before the store is reopened to release mapped memory."""
_Pair = tuple[bytes, bytes]


def export_store(directory: Path, file: BinaryIO, abandoned: Callable[[], bool] = lambda: False) -> None:
    """Write the store in a directory to an empty file, in etcd's format.

    Args:
        abandoned: returns whether to cancel the export.

    Raises:
        StorageError: the export was cancelled.
    """
    write_database(file, _buckets(directory, abandoned))


@contextmanager
def _opened(directory: Path) -> Iterator[tuple[lmdb.Transaction[bytes], Tables]]:
    """Open the store for reading. Closing it releases the mapped memory."""
    with lmdb_env.open_at(directory) as env:
        tables = Tables.of(env)
        with env.begin() as txn:
            yield txn, tables


def _buckets(directory: Path, abandoned: Callable[[], bool]) -> Iterator[tuple[bytes, Iterable[_Pair]]]:
    """Yield etcd's buckets, sorted by name."""
    with _opened(directory) as (txn, tables):
        accounts, reached = AuthTables(txn, tables.auth), state.load(txn, tables.meta)
        enabled, revision = accounts.state()
        roles = [(role.name, role.SerializeToString()) for role in accounts.roles()]
        users = [(user.name, user.SerializeToString()) for user in accounts.users()]
        with txn.cursor(tables.revisions) as cursor:
            last = unpack_revision(cursor.key())[0] if cursor.last() else 0
        leases = sorted((_lease_id(lease.id), _lease_record(lease)) for lease in Leases(txn, tables).all())
    meta = [(b"consistent_index", _number(reached.applied_index))]
    if reached.compacted >= 0:
        compacted = _revision(reached.compacted, b"_", 0)
        if last < reached.revision:
            # The last changes were compacted. Without this marker, etcd 3.5.1 would reuse their revisions.
            meta.append((b"finishedCompactRev", compacted))
        # etcd finishes a scheduled compaction at startup, so compacted records may remain.
        meta.append((b"scheduledCompactRev", compacted))
    meta.append((b"term", _number(1)))
    yield b"alarm", ()
    yield b"auth", [(b"authEnabled", b"\1" if enabled else b"\0"), (b"authRevision", _number(revision))]
    yield b"authRoles", roles
    yield b"authUsers", users
    yield b"cluster", [(b"clusterVersion", _CLUSTER_VERSION)]
    yield b"key", _changes(directory, abandoned)
    yield b"lease", leases
    yield b"members", ()
    yield b"members_removed", ()
    yield b"meta", meta


def _changes(directory: Path, abandoned: Callable[[], bool]) -> Iterator[_Pair]:
    """Yield every change in revision order."""
    begin = revision_key(0, 0)
    while begin:
        with _opened(directory) as (txn, tables), txn.cursor(tables.revisions) as cursor:
            left, at, begin = _PIECE_BYTES, begin, b""
            for key, record in cursor if cursor.set_range(at) else ():
                if left < 0:
                    begin = key
                    break
                if abandoned():
                    raise StorageError("the backup was abandoned")
                left -= len(record)
                yield _change(key, record)


def _change(key: bytes, record: bytes) -> _Pair:
    """Return a change in etcd's format."""
    main, sub = unpack_revision(key)
    _, end = key_span(record)
    if record[end] == DELETION_TAG:
        return _revision(main, b"_", sub) + b"t", record[:end]
    return _revision(main, b"_", sub), record


def _lease_record(lease: Lease) -> bytes:
    """Encode a lease as leasepb.Lease.

    `leasepb.Lease` has the same first two fields as the message used here: see `from_etcd`.
    """
    return rpc_pb2.LeaseCheckpoint(ID=lease.id, remaining_TTL=lease.ttl).SerializeToString()
