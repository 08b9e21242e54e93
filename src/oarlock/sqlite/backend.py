"""`SqliteBackend`: keeps the state in a SQLite database.

A snapshot consists of two magic bytes, the size of the `_Head` in four bytes, the head, the fragments of an
unfinished transaction, and the database's file.
"""

import logging
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import copy_context
from functools import partial
from itertools import chain
from pathlib import Path
from time import monotonic  # `storm` replaces the attribute of the module.
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, Busy, DiskFailure, IncompatibleCode, UsageError
from oarlock.host.concurrency.background import allow_at_exit
from oarlock.machine.backends.base import Backend, Dispatch, Pin, QueryInterrupted, Upgrades
from oarlock.machine.backends.entries import takes_long
from oarlock.machine.built_in.extensions import Extensions, StoredExtensions
from oarlock.machine.built_in.sessions import SessionRecord, Sessions
from oarlock.machine.clock import CommandClock, now
from oarlock.machine.context import DecimalSettings
from oarlock.machine.declare import StateMachine, upgrades_of
from oarlock.machine.execution.failures import upgrade_failure
from oarlock.machine.levels import LEVEL, Since
from oarlock.machine.ports import Capture, CaptureFailed, Command, InThread, Steps, TakesLong, run_steps
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.state_sums import Checkable
from oarlock.machine.versions import SWITCH, NewerVersion, at_version, declared_by
from oarlock.sqlite.calls import run_call
from oarlock.sqlite.capture import DatabaseCapture
from oarlock.sqlite.connection import disk_failure
from oarlock.sqlite.keeper import SqliteKeeper
from oarlock.sqlite.pin import DatabasePin
from oarlock.sqlite.recording import FRAGMENT_BYTES
from oarlock.sqlite.schema import check_unedited, quoted
from oarlock.sqlite.spool import Spool
from oarlock.sqlite.statement_log import SqliteLog
from oarlock.sqlite.store import Store
from oarlock.sqlite.upgrade_checksums import record_of, review
from oarlock.sqlite.working_copy import WorkingCopy

_log = logging.getLogger("oarlock.library")

_MAGIC, _MAGIC_OF_0_7 = b"\xc1\x05", b"\xc1\x03"
"""A byte that MessagePack never uses, and the format number. A low-level `Machine` has 1, 2 and 4."""
_SIZE_BYTES = 4
_EXIT_SECONDS = 600.0
"""How long a program that exits without closing its member waits for the last snapshot."""
_SWITCH_NAME = msgspec.msgpack.encode(SWITCH)


class _Head(msgspec.Struct, array_like=True):
    engine: str
    schema: str
    version: int
    now: int
    sessions: list[SessionRecord]
    decimal: DecimalSettings | None
    extensions: StoredExtensions | None
    upgrades: list[int]
    """Identifies the upgrades that have run: see `oarlock.sqlite.upgrade_checksums`."""
    fragment_term: int = 0
    fragment_bytes: int = 0


_decode_head = msgpack_decoder(_Head).decode


class SqliteBackend(Backend):
    """Runs each command of a `SqliteMachine` in a transaction, and its upgrades in a worker thread."""

    can_snapshot = has_sums = has_transactions = may_take_long = True

    def __init__(self, machine: StateMachine, store: Store) -> None:
        if store.is_used:
            raise UsageError(
                f"this {store.label} has already run commands: create a new one, and put initial rows into "
                "`schema`"
            )
        super().__init__(machine, machine)
        self.store = store
        self.engine = f"SQLite {sqlite3.sqlite_version}"
        self._is_busy = False
        """Whether the database is ahead of the applied index, so that it must not be captured."""
        self._on_long_step: Callable[[], None] | None = None
        self._has_migrated = False
        self.statement_log: SqliteLog = SqliteLog(store)
        self.keeper: SqliteKeeper = SqliteKeeper(store, self.engine)

    @property
    def is_busy(self) -> bool:
        return self._is_busy and not self.statement_log.has_diverged  # Such a state goes into quarantine.

    @property
    def database_bytes(self) -> int | None:
        return None if (copy := self.store.existing) is None else copy.space.database_bytes

    def open(self, data_dir: str | None, *, is_new: bool) -> None:
        path, keeper = None if data_dir is None else Path(data_dir), self.keeper
        # An operator who skips an entry is repairing something, and should get a database from scratch.
        keeper.look_in(None if is_new or declared_by(type(self.machine)).skip else path)
        self.store.open(path, is_new=is_new, spares=None if keeper.found is None else keeper.found.directory)
        if path is not None:
            allow_at_exit(_EXIT_SECONDS)

    def check_directory(self, data_dir: str) -> None:
        self.store.check_directory(Path(data_dir))

    def reset(self) -> None:
        self.store.replace(None)
        self.statement_log.upgrades, self.statement_log.fragments = [], None

    def close(self) -> None:
        self.store.close()

    def read[T](self, query: Callable[[], T]) -> T:
        if self.store.is_provisional:
            raise Busy("the cluster has not logged its initial rows yet: retry later")
        return run_call(query if self.store.pinned_here() else partial(self.store.copy.read, query))

    def interruptibly[T](self, query: Callable[[], T], is_late: Callable[[], bool]) -> T:
        return self.store.copy.interruptibly(query, is_late)

    def pin(self) -> Pin:
        copy = self.store.copy
        if self._is_busy or not copy.make_room_for_slow_query():
            raise QueryInterrupted
        return DatabasePin(self.store)

    def rows(self) -> dict[str, list[Any]]:
        """Return the rows of each table, in an order that depends only on their values."""
        return {name: sorted(rows, key=repr) for name, rows in self._select_from_each("*")}

    def row_counts(self) -> dict[str, int]:
        return {name: count for name, [(count,)] in self._select_from_each("count(*)")}

    def _select_from_each(self, columns: str) -> Iterator[tuple[str, Iterable[Any]]]:
        execute = self.store.copy.execute
        for (name,) in execute("select name from sqlite_schema where type = 'table' order by name", ()):
            yield name, execute(f"select {columns} from {quoted(name)}", ())

    # ---- Commands and upgrades

    def apply(self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int) -> list[Any]:
        self.check_storage()
        if commands and not self.store.is_used:
            self.keeper.discard()
            self.store.mark_used()
        if commands and commands[0].term != self.statement_log.fragment_term:
            self.statement_log.fragments = None
        for command in commands:
            if _takes_long(command):
                return run_steps(self._steps(dispatch, commands, applied_index))
        return self._finish(dispatch, commands, applied_index, [])

    def report_long_steps_to(self, observer: Callable[[], None]) -> None:
        """Call an observer before the database gets ahead of the applied index for more than one callback.

        Only a member that has readers in other processes needs one.
        """
        self._on_long_step = observer

    def _steps(self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int) -> Steps:
        results: list[Any] = []
        self._is_busy = True
        if self._on_long_step is not None:
            self._on_long_step()
        for place, command in enumerate(commands):
            if _takes_long(command):
                with self.store.copy.batch():
                    results += dispatch(commands[len(results) : place], 0)
                results += yield from self._apply_long(dispatch, command)
        try:
            return self._finish(dispatch, commands[len(results) :], applied_index, results)
        except TakesLong as long:
            return (yield long)

    def _finish(
        self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int, results: list[Any]
    ) -> list[Any]:
        """Apply the commands after a batch's last long one, and add their results. Raises `TakesLong`."""
        copy, began = self.store.copy, monotonic()
        self._is_busy = False
        if len(commands) > 1:
            with copy.batch():
                results += dispatch(commands, applied_index)
        else:
            results += dispatch(commands, applied_index)
        if applied_index:
            self.keeper.note_applied(applied_index)
        if copy.space.note_batch(began):
            copy.give_space_back()
            if copy.space.is_rebuild_due():
                raise TakesLong(partial(self._rebuild, results))
        return results

    async def _rebuild(self, results: list[Any], in_thread: InThread) -> list[Any]:  # compat-data: 0.7
        self._is_busy = True
        self.store.replace(await in_thread(self.store.rebuilt, self.store.copy))
        self._is_busy = False
        return results

    def _apply_long(self, dispatch: Dispatch, command: Command) -> Steps:
        self._has_migrated = False
        try:
            return dispatch([command], 0)
        except TakesLong as long:
            yield long
        self._has_migrated = True
        results = dispatch([command], 0)
        yield TakesLong(lambda in_thread: in_thread(self.store.copy.checkpoint))
        return results

    def transact[T](self, method: Callable[..., T], *arguments: Any) -> T:
        self.store.copy.writer.allow_volatile(False)
        return run_call(partial(self.store.copy.transact, method, arguments))

    def check_storage(self) -> None:
        if (failure := self.store.copy.failure) is not None:
            raise failure

    def migrate(self, upgrades: Upgrades, index: int) -> None:
        if self._has_migrated:
            return
        context, milliseconds = copy_context(), round(now() * 1000)

        async def beside(in_thread: InThread) -> list[Any]:
            with self.store.copy.frozen_for_queries():
                await in_thread(context.run, self._run_upgrades, upgrades, index, milliseconds)
            return []

        raise TakesLong(beside)

    def _run_upgrades(self, upgrades: Upgrades, index: int, milliseconds: int) -> None:
        self.store.copy.writer.allow_volatile(False)
        for version, method in upgrades:
            try:
                with at_version(version), CommandClock(milliseconds):
                    self.store.copy.migrate(method)
            except Exception as error:
                self.check_storage()
                raise upgrade_failure(method, index, error) from error
            self.statement_log.upgrades.extend(record_of(version, method))

    # ---- Snapshots

    def capture(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        whole: bool,
        decimal: DecimalSettings | None,
    ) -> Capture:
        built_in = msgspec.Raw(extensions.encode()) if extensions.level else None
        log, magic, stored = self.statement_log, _MAGIC_OF_0_7, sessions.stored(extensions.level)
        fields = [
            self.engine,
            self.store.schema,
            version,
            sessions.now,
            stored,
            decimal,
            built_in,
            log.upgrades,
        ]
        fragments: Iterable[bytes] = ()
        if log.fragments is not None:
            fields += log.fragment_term, log.fragments.size
            fragments = log.fragments.chunks(log.fragments.size, FRAGMENT_BYTES)
        if extensions.level >= Since.STATEMENTS or log.fragments is not None:
            magic = _MAGIC
        head = msgspec.msgpack.encode(fields)
        beginning = chain([magic + len(head).to_bytes(_SIZE_BYTES) + head], fragments)
        return self._capture(beginning, in_place=self.keeper.is_stopping)

    def capture_state(self, level: int) -> Checkable | None:
        return None if self.store.is_provisional else self._capture()

    def _capture(self, head: Iterable[bytes] = (), *, in_place: bool = False) -> DatabaseCapture:
        if (failure := self.store.copy.failure) is not None:
            raise CaptureFailed(str(failure)) from failure
        if self.is_busy:
            raise CaptureFailed("a long command or an upgrade is running, or the database is being compacted")
        try:
            self.store.copy.give_space_back()  # Another capture may have prevented it after the last batch.
        except DiskFailure as error:
            raise CaptureFailed(str(error)) from error
        return DatabaseCapture(self.store.copy, head, in_place=in_place)

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        label, code_version = self.store.label, declared_by(type(self.machine)).version
        is_kept = self.keeper.take_claim()
        try:
            head, database = split_snapshot(iter(chunks))
        except DECODE_ERRORS as error:
            raise IncompatibleCode(f"{label} cannot read the snapshot: {error}") from None
        if head.version > code_version:
            raise NewerVersion(
                f"the snapshot is of version {head.version} of {label}, but this code has version "
                f"{code_version}. The cluster has switched and cannot be downgraded: run the newer code"
            )
        check_unedited(label, self.store.schema, head.schema)
        fragments, database = self._read_fragments(head.fragment_bytes, database)
        copy = (self.keeper.adopt() if is_kept else None) or self._load(database, head.engine)
        copy.give_space_back()
        return DecodedSnapshot(
            Sessions.from_records(head.now, head.sessions),
            (copy, head.upgrades, fragments, head.fragment_term, head.engine),
            head.version,
            extensions=head.extensions,
            decimal=head.decimal,
        )

    def _load(self, database: Iterable[bytes], engine: str) -> WorkingCopy:
        """Create a working copy from a database that some SQLite has written."""
        self.keeper.discard()  # The disk may not have room for both.
        copy = self.store.load(database)
        if engine != self.engine:
            try:
                copy.adopt_from_other_sqlite()
            except sqlite3.Error as error:
                copy.close()
                raise IncompatibleCode(
                    f"{self.engine} cannot rebuild the indexes of {self.store.label} ({error}): run {engine}"
                ) from None
        return copy

    def _read_fragments(self, size: int, chunks: Iterator[bytes]) -> tuple[Spool | None, Iterator[bytes]]:
        """Return the first bytes of some chunks, and the remaining chunks."""
        if not size:
            return None, chunks
        try:
            spool = Spool(self.store.directory)
            for chunk in chunks:
                missing = size - spool.size
                spool.append(chunk[:missing])
                if spool.size == size:
                    return spool, chain([chunk[missing:]], chunks)
        except OSError as error:
            raise disk_failure(self.store.directory or Path("TMPDIR"), error) from error
        raise IncompatibleCode(f"{self.store.label} cannot read the snapshot: it is incomplete")

    def install(self, prepared: DecodedSnapshot, applied_index: int, *, used: bool) -> None:
        # A snapshot without a feature level precedes the entry with the leader's initial rows.
        is_provisional = prepared.extensions is None and self.store.has_provisional_rows()
        self.store.mark_used()
        log = self.statement_log
        copy, log.upgrades, log.fragments, log.fragment_term, self.snapshot_engine = prepared.state
        self.store.replace(copy)
        self.store.is_provisional = is_provisional
        self.keeper.note_installed(applied_index)
        self._is_busy = log.has_diverged = False
        self._review_upgrades(prepared.version)

    def _review_upgrades(self, reached: int) -> None:
        past = [each for each in upgrades_of(type(self.machine)) if each[0] <= reached]
        self.statement_log.upgrades, changed, uncertain = review(self.statement_log.upgrades, past)
        for version, function in changed:
            self.surprises[function.__name__] = (
                f"the upgrade {function.__qualname__} was added or edited after the cluster had reached "
                f"version {version}, so the tables lack that change: move it into an upgrade to version "
                f"{reached + 1}"
            )
        for _, function in uncertain:
            _log.info(
                "cannot tell whether the upgrade %s has changed since it ran, because that may have been on "
                "another Python: if you have not touched it, there is nothing to do",
                function.__qualname__,
            )


def _takes_long(command: Command) -> bool:
    return takes_long(command.data) or command.data.startswith(
        _SWITCH_NAME, 1
    )  # An array's header comes first.


def split_snapshot(chunks: Iterator[bytes]) -> tuple[_Head, Iterator[bytes]]:
    """Return the head of a snapshot, and the chunks of its database. Raises one of `DECODE_ERRORS`."""
    data, start = bytearray(), len(_MAGIC) + _SIZE_BYTES
    for chunk in chunks:
        data += chunk
        if not any(each.startswith(data[: len(each)]) for each in (_MAGIC, _MAGIC_OF_0_7)):
            break
        if len(data) >= (end := start + int.from_bytes(data[len(_MAGIC) : start])):
            head = _decode_head(data[start:end])
            if head.extensions is not None and head.extensions.level > LEVEL:
                break
            return head, chain([bytes(data[end:])], chunks)
    raise ValueError("it was written by a class that is no SqliteMachine, or by a newer Oarlock")
