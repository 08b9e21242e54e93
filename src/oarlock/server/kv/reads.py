"""Reads the store: keys, history, leases, users and hashes.

Short reads run on the event loop's thread, and see the state after the latest batch. The methods named
`…_in_thread` are for reads that take longer than a few milliseconds, and run in another thread.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Concatenate

import lmdb
from msgspec.structs import replace

from oarlock.errors import invariant
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import ranges, state
from oarlock.server.kv.apply import compaction, write_cost
from oarlock.server.kv.apply import txn as txns
from oarlock.server.kv.auth.permissions import AccessChecker, Auth, Caller
from oarlock.server.kv.auth.tables import AuthTables
from oarlock.server.kv.auth.tokens import Tokens
from oarlock.server.kv.corruption import DAMAGE
from oarlock.server.kv.errors import Compacted, FutureRevision, StoreDamaged
from oarlock.server.kv.file.mapped_file import MappedFile
from oarlock.server.kv.hashing import Hasher
from oarlock.server.kv.history import ChangeRecords
from oarlock.server.kv.lease_table import Leases
from oarlock.server.kv.read_budget import ReadBudget
from oarlock.server.kv.records import ENTRY_SIZE
from oarlock.server.kv.requests import Transaction
from oarlock.server.kv.results import HistoryHash, LazyKeyValues, RangeResult, TxnResult
from oarlock.server.kv.scan import Index
from oarlock.server.kv.slices import LACKS_REVISIONS, Slice, hash_slice

RESPONSE_BYTES_MAX = 256 << 20
"""Limit on the key-value bytes that one read holds in memory; encoding and sending takes four times as much.
This limit also applies to the combined results of one batch, which may hold thousands of commands during log
replay."""
PIECE_BYTES = 256 << 10
"""Approximate size of each chunk that `load_lazily` yields, in bytes."""
PIECE_PAIRS = 1_000
"""Maximum key-value pairs that `load_lazily` yields at a time, which takes about a millisecond."""


def _reports_damage[**P, Result](
    read: Callable[Concatenate[StoreReader, P], Result],
) -> Callable[..., Result]:
    """Decorate a read method to call `report_damage` when it detects corruption."""

    @wraps(read)
    def reading(self: StoreReader, *args: P.args, **kwargs: P.kwargs) -> Result:
        try:
            return read(self, *args, **kwargs)
        except DAMAGE as error:
            self.report_damage(error)
            raise

    return reading


class StoreReader(MappedFile):
    """The read side of a store. The base class of `Store`, which adds writes."""

    revision: int
    """The store's current revision, which starts at `state.FIRST_REVISION`."""
    compact_revision: int
    """Reads at earlier revisions fail with `Compacted`. The value is -1 until the first compaction."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.on_damage: list[Callable[[Exception], None]] = []
        """Called, in any thread, with an error that indicates corruption."""
        self.removal_error = ""
        """The corruption error that blocks the removal of compacted history, if any."""
        self._kept: list[int] = []
        """The `compact_revision` at the start of each running read that still needs its history."""

    def report_damage(self, error: Exception) -> None:
        for callback in self.on_damage:
            callback(error)

    @_reports_damage
    def range(self, request: rpc_pb2.RangeRequest, at_most: int = 0, bytes_max: int = 0) -> RangeResult:
        """Serve a range request from the current state, or at `request.revision`.

        Raises:
            KvError: KeyNotProvided, InvalidSortOption, FutureRevision, Compacted.
            TooManyKeys: the request visits more than `at_most` keys or `bytes_max` bytes (unless 0). Use
                `range_in_thread`.
        """
        self._check_revision(request.revision)
        return ranges.read(self._current_view(), request, self.revision, at_most, bytes_max)

    def get(self, key: bytes) -> bytes | None:
        """The encoded `KeyValue` of `key`, or None: a fast path of `range` for a single key."""
        try:
            view = self._current_view()
            entry = view.current(key)
            return None if entry is None else view.record(entry)
        except DAMAGE as error:
            self.report_damage(error)
            raise

    def count_txn_get(self) -> None:
        """Metrics hook: called when `get` has served a transaction."""

    @_reports_damage
    def history(
        self, start: int, stop: int, count: int, size: int, large: int = 0
    ) -> tuple[ChangeRecords, int]:
        """Return the changes from revision `start` to `stop`. `start` must be at least `compact_revision`.

        See `Index.history`.
        """
        return self._current_view().history(start, stop, count, size, large)

    @_reports_damage
    def changes_in(self, revision: int, sub: int, count: int) -> ChangeRecords:
        """Return at most `count` changes of one revision, beginning at a sub revision."""
        return self._current_view().changes_in(revision, sub, count)

    @_reports_damage
    def history_of(
        self, keys: Iterable[bytes], start: int, stop: int, count: int, size: int
    ) -> tuple[ChangeRecords, int]:
        """Return the changes to `keys` from revision `start` to `stop`: see `history`."""
        return self._current_view().history_of(keys, start, stop, count, size)

    @_reports_damage
    def before(self, key: bytes, revision: int) -> bytes | None:
        """Return the encoded `KeyValue` that `revision` replaced or deleted; None if absent or compacted."""
        if revision <= self.compact_revision:
            return None
        view = self._current_view()
        entry = view.at(key, revision - 1)
        return None if entry is None else view.record(entry)

    def range_in_thread(self, request: rpc_pb2.RangeRequest, budget: ReadBudget | None = None) -> RangeResult:
        """Serve a range request in a worker thread, from a state at least as recent as this call.

        Raises:
            TooManyKeys: the result is too large for any response.
        """
        with self._view_in_thread() as (index, revision, _):
            self._check_revision(request.revision)
            return ranges.read(index, request, revision, response_max=RESPONSE_BYTES_MAX, budget=budget)

    def load_lazily(self, unread: LazyKeyValues) -> Iterator[list[bytes]]:
        """Yield the rest of a large result, in chunks. The store may change between two chunks.

        Raises:
            Compacted: a record was removed by compaction. `keeping_history` prevents this.
        """
        start = 0
        while start < len(unread.entries):
            pairs = self._piece(unread, start)
            start += len(pairs) * ENTRY_SIZE
            yield pairs

    @_reports_damage
    def _piece(self, unread: LazyKeyValues, start: int) -> list[bytes]:
        pairs, left = [], PIECE_BYTES
        end = min(start + PIECE_PAIRS * ENTRY_SIZE, len(unread.entries))
        with self._env.begin() as txn:  # the event loop's view may be older than the thread's was
            index = Index(txn, self._tables)
            while left > 0 and start < end:
                try:
                    pairs.append(index.record(unread.entries[start : start + ENTRY_SIZE]))
                except StoreDamaged:
                    compacted = state.load(txn, self._tables.meta)[2]
                    if compacted > unread.revision:
                        raise Compacted(unread.revision, compacted) from None
                    raise
                left -= len(pairs[-1])
                start += ENTRY_SIZE
        return pairs

    @contextmanager
    def keeping_history(self) -> Iterator[None]:
        """Postpone the removal of records that are compacted while this context is open."""
        self._kept.append(compacted := self.compact_revision)
        try:
            yield
        finally:
            self._kept.remove(compacted)

    @_reports_damage
    def read_txn(self, request: Transaction, at_most: int = 0, bytes_max: int = 0) -> TxnResult:
        """Serve a read-only transaction (`txn.is_read`) from the current state.

        Raises:
            KvError: FutureRevision, Compacted.
            TooManyKeys: as for `range`, but the limits apply to the transaction as a whole. Use
                `read_txn_in_thread`.
        """
        view = self._current_view()
        return txns.read(view, request, self.revision, self.compact_revision, at_most, bytes_max)

    def work_of(self, write: write_cost.Write, at_most: float) -> float:
        """Estimate the cost of applying `write`, where 1 is the largest acceptable write.

        Raises:
            TooManyKeys: the cost exceeds `at_most`. Use `work_in_thread`.
        """
        view = self._current_view
        return write_cost.work_of(view, write, self.revision, self.compact_revision, at_most)

    def work_in_thread(self, write: write_cost.Write) -> float:
        """Estimate the cost of `write` in a worker thread, up to the maximum cost of 1."""
        with self._view_in_thread() as (index, revision, compacted):
            return write_cost.work_of(lambda: index, write, revision, compacted)

    def read_txn_in_thread(self, request: Transaction, budget: ReadBudget | None = None) -> TxnResult:
        """Serve a read-only transaction in a worker thread.

        Raises:
            TooManyKeys: the result is too large for any response.
        """
        with self._view_in_thread() as (index, revision, compacted):
            return txns.read(
                index, request, revision, compacted, response_max=RESPONSE_BYTES_MAX, budget=budget
            )

    @property
    def accounts(self) -> AuthTables:
        """The current users and roles. Use the result immediately, and do not keep it."""
        return AuthTables(self._current_view().txn, self._tables.auth)

    @property
    def tokens(self) -> Tokens:
        """The current tokens. Use the result immediately, and do not keep it."""
        return Tokens(self._current_view().txn, self._tables.auth)

    @property
    def leases(self) -> Leases:
        """The current leases. Use the result immediately, and do not keep it."""
        return Leases(self._current_view().txn, self._tables)

    def leases_in_thread[Result](self, read: Callable[[Leases], Result]) -> Result:
        """Call `read` on the current leases. Use this method for slow reads in a worker thread."""
        with self._view_in_thread() as (index, _, _):
            return read(Leases(index.txn, self._tables))

    def access(self, auth: Auth, caller: Caller) -> AccessChecker:
        """The current permissions of `caller`, given this store's `auth`.

        Use the result immediately, and do not keep it.
        """
        return AccessChecker(self._current_view(), self._tables, auth, caller)

    def hash(self, revision: int = 0) -> int:
        """Return only the hash value from the result of `hash_history`."""
        return self.hash_history(revision).hash

    def hash_history(self, revision: int = 0) -> HistoryHash:
        """Hash the key history up to `revision`. Revision 0 means the current one.

        All members that have reached that revision compute the same hash. Takes time in proportion to the
        store's size. May run in another thread while batches are applied.

        Raises:
            KvError: FutureRevision, Compacted.
        """
        hasher: Hasher | None = None
        while True:
            with self._txn_in_thread() as txn:
                _, current, compacted = state.load(txn, self._tables.meta)
                if hasher is None or hasher.compacted != compacted:
                    if revision > current:
                        raise FutureRevision(revision, current)
                    if 0 < revision <= compacted:
                        raise Compacted(revision, compacted)
                    began, hasher = current, Hasher(max(revision, 0) if revision else current, compacted)
                if not hasher.step(txn, self._tables):
                    return HistoryHash(hasher.value, began, compacted)

    def hash_slice(self, part: Slice) -> tuple[Slice, bytes, Slice | None] | None:
        """Hash a small range of records for the consistency check. Runs in a worker thread.

        Returns:
            The slice, its hash, and the next slice. If `part` has no revision, the current one is used. The
            result is None if this member's applied index does not match the request, or if the member still
            has compacted history to remove.
        """
        with self._txn_in_thread() as txn:
            applied, revision, compacted = state.load(txn, self._tables.meta)
            if not part.applied:
                part = replace(part, applied=applied, revision=revision, compacted=compacted)
            if applied < part.applied or compacted != part.compacted:
                return None
            if self.removal_error:
                raise StoreDamaged(self.removal_error)  # otherwise, the stores would never be compared
            if applied != part.applied and not part.table.has_history:
                return None
            if compaction.is_due(txn, self._tables, compacted):
                return None
            if revision < part.revision:
                return part, LACKS_REVISIONS, part.following(b"")
            value, following = hash_slice(txn, self._tables, part)
            return part, value, part.following(following)

    @contextmanager
    def _view_in_thread(self) -> Iterator[tuple[Index, int, int]]:
        """The current index, revision and compacted revision, for another thread."""
        with self._txn_in_thread() as txn:
            try:
                _, revision, compacted = state.load(txn, self._tables.meta)
                yield Index(txn, self._tables, self._counts), revision, compacted
            except DAMAGE as error:
                self.report_damage(error)
                raise

    @contextmanager
    def _txn_in_thread(self) -> Iterator[lmdb.Transaction[bytes]]:
        with self._reading():
            invariant(not self._closed, "the store is closed")
            with self._env.begin() as txn:
                yield txn

    def _check_revision(self, revision: int) -> None:
        if revision > self.revision:
            raise FutureRevision(revision, self.revision)
        if 0 < revision < self.compact_revision:
            raise Compacted(revision, self.compact_revision)
