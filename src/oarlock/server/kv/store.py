"""`Store`: the replicated key-value store of one member, on LMDB.

Every batch of commands is one LMDB transaction. The transaction also stores the log index of the batch's last
command, so the store always matches exactly one index of the log. The LMDB transactions are not fsynced. If
only the process is killed, nothing is lost, because the writes are in the page cache. After any other
failure, such as a power loss, the store is deleted and rebuilt from the snapshot and the log. A dirty marker
(`Store.mark`) lets the next start distinguish a killed process from a system crash
(`oarlock.storage.dirty_marker`).

The `meta` table holds the store's applied index (`oarlock.server.kv.state`), the alarms
(`oarlock.server.kv.alarm_table`), and the progress of compaction (`oarlock.server.kv.apply.compaction`).
"""

import asyncio
import os
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Self

import lmdb
from msgspec.structs import replace

from oarlock.errors import DataDirError, DiskFailure, DiskFull, OutcomeUnknown, StorageError, invariant
from oarlock.machine.ports import Command, InThread, TakesLong
from oarlock.server.kv import alarm_table, state
from oarlock.server.kv.apply import compaction
from oarlock.server.kv.apply.dispatch import execute
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.auth.permissions import Auth
from oarlock.server.kv.auth.tables import AuthTables
from oarlock.server.kv.auth.tokens import Tokens
from oarlock.server.kv.corruption import DAMAGE
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.file import lmdb_env
from oarlock.server.kv.file.defragmentation import ResumePoint, defragment
from oarlock.server.kv.file.lmdb_env import DATA_FILE, INITIAL_MAP_BYTES, LOCK_FILE
from oarlock.server.kv.file.shrinking import SIZE_FACTOR, StoreRewriter, shrink
from oarlock.server.kv.file.snapshot import StagedStore, prepare, staging_directory
from oarlock.server.kv.history import Observer
from oarlock.server.kv.lease_table import Leases
from oarlock.server.kv.reads import RESPONSE_BYTES_MAX, StoreReader
from oarlock.server.kv.results import HashReport, PutResult, response_bytes
from oarlock.server.kv.scan import TooManyKeys
from oarlock.server.kv.slices import Slice, hash_slice

REMOVAL_STEP = 200
"""Number of records that are scanned in one step when compacted history is removed."""
INLINE_KEYS_MAX = 10_000
"""Number of keys that a batch of commands may visit on the event loop, at 1 to 3 µs each.

A larger batch runs in a worker thread.
"""
_REWRITTEN = "defragmented"
"""The subdirectory in which `rewrite` builds the new file."""
_WAIT_SECONDS = 0.01


class Store(StoreReader):
    """A member's key-value store with history (MVCC); implements `oarlock.machine.ports.Machine`.

    Call the methods on the event loop's thread. Only `hash`, `hash_history`, `prepare` and the methods named
    `…_in_thread` may run in other threads. While the member runs, only `apply` and `install` change what
    clients can see.
    """

    applied_index: int
    """The last log index whose effects are in the store."""
    auth: Auth | None
    """The users' permissions; None while auth is disabled."""
    alarms: alarm_table.Alarms
    """The active alarms of all members."""
    removal_due: bool
    """Whether `remove_compacted` has work to do."""

    def __init__(self, path: Path, env: lmdb.Environment, map_bytes: int = INITIAL_MAP_BYTES) -> None:
        """Use `Store.open` instead."""
        super().__init__(path)
        self._map_bytes = map_bytes
        self.observer: Observer | None = None
        """Notified of every change, if set."""
        self.on_compacted: list[Callable[[], None]] = []
        """Called when `removal_due` becomes true, meaning that there is compacted history to remove."""
        self.on_compare: list[Callable[[HashReport, int], None]] = []
        """Called with a member's hash report and its cluster time."""
        self.on_disk: list[Callable[[int, bool], None]] = []
        """Called when a member has reported whether its disk is full."""
        self.applied_bytes = 0
        """The total size of the commands applied since the store was opened."""
        self.failed_entry = 0
        """The index of the command that raised an exception in the latest batch; 0 if none did."""
        self.inline_keys_max = INLINE_KEYS_MAX
        """Tests lower this limit."""
        self._prepared: StagedStore | None = None
        self._rewrite: StoreRewriter | None = None
        self._attach(env)
        self._prefetch(0)  # the page cache is cold after a reboot

    @classmethod
    def open(cls, path: Path | str, *, map_bytes: int = INITIAL_MAP_BYTES) -> Self:
        """Open the store in directory `path`, and create it if it does not exist.

        Args:
            map_bytes: initial size of the file, which grows when needed.

        Raises:
            DataDirError: the directory holds no valid store of this format; the store can be rebuilt from the
                log.
            DiskFull: there is no space even for an empty store.
        """
        path = Path(path)
        try:
            old_staging = path.with_name(f"{path.name}.new")  # compat-data: 0.1
            for unfinished in (staging_directory(path), path / _REWRITTEN, old_staging):
                lmdb_env.clear(unfinished)
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise DataDirError(f"{path}: cannot open the key-value store: {error}") from error
        shrink(path, staging_directory(path), map_bytes, partial(state.applied_index_in, path))
        env = lmdb_env.open_at(path, map_bytes)
        try:
            return cls(path, env, map_bytes)
        except BaseException as error:
            env.close()
            if isinstance(error, (lmdb.Error, *DAMAGE)):
                raise DataDirError(f"{path}: cannot open the key-value store: {error}") from error
            raise

    @staticmethod
    def destroy(path: Path | str) -> None:
        """Remove the store in `path`, if there is one, so that the next `open` creates an empty one.

        The directory is kept, because it may be a symlink or a mount point.
        """
        for name in (DATA_FILE, LOCK_FILE):
            (Path(path) / name).unlink(missing_ok=True)
        lmdb_env.clear(staging_directory(Path(path)))

    def close(self) -> None:
        """Fsync and close the store. Idempotent.

        Raises:
            DiskFailure: fsync failed, so the state on disk is unknown.
        """
        self._end_rewrite()
        try:
            super().close()
        finally:
            if self._prepared is not None:
                self._prepared.drop()

    # ---- Writing

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """Apply a batch in one transaction. Returns a result or a `KvError` for each command.

        Raises:
            TakesLong: the batch visits many keys, and has to run in a worker thread, or wait for `rewrite`.
            DiskFull: the file cannot grow. In that case no command of the batch was applied.
            DiskFailure: LMDB failed in another way.
        """
        invariant(applied_index >= self.applied_index, "the log was applied backwards")
        if commands:
            invariant(commands[0].index > self.applied_index, "a command was applied twice")
            invariant(commands[-1].index <= applied_index, "the applied index is behind its commands")
        elif applied_index == self.applied_index:
            return []
        if self._rewrite is not None:
            raise TakesLong(partial(self._apply_in_thread, commands, applied_index))
        try:
            results, writer = self._transact(
                lambda: self._write(commands, applied_index, self.inline_keys_max)
            )
        except TooManyKeys:
            pass  # leave this block first: the error's traceback keeps the transaction alive
        else:
            self._applied(writer, applied_index)
            return results
        raise TakesLong(partial(self._apply_in_thread, commands, applied_index))

    async def _apply_in_thread(
        self, commands: Sequence[Command], applied_index: int, in_thread: InThread
    ) -> list[Any]:
        work = partial(self._write, commands, applied_index, None)
        await self.rewritten()
        results, writer = await self._transact_in_thread(work, in_thread)
        self._applied(writer, applied_index)
        return results

    def _applied(self, writer: Writer, applied_index: int) -> None:
        """Make a committed batch visible to readers, and notify listeners."""
        changed = writer.revision > self.revision
        self.applied_index = applied_index
        self.revision = writer.revision
        self.alarms = writer.alarms
        self.auth = writer.auth
        if writer.compacted != self.compact_revision:
            self.compact_revision = writer.compacted
            self.removal_due = True
            for on_compacted in self.on_compacted:
                on_compacted()
        for report, time in writer.hash_reports:
            for on_compare in self.on_compare:
                on_compare(report, time)
        for member, full in writer.disks:
            for on_disk in self.on_disk:
                on_disk(member, full)
        if self.observer is not None and changed:
            if writer.changes:
                self.observer.changed(writer.changes)
            else:
                self.observer.replaced()  # the observer was added while a worker thread applied the batch

    def remove_compacted(self, at_most: int = REMOVAL_STEP) -> bool:
        """Remove some compacted records. Return whether more remain.

        Takes about a millisecond. Does nothing while a snapshot is being copied, a large command is being
        applied, or a large read still needs the history.

        Raises:
            DiskFull, DiskFailure, StoreDamaged: as for `apply`.
        """
        needed = any(compacted < self.compact_revision for compacted in self._kept)
        if self.removal_due and not self._maintenance_blocked and not needed:
            try:
                self.removal_due = self._transact(lambda: self._remove(at_most))
            except StoreDamaged as error:
                self.removal_error = str(error)
                self.report_damage(error)
                raise
        return self.removal_due

    def _remove(self, at_most: int) -> bool:
        with self._env.begin(write=True, buffers=True) as txn:
            return compaction.remove(txn, self._tables, self.compact_revision, at_most)

    def defragment(self, place: ResumePoint, at_most: int = REMOVAL_STEP) -> ResumePoint | None:
        """Run one defragmentation step. Return the resume point, or None when done.

        This method is postponed under the same conditions as `remove_compacted`, and raises the same errors.
        """
        if self._maintenance_blocked:
            return place
        return self._transact(lambda: self._defragment(place, at_most))

    def _defragment(self, place: ResumePoint, at_most: int) -> ResumePoint | None:
        with self._env.begin(write=True, buffers=True) as txn:
            return defragment(txn, self._tables, place, at_most)

    async def rewrite(self) -> None:
        """Replace the file by a copy without free pages. Meanwhile, reads continue and writes wait.

        Raises:
            DiskFull: there is no space for the copy.
            StorageError: the copy failed for another reason.
        """
        while self._maintenance_blocked:  # noqa: ASYNC110 - copies end in other threads
            await asyncio.sleep(_WAIT_SECONDS)
        if self._closed:
            raise StorageError(f"{self.path}: the key-value store is closed")
        try:
            size = max(self._map_bytes, int(self.in_use * SIZE_FACTOR))
            if lmdb_env.free_bytes(self.path) < size + 3 * self._headroom():
                raise DiskFull(f"{self.path}: no space for a copy of {size >> 20} MiB")
            self._rewrite = rewrite = StoreRewriter(self._env, self.path / _REWRITTEN, size)
            self._busy = True
            while self._rewrite is rewrite and rewrite.step():  # noqa: ASYNC110
                await asyncio.sleep(0)
            while self._mapping.locked():  # the event loop must not wait for a reading thread
                self._may_read.clear()
                await asyncio.sleep(_WAIT_SECONDS)
            if self._rewrite is not rewrite:
                raise StorageError(f"{self.path}: the store was closed or replaced meanwhile")
        except BaseException as error:
            self._end_rewrite()
            if isinstance(error, DAMAGE):
                self.report_damage(error)
            if isinstance(error, lmdb.Error | OSError):
                raise StorageError(f"{self.path}: cannot copy the key-value store: {error}") from error
            raise
        self._rewrite, self._busy = None, False
        try:
            self._switch_to(rewrite.prepared)
        except StorageError as error:
            self.report_damage(error)  # the path may no longer refer to the open file
            raise
        finally:
            rewrite.close()

    async def rewritten(self) -> None:
        """Wait until no `rewrite` is in progress."""
        while self._rewrite is not None:  # noqa: ASYNC110
            await asyncio.sleep(_WAIT_SECONDS)

    def _end_rewrite(self) -> None:
        if self._rewrite is not None:
            self._rewrite.close()
            self._rewrite, self._busy = None, False

    def _write(
        self, commands: Sequence[Command], applied_index: int, keys_max: int | None
    ) -> tuple[list[Any], Writer]:
        """Apply commands. Raises `TooManyKeys` if the commands visit more than `keys_max` keys."""
        with self._env.begin(write=True) as txn:
            writer = Writer(
                txn,
                self._tables,
                self.revision,
                self.compact_revision,
                self.alarms,
                self.auth,
                self._reserve,
            )
            writer.reader.left = keys_max
            writer.collects_changes = self.observer is not None
            results, left = [], RESPONSE_BYTES_MAX
            self.failed_entry = 0
            for command in commands:
                try:
                    result = execute(writer, command)
                except Exception:
                    self.failed_entry = command.index
                    raise
                if type(result) is not PutResult or result.prev_kv is not None:
                    left -= response_bytes(result)
                    if left < 0:
                        result = OutcomeUnknown("applied, but the response exceeded the memory limit")
                results.append(result)
            reached = state.State(applied_index, writer.revision, writer.compacted)
            state.save(txn, self._tables.meta, reached)
        self.applied_bytes += sum([len(command.data) for command in commands])
        return results, writer

    def is_readable(self) -> bool:
        """Scan the whole store, and return whether no corruption was found. Blocking."""
        part: Slice | None = Slice()
        try:
            with self._reading(), self._env.begin() as txn:
                while part is not None:
                    whole = replace(part, revision=self.revision, compacted=self.compact_revision)
                    part = part.following(hash_slice(txn, self._tables, whole)[1])
        except (*DAMAGE, IndexError):
            return False
        return True

    # ---- Snapshots

    can_snapshot = True

    def prepare(self, chunks: Iterable[bytes]) -> StagedStore:
        """Build a separate store from the chunks of another store's snapshot. Runs in a worker thread.

        Any store that was prepared earlier and not installed is discarded.

        Raises:
            StorageError: the chunks are not a complete store of a known format, or there is no space.
        """
        if self._prepared is not None:
            self._prepared.drop()
        applied_index_of = partial(state.applied_index_in, self.path)
        self._prepared = prepared = prepare(self.path, chunks, applied_index_of, self._map_bytes)
        if self._closed:
            prepared.drop()
            raise StorageError(f"{self.path}: the key-value store was closed meanwhile")
        return prepared

    def install(self, prepared: StagedStore, applied_index: int) -> None:
        """Replace this store's content with `prepared`.

        Takes milliseconds, plus the wait for any reader thread. Snapshot copies that are in progress are
        aborted.

        Raises:
            StorageError: `prepared` has a different applied index. Nothing was changed.
            DiskFailure: the staged files could not be moved.
        """
        if prepared.applied_index != applied_index:
            raise StorageError(
                f"{self.path}: a snapshot of index {applied_index} holds a store of {prepared.applied_index}"
            )
        self._end_rewrite()
        self._switch_to(prepared)
        self._prepared = None
        if self.observer is not None:
            self.observer.replaced()

    def _switch_to(self, prepared: StagedStore) -> None:
        """Replace the store's file with the newly prepared one. Raises `DiskFailure`."""
        with self._exclusive():
            invariant(not self._closed, "the store is closed")
            self._cancel_captures()
            self._drop_reader()
            self.mark.writing()
            try:
                # The last close of a large unlinked file is slow, so hold a descriptor and close it in a
                # thread.
                held = os.open(self.path / DATA_FILE, os.O_RDONLY | os.O_CLOEXEC)
                env = prepared.move_to(self.path)
                self._env.close()
                self._attach(env)
            except (lmdb.Error, OSError) as error:
                raise DiskFailure(f"{self.path}: cannot install the new file: {error}") from error
            self.mark.written()
        threading.Thread(target=os.close, args=(held,), name="oarlock-kv-free").start()

    def skip_revisions(self, number: int) -> None:
        """Bump the revision by `number`, and mark all earlier revisions as compacted."""

        def work() -> None:
            with self._env.begin(write=True) as txn:
                revision = self.revision + number
                state.save(txn, self._tables.meta, state.State(self.applied_index, revision, revision))

        self._transact(work)
        self._attach(self._env)

    def reset_for_restore(self) -> int:
        """Prepare the state for a new cluster: remove the old cluster's alarms and auth tokens.

        Returns:
            The cluster time to resume from, in ms. Each lease keeps at least its remaining TTL.
        """

        def work() -> int:
            with self._env.begin(write=True) as txn:
                Tokens(txn, self._tables.auth).forget()
                alarm_table.store(txn, self._tables.meta, ())
                leases = Leases(txn, self._tables).all()
                return max((lease.deadline - 1000 * lease.ttl for lease in leases), default=0)

        time = self._transact(work)
        self.alarms = ()
        return time

    def _attach(self, env: lmdb.Environment) -> None:
        """Switch to `env` and load its state. Raises `DataDirError`."""
        self._use(env)
        with env.begin() as txn:
            reached = state.load_checked(self.path, txn, self._tables.meta)
            self.applied_index, self.revision, self.compact_revision = reached
            self.auth = Auth.of(AuthTables(txn, self._tables.auth))
            self.alarms = alarm_table.load(txn, self._tables.meta)
            self.removal_due = compaction.is_due(txn, self._tables, self.compact_revision)
