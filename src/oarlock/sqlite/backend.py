"""`SqliteBackend`: keeps the state in a SQLite database.

A snapshot consists of `_MAGIC`, the size of the `_Head` in four bytes, the head, and the database's file.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import copy_context
from functools import partial
from itertools import chain
from pathlib import Path
from time import monotonic  # `storm` replaces the attribute of the module.
from typing import Any, TypeVar

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, DiskFailure, IncompatibleCode, UsageError
from oarlock.machine.backends.base import Backend, Dispatch, Pin, QueryInterrupted, Upgrades
from oarlock.machine.built_in.extensions import Extensions, StoredExtensions
from oarlock.machine.built_in.sessions import SessionRecord, Sessions
from oarlock.machine.clock import CommandClock, now
from oarlock.machine.context import DecimalSettings
from oarlock.machine.declare import StateMachine, upgrades_of
from oarlock.machine.dispatcher import upgrade_failure
from oarlock.machine.levels import LEVEL
from oarlock.machine.ports import Capture, CaptureFailed, Command, InThread, Steps, TakesLong, run_steps
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.state_sums import Checkable
from oarlock.machine.versions import SWITCH, NewerVersion, at_version, declared_by
from oarlock.sqlite.capture import DatabaseCapture
from oarlock.sqlite.pin import DatabasePin
from oarlock.sqlite.schema import check_unedited, quoted
from oarlock.sqlite.store import Store
from oarlock.sqlite.upgrade_checksums import record_of, review

T = TypeVar("T")

_log = logging.getLogger("oarlock.library")

_MAGIC = b"\xc1\x03"
"""A byte that MessagePack never uses, and the format number. A low-level `Machine` has 1, 2 and 4."""
_SIZE_BYTES = 4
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
        self._has_migrated = False
        self._upgrades: list[int] = []

    def open(self, data_dir: str | None, *, is_new: bool) -> None:
        self.store.open(None if data_dir is None else Path(data_dir), is_new=is_new)

    def check_directory(self, data_dir: str) -> None:
        self.store.check_directory(Path(data_dir))

    def reset(self) -> None:
        self.store.replace(None)
        self._upgrades = []

    def close(self) -> None:
        self.store.close()

    def read(self, query: Callable[[], T]) -> T:
        return query() if self.store.pinned_here() else self.store.copy.read(query)

    def interruptibly(self, query: Callable[[], T], is_late: Callable[[], bool]) -> T:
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
            self.store.mark_used()
        for command in commands:
            if _is_switch(command):
                return run_steps(self._steps(dispatch, commands, applied_index))
        return self._finish(dispatch, commands, applied_index, [])

    def _steps(self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int) -> Steps:
        results: list[Any] = []
        self._is_busy = True
        for place, command in enumerate(commands):
            if _is_switch(command):
                with self.store.copy.batch():
                    results += dispatch(commands[len(results) : place], 0)
                results += yield from self._switch(dispatch, command)
        try:
            return self._finish(dispatch, commands[len(results) :], applied_index, results)
        except TakesLong as long:
            return (yield long)

    def _finish(
        self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int, results: list[Any]
    ) -> list[Any]:
        """Apply the commands after a batch's last switch, and add their results. Raises `TakesLong`."""
        copy, began = self.store.copy, monotonic()
        self._is_busy = False
        if len(commands) > 1:
            with copy.batch():
                results += dispatch(commands, applied_index)
        else:
            results += dispatch(commands, applied_index)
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

    def _switch(self, dispatch: Dispatch, command: Command) -> Steps:
        self._has_migrated = False
        try:
            return dispatch([command], 0)
        except TakesLong as long:
            yield long
        self._has_migrated = True
        results = dispatch([command], 0)
        yield TakesLong(lambda in_thread: in_thread(self.store.copy.checkpoint))
        return results

    def transact(self, method: Callable[..., T], *arguments: Any) -> T:
        return self.store.copy.transact(method, arguments)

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
        for version, method in upgrades:
            try:
                with at_version(version), CommandClock(milliseconds):
                    self.store.copy.migrate(method)
            except Exception as error:
                self.check_storage()
                raise upgrade_failure(method, index, error) from error
            self._upgrades.extend(record_of(version, method))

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
        head = msgspec.msgpack.encode(
            (
                self.engine,
                self.store.schema,
                version,
                sessions.now,
                sessions.stored(extensions.level),
                decimal,
                built_in,
                self._upgrades,
            )
        )
        return self._capture(_MAGIC + len(head).to_bytes(_SIZE_BYTES) + head)

    def capture_state(self, level: int) -> Checkable:
        return self._capture()

    def _capture(self, head: bytes = b"") -> DatabaseCapture:
        if (failure := self.store.copy.failure) is not None:
            raise CaptureFailed(str(failure)) from failure
        if self._is_busy:
            raise CaptureFailed("an upgrade is running, or the database is being compacted")
        try:
            self.store.copy.give_space_back()  # Another capture may have prevented it after the last batch.
        except DiskFailure as error:
            raise CaptureFailed(str(error)) from error
        return DatabaseCapture(self.store.copy, head)

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        label, code_version = self.store.label, declared_by(type(self.machine)).version
        try:
            head, database = _split(iter(chunks))
        except DECODE_ERRORS as error:
            raise IncompatibleCode(f"{label} cannot read the snapshot: {error}") from None
        if head.version > code_version:
            raise NewerVersion(
                f"the snapshot is of version {head.version} of {label}, but this code has version "
                f"{code_version}. The cluster has switched and cannot be downgraded: run the newer code"
            )
        check_unedited(label, self.store.schema, head.schema)
        copy = self.store.load(database)
        if head.engine != self.engine:
            try:
                copy.adopt_from_other_sqlite()
            except sqlite3.Error as error:
                copy.close()
                raise IncompatibleCode(
                    f"{self.engine} cannot rebuild the indexes of {label} ({error}): run {head.engine}"
                ) from None
        copy.give_space_back()
        return DecodedSnapshot(
            Sessions.from_records(head.now, head.sessions),
            (copy, head.upgrades),
            head.version,
            extensions=head.extensions,
            decimal=head.decimal,
        )

    def install(self, prepared: DecodedSnapshot, applied_index: int, *, used: bool) -> None:
        self.store.mark_used()
        copy, self._upgrades = prepared.state
        self.store.replace(copy)
        self._is_busy = False
        self._review_upgrades(prepared.version)

    def _review_upgrades(self, reached: int) -> None:
        past = [each for each in upgrades_of(type(self.machine)) if each[0] <= reached]
        self._upgrades, changed, uncertain = review(self._upgrades, past)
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


def _is_switch(command: Command) -> bool:
    return command.data[1 : 1 + len(_SWITCH_NAME)] == _SWITCH_NAME  # An array's header comes first.


def _split(chunks: Iterator[bytes]) -> tuple[_Head, Iterator[bytes]]:
    """Return the head of a snapshot, and the chunks of its database. Raises one of `DECODE_ERRORS`."""
    data, start = bytearray(), len(_MAGIC) + _SIZE_BYTES
    for chunk in chunks:
        data += chunk
        if not _MAGIC.startswith(data[: len(_MAGIC)]):
            break
        if len(data) >= (end := start + int.from_bytes(data[len(_MAGIC) : start])):
            head = _decode_head(data[start:end])
            if head.extensions is not None and head.extensions.level > LEVEL:
                break
            return head, chain([bytes(data[end:])], chunks)
    raise ValueError("it was written by a class that is no SqliteMachine, or by a newer Oarlock")
