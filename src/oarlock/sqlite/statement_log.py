"""`SqliteLog`: records transactions for the log on the leader, and applies them on every member."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import chain

import msgspec

from oarlock.errors import IncompatibleCode
from oarlock.machine.backends.base import Upgrades
from oarlock.machine.backends.entries import (
    EXECUTED_PREFIX,
    FRAGMENT_PREFIX,
    Effects,
    Executed,
    Subject,
    decode_executed,
    decode_fragment,
)
from oarlock.machine.execution.causes import text_of
from oarlock.machine.ports import Command, Diverged, InThread, Steps, TakesLong
from oarlock.machine.versions import at_version
from oarlock.sqlite import operator_sql
from oarlock.sqlite.connection import disk_failure
from oarlock.sqlite.drafts import Draft
from oarlock.sqlite.interrupter import Interrupter
from oarlock.sqlite.migrations import run_upgrade
from oarlock.sqlite.portability import DEFINITIONS, Portability, portability_of
from oarlock.sqlite.recording import FRAGMENT_BYTES, frames_in, statements_of
from oarlock.sqlite.spool import Spool
from oarlock.sqlite.store import Store
from oarlock.sqlite.upgrade_checksums import record_of
from oarlock.sqlite.working_copy import WorkingCopy


class SqliteLog:
    """Implements `oarlock.machine.backends.base.StatementLog`.

    Attributes:
        fragments: The beginning of a transaction whose last entry has yet to be applied.
        fragment_term: The term of those fragments. An entry of another term means that they were abandoned.
        upgrades: Identifies the upgrades that have run: see `oarlock.sqlite.upgrade_checksums`.
        mixture: Names the versions of SQLite of the running members if they differ; otherwise "".
    """

    def __init__(self, store: Store) -> None:
        self._store, self._interrupter = store, Interrupter()
        self.fragments: Spool | None = None
        self.fragment_term = 0
        self.has_diverged, self.mixture = False, ""
        self.upgrades: list[int] = []
        self._result: bytes | None = None
        """The result of the entry that a worker thread has just applied."""

    # ---- On the leader

    def draft(self, should_stop: Callable[[], bool]) -> Draft:
        return Draft(self._store.copy, should_stop, self._interrupter, mixture=self.mixture)

    def record_schema(self) -> Effects:
        def create() -> bytes:
            self._store.run_schema(copy)
            return b""

        with (
            closing(self._store.load(())) as copy,
            Draft(copy, lambda: False, Interrupter(), migrates=True) as draft,
        ):
            return draft.run(create)

    def record_upgrades(self, upgrades: Upgrades, should_stop: Callable[[], bool]) -> Effects:
        if not upgrades:
            return Effects(b"")
        copy, name = self._store.copy, ""

        def run_all() -> bytes:
            nonlocal name
            for version, method in upgrades:
                name = method.__qualname__
                with at_version(version):
                    run_upgrade(copy.writer, method)
                copy.writer.close_cursors()
            return msgspec.msgpack.encode([number for each in upgrades for number in record_of(*each)])

        with Draft(copy, should_stop, self._interrupter, migrates=True) as draft:
            try:
                return draft.run(run_all)
            except BaseException as error:
                why = f"{type(error).__name__}: {text_of(error)}"
                raise IncompatibleCode(f"the upgrade {name} has failed: {why}") from error

    def run_script(self, script: str, should_stop: Callable[[], bool]) -> tuple[int, int]:
        return operator_sql.write(self._store.copy.writer, script, should_stop)

    def interrupt(self, *, raises: bool) -> None:
        self._interrupter.interrupt(raises=raises)

    def abandon(self, why: str) -> None:
        self._store.copy.abandon(why)

    # ---- On every member

    def may_differ(self, command: bytes) -> bool:
        """Whether an entry that has yet to be applied could compute other values on another SQLite."""
        if not command.startswith(EXECUTED_PREFIX):
            return False
        entry = decode_executed(command)
        if entry.fragment_bytes:  # Reading so large a transaction would block the member.
            return True
        return _has_function(self._portability(), None, entry.body)

    def examine(self, commands: Sequence[Command]) -> Steps:
        """Confirm `may_differ` for the last entry. Return that entry, or nothing if it is portable."""
        entry = decode_executed(commands[-1].data)

        async def beside(in_thread: InThread) -> list[object]:
            differs = await in_thread(self._differs_in_full, self._portability(), entry, commands)
            return [entry] if differs else []

        return (yield TakesLong(beside)) if entry.fragment_bytes else [entry]

    def _portability(self) -> Portability:
        return portability_of(tuple(self._store.copy.execute(DEFINITIONS, ())))

    def _differs_in_full(self, portability: Portability, entry: Executed, batch: Sequence[Command]) -> bool:
        """Some fragments may have been applied already. The others are in the batch."""
        applied_bytes = entry.fragment_bytes
        pending: list[bytes] = []
        for each in reversed(batch):
            if applied_bytes and each.data.startswith(FRAGMENT_PREFIX):
                applied_bytes, data = decode_fragment(each.data)
                pending.append(data)
        applied = () if self.fragments is None else self.fragments.chunks(applied_bytes, FRAGMENT_BYTES)
        try:
            spool = Spool(self._store.copy.directory)
            for data in chain(applied, reversed(pending)):
                spool.append(data)
            return spool.size != entry.fragment_bytes or _has_function(portability, spool, entry.body)
        except OSError:  # A snapshot is right in any case.
            return True

    def add_fragment(self, offset: int, data: bytes, term: int) -> None:
        try:
            if not offset:
                self.fragments, self.fragment_term = Spool(self._store.copy.directory), term
            if self.fragments is not None:
                self.fragments.append(data)
        except OSError as error:
            raise disk_failure(self._store.copy.directory, error) from error

    def replay(self, entry: Executed, index: int) -> bytes:
        if not entry.takes_long:
            return self._run(self._store.copy, entry, index) if entry.body else b""
        result, self._result = self._result, None
        if result is None:
            raise TakesLong(partial(self._replay_beside, entry, index))
        if entry.subject is Subject.UPGRADES:
            self.upgrades += msgspec.msgpack.decode(result, type=list[int])
        return result

    async def _replay_beside(self, entry: Executed, index: int, in_thread: InThread) -> list[object]:
        store = self._store
        copy = store.load(()) if entry.subject is Subject.SCHEMA else store.copy
        with copy.frozen_for_queries():
            self._result = await in_thread(self._run, copy, entry, index)
        store.replace(copy)
        return []

    def _run(self, copy: WorkingCopy, entry: Executed, index: int) -> bytes:
        fragments = None
        if entry.fragment_bytes:
            fragments, self.fragments = self.fragments, None
            if fragments is None or fragments.size != entry.fragment_bytes:
                raise self._diverged(index, "a part of its transaction is missing")

        def run_statements() -> bytes:
            for frame in frames_in(fragments, entry.body):
                for each in statements_of(frame, memoryview(entry.call)):
                    copy.is_written = True
                    if difference := copy.writer.replay(frame.texts[each.text], each):
                        raise self._diverged(index, f"{frame.texts[each.text]!r:.200}: {difference}")
            return frame.result

        copy.is_written |= entry.subject is not Subject.COMMAND
        try:
            return copy.replay(run_statements, migrates=entry.subject is not Subject.COMMAND)
        except sqlite3.IntegrityError as error:
            raise self._diverged(index, str(error)) from None
        except OSError as error:
            raise disk_failure(copy.directory, error) from error

    def _diverged(self, index: int, difference: str) -> Diverged:
        self.has_diverged = True
        error = Diverged(
            f"the entry at index {index} has another outcome here than on its leader ({difference}). This "
            "member takes the state of one that has applied it. If none has, and SQLite has changed, start "
            "the members with the previous SQLite, wait until they are healthy, and stop them cleanly. "
            f"Otherwise, restore the result of `oarlock replica backup --until {index - 1}`, which loses all "
            "later commands, even acknowledged ones"
        )
        error.difference = difference
        return error


def _has_function(portability: Portability, fragments: Spool | None, body: bytes) -> bool:
    return any(portability.function_in(sql) for each in frames_in(fragments, body) for sql in each.texts)
