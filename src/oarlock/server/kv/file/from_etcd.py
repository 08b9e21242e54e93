"""Creates a store from an etcd database: a snapshot, or `member/snap/db` of a stopped member.

etcd keeps its data in buckets of a bbolt file. The buckets resemble the store's tables
(`oarlock.server.kv.records`): the changes of all keys in revision order, leases, users and roles. The old
cluster's membership is not imported.

Changes are streamed, so only the keys attached to leases are held in memory.
"""

import os
import struct
from collections.abc import Callable
from contextlib import closing
from itertools import islice
from pathlib import Path

import lmdb
from google.protobuf.message import DecodeError

from oarlock.errors import StorageError
from oarlock.rpc.etcd_pb import auth_pb2, kv_pb2, rpc_pb2
from oarlock.server.kv import state
from oarlock.server.kv.auth.tables import AuthTables
from oarlock.server.kv.bbolt import Database
from oarlock.server.kv.file import lmdb_env
from oarlock.server.kv.file.snapshot import HEADROOM_BYTES
from oarlock.server.kv.file.sorting import ExternalSorter
from oarlock.server.kv.lease_table import Leases
from oarlock.server.kv.records import (
    LEASED,
    MAIN_TOP,
    SUB_TOP,
    Tables,
    key_span,
    pack_entry,
    revision_key,
    stored_key,
)

_revision = struct.Struct(">QxQ")
_number = struct.Struct(">Q")
_BATCH_SIZE = 100
"""Changes per LMDB call. A single change may be several megabytes."""
_GROWTH = 2
"""Ratio of the store's file size to etcd's, allowing for one index entry per change."""
_HEADROOM_BYTES = 64 << 20
_PIECE_BYTES = 32 << 20
"""Bytes of key changes to import per LMDB transaction."""
_ENTRY_BYTES = 200
"""Memory overhead of one index entry."""

_Pairs = list[tuple[bytes, bytes]]


def consistent_index(database: Database) -> int:
    """Return the database's consistent index: the last WAL entry applied to it."""
    meta = dict(database.items(b"meta"))
    return int(_number.unpack(meta.get(b"consistent_index", _number.pack(0)))[0])


def lease_ids(database: Database) -> set[int]:
    """Return the IDs of all leases in the database."""
    return {rpc_pb2.LeaseCheckpoint.FromString(lease).ID for _, lease in database.items(b"lease")}


def access_control(database: Database) -> bool:
    """Return whether auth is enabled in the database."""
    return dict(database.items(b"auth")).get(b"authEnabled") == b"\1"


def import_database(
    database: Database, size: int, directory: Path, release: Callable[[], None] = lambda: None
) -> None:
    """Create a store in `directory` from the keys, leases, users and roles of an etcd database.

    Args:
        size: the size of etcd's file in bytes.
        release: called periodically to free the memory of the data read so far.

    Raises:
        StorageError: the file is corrupt, or the disk is full.
    """
    map_bytes = _GROWTH * size + _HEADROOM_BYTES
    while True:
        try:
            with closing(_Importer(database, directory)) as work:
                return _import(work, directory, map_bytes, release)
        except lmdb.MapFullError:
            map_bytes *= 2
            (directory / lmdb_env.DATA_FILE).unlink()
        except lmdb.Error as error:
            raise StorageError(f"{directory}: cannot create the key-value store: {error}") from error


def _import(work: _Importer, directory: Path, map_bytes: int, release: Callable[[], None]) -> None:
    """Write the store in chunks, closing the store after each chunk to release its mapped memory."""
    complete, used = False, 0
    while not complete:
        with lmdb_env.open_at(directory, map_bytes) as env:
            tables = Tables.of(env)
            with env.begin(write=True) as txn:
                complete = work.write(txn, tables)
            used = (int(env.info()["last_pgno"]) + 1) * int(env.stat()["psize"])
        release()
    # LMDB never shrinks its file, so return the unused space to the file system.
    os.truncate(directory / lmdb_env.DATA_FILE, used + min(used // 2, HEADROOM_BYTES))


class _Importer:
    """Imports one etcd database, over several LMDB transactions."""

    _txn: lmdb.Transaction[bytes]
    _tables: Tables

    def __init__(self, source: Database, directory: Path) -> None:
        self._source = source
        self._changes = source.items(b"key")
        self._index = ExternalSorter(directory)
        self._entries = self._index.entries()
        self._leases = lease_ids(source)
        self._leased: dict[bytes, int] = {}
        """Maps each leased key to its current lease ID."""
        self._revision = state.FIRST_REVISION

    def close(self) -> None:
        self._index.close()

    def write(self, txn: lmdb.Transaction[bytes], tables: Tables) -> bool:
        """Write the next chunk. Return whether the import is complete."""
        self._txn, self._tables = txn, tables
        entries: _Pairs = []
        left = _PIECE_BYTES
        while left > 0 and (changes := list(islice(self._changes, _BATCH_SIZE))):
            entries += self._copy(changes)
            left -= sum(len(record) + _ENTRY_BYTES for _, record in changes)
        if entries:
            self._index.add(entries)
        with txn.cursor(tables.index) as cursor:
            while left > 0 and (entries := list(islice(self._entries, _BATCH_SIZE))):
                cursor.putmulti(entries)  # with `append`, lmdb before version 3 skips duplicates
                left -= len(entries) * _ENTRY_BYTES
        if left > 0:
            self._finish()
        return left > 0

    def _finish(self) -> None:
        """Write the leases, users, roles and metadata."""
        leases = Leases(self._txn, self._tables)
        for _, lease in self._source.items(b"lease"):
            # The fields of leasepb.Lease are ID, TTL and remaining TTL. This message has the same first two.
            found = rpc_pb2.LeaseCheckpoint.FromString(lease)
            leases.grant(found.ID, found.remaining_TTL, 0)
        for key, lease_id in self._leased.items():
            leases.attach(lease_id, key)
        self._copy_accounts()
        meta = dict(self._source.items(b"meta"))
        compactions = [meta[name] for name in (b"scheduledCompactRev", b"finishedCompactRev") if name in meta]
        compacted = max((_revision.unpack_from(value)[0] for value in compactions), default=-1)
        index = consistent_index(self._source)
        reached = state.State(max(index, 1), max(self._revision, compacted), compacted)
        state.save(self._txn, self._tables.meta, reached)

    def _copy(self, batch: _Pairs) -> _Pairs:
        """Copy changes. Return the index entries for these changes."""
        records: _Pairs = []
        entries: _Pairs = []
        for key, record in batch:
            main, sub = _revision.unpack_from(key)
            self._revision = main
            if not record:
                continue  # the marker written by `etcdutl snapshot restore --bump-revision`
            pair = kv_pb2.KeyValue.FromString(record)
            start, end = key_span(record)
            if not pair.key or record[start:end] != pair.key:
                raise DecodeError("a change does not begin with its key")
            stored = stored_key(pair.key)
            created, version, lease = pair.create_revision, pair.version, pair.lease
            if len(key) > _revision.size:  # a "t" suffix marks a tombstone
                record = record[:end] + kv_pb2.KeyValue(mod_revision=main).SerializeToString()
                created = version = lease = 0
            elif pair.mod_revision != main:
                raise DecodeError("a change's mod_revision does not match its key")
            if lease in self._leases:
                self._leased[stored] = lease
                created += LEASED
            else:
                self._leased.pop(stored, None)
            records.append((revision_key(main, sub), record))
            entries.append((stored, pack_entry(MAIN_TOP - main, SUB_TOP - sub, created, version)))
        with self._txn.cursor(self._tables.revisions) as cursor:
            cursor.putmulti(records, append=True)
        return entries

    def _copy_accounts(self) -> None:
        accounts = AuthTables(self._txn, self._tables.auth)
        for _, user in self._source.items(b"authUsers"):
            accounts.put(auth_pb2.User.FromString(user))
        for _, role in self._source.items(b"authRoles"):
            accounts.put(auth_pb2.Role.FromString(role))
        auth = dict(self._source.items(b"auth"))
        if b"authRevision" in auth:
            accounts.set_state(access_control(self._source), _number.unpack(auth[b"authRevision"])[0])
