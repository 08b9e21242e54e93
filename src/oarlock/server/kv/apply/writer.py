"""Puts and deletes keys in the store, inside one LMDB write transaction.

Each method validates its request before writing, so a rejected command leaves no trace and the LMDB
transaction can continue with the next command.

As in etcd, each change has a main revision and a sub revision. A command that changes anything increments the
main revision, and all its changes share that number. The sub revision numbers the command's changes from 0.
When one command expires several leases, each lease's deletions get their own main revision.
"""

from collections.abc import Callable, Sequence

import lmdb

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv.alarm_table import Alarms
from oarlock.server.kv.auth.permissions import Auth
from oarlock.server.kv.auth.tables import AuthTables
from oarlock.server.kv.auth.tokens import Tokens
from oarlock.server.kv.errors import KeyNotFound, KeyNotProvided, LeaseProvided, ValueProvided
from oarlock.server.kv.history import ChangeRecords
from oarlock.server.kv.lease_table import Leases
from oarlock.server.kv.protobuf import UINT64, field, varint
from oarlock.server.kv.records import (
    CREATED_AT,
    LEASED,
    MAIN_TOP,
    SHORT_KEY,
    SUB_TOP,
    Tables,
    pack_entry,
    revision_key,
    stored_key,
    unpack_history,
)
from oarlock.server.kv.requests import Put
from oarlock.server.kv.results import DeleteResult, HashReport, PutResult
from oarlock.server.kv.scan import Index

_decode = kv_pb2.KeyValue.FromString

_DELETE_BATCH = 1000
"""Tombstones per LMDB call: enough to amortize the call, and few enough to bound memory."""
_DELETION_BYTES = 250
"""Fixed file growth per deleted key, for the tombstone and the rewritten index page.

The file also grows by `_DELETION_KEYS` times the key's length. The file growth was measured with keys of 10
to 400 bytes.
"""
_DELETION_KEYS = 4

# Protobuf field tags of `KeyValue`. Empty and zero fields are omitted.
_KEY, _CREATED, _MODIFIED, _VERSION, _VALUE, _LEASE = b"\x0a", b"\x10", b"\x18", b"\x20", b"\x2a", b"\x30"


def check_put(request: Put) -> None:
    """Validate a put without looking at the store.

    Raises `KeyNotProvided`, `ValueProvided` or `LeaseProvided`.
    """
    if not request.key:
        raise KeyNotProvided
    if request.ignore_value and request.value:
        raise ValueProvided
    if request.ignore_lease and request.lease:
        raise LeaseProvided


class Writer:
    """Applies one batch of commands to the store, in one LMDB transaction.

    Attributes:
        tables: the store's LMDB tables, for commands that change more than keys.
        time: the time of the current command on the cluster clock, in milliseconds.
        revision: the store's main revision before the current command.
        alarms: the active alarms.
        sub: number of changes that the current command has made so far.
        reader: reads keys, including the changes of this batch.
        compacted: the revision of the latest compaction; -1 if there was none.
        hash_reports: the hash reports in this batch, each with its cluster time, for the corruption check.
        disks: the disk reports in this batch, as (member ID, whether its disk is full).
        changes: the changes to deliver to watchers. The changes are only collected if `collects_changes` is
            set.
        auth: the users' permissions, including changes in this batch; None while auth is disabled.
        reserve: called before a large change with its rough size in bytes, so that the file can grow first.
    """

    __slots__ = (
        "_index",
        "_leases",
        "_revisions",
        "alarms",
        "auth",
        "changes",
        "collects_changes",
        "compacted",
        "disks",
        "hash_reports",
        "reader",
        "reserve",
        "revision",
        "sub",
        "tables",
        "time",
        "txn",
    )

    def __init__(
        self,
        txn: lmdb.Transaction[bytes],
        tables: Tables,
        revision: int,
        compacted: int,
        alarms: Alarms,
        auth: Auth | None,
        reserve: Callable[[int], None],
    ) -> None:
        self._revisions, self._index = txn.cursor(tables.revisions), txn.cursor(tables.index)
        self._leases: Leases | None = None
        self.txn = txn
        self.tables = tables
        self.reader = Index(txn, tables)
        self.revision = revision
        self.compacted = compacted
        self.alarms = alarms
        self.auth = auth
        self.reserve = reserve
        self.hash_reports: tuple[tuple[HashReport, int], ...] = ()
        self.disks: tuple[tuple[int, bool], ...] = ()
        self.sub = 0
        self.time = 0
        self.changes: ChangeRecords = []
        self.collects_changes = False

    @property
    def leases(self) -> Leases:
        if self._leases is None:
            self._leases = Leases(self.txn, self.tables)
        return self._leases

    @property
    def accounts(self) -> AuthTables:
        return AuthTables(self.txn, self.tables.auth)

    @property
    def tokens(self) -> Tokens:
        return Tokens(self.txn, self.tables.auth)

    def auth_changed(self) -> None:
        """Reload the permissions after a change to users or roles, so that the next command sees it."""
        self.auth = Auth.of(self.accounts)

    @property
    def current(self) -> int:
        """The revision that the current command sees, including its own changes."""
        return self.revision + 1 if self.sub else self.revision

    def finish(self) -> None:
        """Finish the current command, so that the next one gets a new revision."""
        if self.sub:
            self.revision += 1
            self.sub = 0

    def compare(self, report: HashReport) -> None:
        """Record a member's hash report, to be compared with the local hash after the batch."""
        self.hash_reports = (*self.hash_reports, (report, self.time))

    def put(self, request: Put) -> PutResult:
        """Put a key-value pair. Raises `KvError` before anything is written."""
        key, keep_value, keep_lease = request.key, request.ignore_value, request.ignore_lease
        wants_previous, lease = request.prev_kv, request.lease
        if not key or keep_value or keep_lease:
            check_put(request)
        if lease:
            self.leases.check(lease)
        stored = key if len(key) <= SHORT_KEY else stored_key(key)
        entry = self._index.get(stored)  # positions the cursor, which saves a second lookup for the put
        main, sub = self.revision + 1, self.sub
        created, version = main, 1
        previous = None
        if entry is not None:
            old_created, old_version = unpack_history(entry)
            if old_version:
                created, version = old_created, old_version + 1
                if wants_previous or keep_value or keep_lease or created >= LEASED:
                    previous = self.reader.record(entry)
        if previous is None and (keep_value or keep_lease):
            raise KeyNotFound
        value = request.value
        if previous is not None:
            before = _decode(previous)
            if keep_value:
                value = before.value
            if keep_lease:
                lease = before.lease
            if created >= LEASED:
                created -= LEASED
                if before.lease != lease:
                    self.leases.detach(before.lease, stored)
        parts = [_KEY, varint(len(key)), key, _CREATED, varint(created)]
        parts += (_MODIFIED, varint(main), _VERSION, varint(version))
        if value:
            parts += (_VALUE, varint(len(value)), value)
        if lease:
            parts += (_LEASE, varint(lease & UINT64))
            self.leases.attach(lease, stored)
            created += LEASED
        revision, record = revision_key(main, sub), b"".join(parts)
        self._revisions.put(revision, record, append=True)
        self._index.put(stored, pack_entry(MAIN_TOP - main, SUB_TOP - sub, created, version))
        if self.collects_changes:
            self.changes.append((revision, record))
        self.sub = sub + 1
        return PutResult(main, previous if wants_previous else None)

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> DeleteResult:
        """Delete a range. Raises `KeyNotProvided` before anything is written."""
        if not request.key:
            raise KeyNotProvided
        found = self.reader.live(request.key, request.range_end)
        previous = self.reader.records([entry for _, entry in found]) if request.prev_kv else ()
        self.delete(found)
        return DeleteResult(self.current, len(found), previous)

    def delete(self, found: Sequence[tuple[bytes, bytes]]) -> None:
        """Delete live keys, given as (stored key, index entry).

        The deleted keys may span the whole store, so their values are not read. Tombstones are written in
        batches, which is twice as fast as one by one.
        """
        if len(found) > _DELETE_BATCH:
            keys = sum([len(stored) for stored, _ in found])
            self.reserve(_DELETION_BYTES * len(found) + _DELETION_KEYS * keys)
        for start in range(0, len(found), _DELETE_BATCH):
            self._delete(found[start : start + _DELETE_BATCH])

    def _delete(self, found: Sequence[tuple[bytes, bytes]]) -> None:
        main, first, reader = self.revision + 1, self.sub, self.reader
        for stored, entry in found:
            if entry[CREATED_AT] & 0x80:  # the highest bit of create_revision is `LEASED`
                self.leases.detach(_decode(reader.record(entry)).lease, stored)
        keys = [item[0] if len(item[0]) <= SHORT_KEY else reader.key(*item) for item in found]
        modified = _MODIFIED + varint(main)  # a tombstone has only the key and mod_revision
        tombstones = [
            (revision_key(main, sub), field(_KEY, key) + modified) for sub, key in enumerate(keys, first)
        ]
        last = SUB_TOP - first
        entries = [
            (stored, pack_entry(MAIN_TOP - main, last - position, 0, 0))
            for position, (stored, _) in enumerate(found)
        ]
        self._revisions.putmulti(tombstones, append=True)
        self._index.putmulti(entries)
        if self.collects_changes:
            self.changes += tombstones
        self.sub = first + len(found)
