"""`Past`: computes an earlier state of a member again, from its snapshots, its log and its archive.

A result is only the past if the code does what the member's code did then. The results and the checksums of
the state have to be the recorded ones. A later checksum proves nothing, because a deletion erases every
difference. So the commands that follow the last equal checksum must also have the recorded code.

Logged statements need no code at all: see `Past.database_class`.
"""

import logging
from collections.abc import Callable, Container, Iterator
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from oarlock.errors import DataDirError, IncompatibleCode, StorageError, UsageError
from oarlock.library.backup_file import ReadOnlyFiles
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_files import RecordedChecksums, read_all_checksums
from oarlock.library.consistency.randomness_in_commands import randomness_warnings
from oarlock.library.consistency.replay_check import NAMES_MAX, ReplayCheck, engine_in
from oarlock.library.past.dates import Dates
from oarlock.library.versions.code_identity import Code, had_same_files
from oarlock.library.versions.code_rules import ReplayDiffers
from oarlock.library.versions.logged_calls import call_in, describe, executed_command_in
from oarlock.machine import Command, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.ports import Chunks
from oarlock.machine.versions import SWITCH
from oarlock.raft.membership import decode_configuration
from oarlock.raft.types import COMMAND, CONFIGURATION, NO_SNAPSHOT, Entry, Snapshot
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.storage import DataDir
from oarlock.storage.datadir import unusable
from oarlock.storage.stored_log import StoredLog

_log = logging.getLogger("oarlock.library")

_BATCH_ENTRIES = 256
NAME_THE_CLASS = "name the class that the member runs, as in --machine shop:Shop"


class NeedsClass(UsageError):
    """An earlier state depends on commands that only the member's class can run."""


def command_of(entry: Entry, request: Any = None) -> Command:
    return Command(entry.index, entry.term, entry.data[TAG_BYTES:], request, entry.time)


class Past:
    """What the data directory of a member tells. Nothing is changed, and the member may be running.

    All methods block, and can raise `StorageError`.
    """

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        with self._reading():
            if (identity := DataDir.identity(data_dir, ReadOnlyFiles())) is None:
                raise DataDirError(f"{data_dir}: this is not a member's data directory")
            # The checksums come first, so that the log has every entry that they mention.
            self.recorded = read_all_checksums(data_dir, identity.ids[1])
            self.log = StoredLog(ReadOnlyFiles(), data_dir, identity.ids[1], self.recorded.last)
            self.snapshots = self.log.snapshots()
        self.dates = Dates(self.recorded)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise unusable(self.data_dir, error) from None

    def entries(self, after: int = 0) -> Iterator[Entry]:
        """See `StoredLog.entries`."""
        with self._reading():
            yield from self.log.entries(after)

    @cached_property
    def earliest(self) -> int:
        """The lowest index whose state can be rebuilt."""
        newest = max(self.snapshots, default=0)
        first = next((entry.index for entry in self.entries()), newest + 1)
        return min((each for each in (0, *self.snapshots) if each + 1 >= first), default=newest)

    def base_of(self, index: int | None) -> int:
        """Return the index of the last snapshot, of all or up to an index, or 0."""
        return max((each for each in self.snapshots if index is None or each <= index), default=0)

    def is_all_in_snapshot(self) -> bool:
        """Return whether the newest snapshot is known to include every command in the log."""
        if not self.snapshots:
            return False
        index = self.snapshots[-1]
        for entry in self.entries(index):
            if entry.kind is COMMAND or entry.index != index + 1:
                return False
            index += 1
        return index >= self.recorded.last

    def is_all_committed(self) -> bool:
        """Return whether every command in the log is known to be committed."""
        return not any(each.kind is COMMAND for each in self.entries(self.log.commit_index))

    def database_class(self) -> type[StateMachine] | None:
        """Return a class without commands that applies the member's statements, if it has a database."""
        path = self.data_dir / "sqlite" / "schema.sql"
        with self._reading():
            if not path.exists():
                return None
            stored = path.read_bytes().decode(errors="replace")
        from oarlock.sqlite.stand_in import stand_in

        return stand_in(stored)

    def load(self, adapter: MachineAdapter, until: int | None) -> Snapshot:
        """Install the last snapshot, of all or up to an index. Do nothing if there is none."""
        adapter.backend.check_directory(str(self.data_dir))
        while index := self.base_of(until):
            with self._reading():
                try:
                    snapshot, reader = self.log.open_snapshot(index)
                except FileNotFoundError:  # The member has replaced it, and archives only some snapshots.
                    self.snapshots = self.log.snapshots()
                    if index in self.snapshots:
                        raise
                    continue
            with closing(reader):
                install(adapter, self.data_dir, Chunks(reader.pieces), index)
            return snapshot
        return NO_SNAPSHOT

    def state_at(self, adapter: MachineAdapter, index: int) -> Rerun:
        """Bring a state machine from its initial state to the one that the member had at an index.

        Raises:
            UsageError: The member does not have this index.
            IncompatibleCode: The code cannot be trusted to reproduce that state.
        """
        if index < self.earliest and index not in self.snapshots:
            raise UsageError(
                f"{self.data_dir}: the member can only go back to index {self.earliest}, not to {index}. "
                "Another member may have older data"
            )
        rerun = self.rerun(adapter, index, index)
        try:
            rerun.run(index)
            rerun.confirm()
            if rerun.ran_on:
                self._reach_next_checksum(adapter, rerun)
                adapter.reset()
                (rerun := self.rerun(adapter, index, index)).run(index)
        except IncompatibleCode as error:
            raise IncompatibleCode(f"{error}. To get the state of that time, use {rerun.remedy()}") from None
        return rerun

    def _reach_next_checksum(self, adapter: MachineAdapter, rerun: Rerun) -> None:
        """Go on to the next checksum of the state. The same source can behave otherwise here."""
        index = rerun.position.index
        if later := min((each for each in self.recorded.states if each > index), default=0):
            checked = CheckedMachine(adapter, None)
            Rerun(self, checked, rerun.position, self.recorded.between(index, later)).run(later)
            if checked.replay.equal_at == later:
                return
        raise IncompatibleCode(
            f"the entries up to index {index} ran on {rerun.ran_on}, and no checksum shows that they "
            "have the same effect on this one"
        )

    def rerun(self, adapter: MachineAdapter, start: int, until: int) -> Rerun:
        """Load the last snapshot up to `start` into a new state machine, to apply entries up to `until`."""
        checked = CheckedMachine(adapter, None)
        base = self.load(adapter, start)
        return Rerun(self, checked, base, self.recorded.between(base.index, until))


def install(adapter: MachineAdapter, source: Path, chunks: Iterator[bytes] | Chunks, index: int) -> None:
    """Replace the state with that of a snapshot. Raises `IncompatibleCode` or `StorageError`."""
    if not adapter.can_restore:
        label = adapter.commands.label
        raise IncompatibleCode(f"{source}: {label} needs `snapshot` and `restore` to load it")
    adapter.install(adapter.prepare(chunks), index)


class Rerun:
    """Applies a member's committed entries to a state machine again, and compares the effects.

    Args:
        base: Describes the state that the machine has.
        code: See `ReplayCheck`.

    Attributes:
        position: Describes the state that the machine has reached.
        snapshots: Captures that state.
        commands: How many commands were applied.
        compared: How many of them had a recorded result.
        ran_on: The Python or the Oarlock that has run the entries that `confirm` could not verify, if it is
            another than this one; otherwise "".
    """

    def __init__(
        self,
        past: Past,
        checked: CheckedMachine,
        base: Snapshot,
        recorded: RecordedChecksums,
        code: Code | None = None,
    ) -> None:
        self._past = past
        self._checked, self.snapshots = checked, checked.snapshots
        self._recorded = recorded
        self._ranges = recorded.ranges()
        self.position = base
        self.commands = self.compared = 0
        self.ran_on = ""
        checked.expect(ReplayCheck(checked.adapter, recorded, code))

    @property
    def _is_built_in(self) -> bool:
        """Whether the class is Oarlock's own, whose logged commands do the same in every release."""
        return type(self._checked.adapter.backend.machine).__module__.startswith("oarlock.")

    def run(
        self,
        until: int | None,
        wanted: Container[int] = (),
        on_outcome: Callable[[int, Any, bool], None] = lambda index, outcome, is_retry: None,
        repeat: Callable[[Command], bool] | None = None,
    ) -> None:
        """Apply the entries up to an index, or all committed ones. Raises `IncompatibleCode`.

        Args:
            wanted: The indexes for which `on_outcome` gets the result or the exception, if that is certain.
                It also learns whether the command is a retry in a session, which is not executed again.
            repeat: Gets each command that only the leader has run, just before its statements are applied.
                It returns whether it has compared the result.
        """
        batch: list[Entry] = []
        for entry in self._committed(until):
            self._prepare(entry, batch, repeat)
            if entry.index in wanted:
                self._apply(batch)  # It may hold the first attempt.
                is_retry = self._is_retry(entry)
                [outcome] = self._apply([entry], self._request_for(entry, is_retry))
                if self._is_built_in or self._has_result(entry.index):
                    on_outcome(entry.index, outcome, is_retry)
            else:
                batch.append(entry)
                if len(batch) >= _BATCH_ENTRIES:
                    self._apply(batch)
        self._apply(batch)

    def _prepare(self, entry: Entry, batch: list[Entry], repeat: Callable[[Command], bool] | None) -> None:
        """Do what a database needs before an entry. `batch` has the earlier ones that are still to apply."""
        adapter = self._checked.adapter
        if entry.kind is not COMMAND or adapter.executor is None:
            return
        command = command_of(entry)
        if repeat is not None and executed_command_in(command.data):
            self._apply(batch)
            self.compared += repeat(command) - self._has_result(entry.index)
        elif self._is_built_in and adapter.execution.replay_runs_code:  # compat-data: 0.7
            self._apply(batch)  # It may raise the feature level.
            call = call_in(command.data)
            if call is not None and runs_application(call.name) and adapter.execution.replay_runs_code:
                raise NeedsClass(f"the entry at index {entry.index} has no statements: {NAME_THE_CLASS}")

    def _request_for(self, entry: Entry, is_retry: bool) -> Any:
        """Ask for the result of a retry in its encoded form, because the class may lack the command."""
        return call_in(command_of(entry).data) if is_retry else True

    def _is_retry(self, entry: Entry) -> bool:
        call = call_in(command_of(entry).data)
        return call is not None and self._checked.adapter.has_outcome(call.session, call.serial)

    def _committed(self, until: int | None) -> Iterator[Entry]:
        past, index = self._past, self.position.index
        for entry in takewhile(lambda each: each.index <= past.log.commit_index, past.entries(index)):
            if index == until:
                return
            if entry.index != index + 1:
                raise StorageError(
                    f"{past.data_dir}: the entries from index {index + 1} to {entry.index - 1} are missing. "
                    "Another member may have them"
                )
            index += 1
            yield entry
        if index < min(self._recorded.last, until or self._recorded.last):
            raise StorageError(
                f"{past.data_dir}: the log ends at index {index}, although the member has applied more"
            )
        if until is not None and index < until:
            raise UsageError(f"{past.data_dir}: the last committed entry is at index {index}, not at {until}")

    def _apply(self, batch: list[Entry], request: Any = None) -> list[Any]:
        """Apply and remove some entries. With a `request`, the result of the last one is kept."""
        if not batch:
            return []
        last = batch[-1]
        commands = [
            command_of(each, request if each is last else None) for each in batch if each.kind is COMMAND
        ]
        try:
            results = apply_inline(self._checked, commands, last.index)
        except ReplayDiffers as error:
            offending = [describe(each) for each in commands if each.index == error.index]
            raise IncompatibleCode(": ".join([error.difference, *offending])) from None
        self.commands += len(commands)
        self.compared += sum(self._has_result(each.index) for each in commands)
        self.position = replace(self.position, index=last.index, term=last.term, time=last.time)
        for each in batch:
            if each.kind is CONFIGURATION:
                configuration = decode_configuration(each.data)
                self.position = replace(
                    self.position, configuration=configuration, configuration_index=each.index
                )
        batch.clear()
        return results

    def _has_result(self, index: int) -> bool:
        return any(index in each for each in self._ranges)

    def confirm(self) -> None:
        """Raise `IncompatibleCode` unless the state that was reached is known to be the member's."""
        check, index = self._checked.replay, self.position.index
        first, names = check.equal_at + 1, check.ran()
        if self._is_built_in or check.needs_no_code or first > index or not (names or first == 1):
            return
        entries = f"the entries from index {first} to {index}"
        codes = self._recorded.codes_from(first)
        if None in codes or not any(first in each and index in each for each in self._ranges):
            raise IncompatibleCode(f"the member has no record of what {entries} did{self._instead()}")
        unproven = f"no checksum shows that {entries} still have the same effect{self._instead()}"
        for earlier in filter(None, codes):
            if other := self._other_release(earlier):
                self.ran_on = other
            elif changed := _changes(self._checked.code, earlier, names, from_start=first == 1):
                verdict = "has changed"
                if earlier.python != (python := self._checked.code.python):
                    verdict = f"may have changed (it ran on {earlier.python}, and now runs on {python})"
                raise IncompatibleCode(
                    f"the code of {', '.join(changed[:NAMES_MAX])} {verdict}, and {unproven}"
                )
            if self._has_other_settings(earlier):
                raise IncompatibleCode(f"the member ran with other settings, and {unproven}")
        with suppress(Exception):  # Looking at a program can run any of its code, and this is only advice.
            for each in randomness_warnings(self._checked.adapter):
                _log.warning(
                    "the state at index %d may differ from the member's%s: %s", index, self._instead(), each
                )

    def remedy(self) -> str:
        """Name what could reproduce the entries that have had another effect."""
        check, own = self._checked.replay, self._checked.adapter.backend.engine
        codes = [*filter(None, self._recorded.codes_from(check.equal_at + 1))]
        others = [each for code in codes if (each := engine_in(code.python)) not in ("", own)]
        if others and check.needs_no_code:
            return f"a Python with {others[0]}, which the member ran then. This one has {own}"
        if any(code.python != self._checked.code.python or self._other_release(code) for code in codes):
            return "the code that the member ran then, with the Python and the Oarlock of that time"
        return "the code that the member ran then"

    def _other_release(self, earlier: Code) -> str:
        """Name the Python or the Oarlock that has given the present source files other checksums, if any."""
        code = self._checked.code
        has_same_files = code.whole == earlier.whole or code.sources == earlier.sources
        if has_same_files and code.is_comparable(earlier):
            return ""
        if not (has_same_files or had_same_files(earlier, self._checked.adapter)):
            return ""
        return "another release of Oarlock" if earlier.python == code.python else earlier.python

    def _has_other_settings(self, earlier: Code) -> bool:
        code = self._checked.code
        if code.whole == earlier.whole:
            return False
        is_same_program = (code.sources, code.commands) == (earlier.sources, earlier.commands)
        if is_same_program and code.is_comparable(earlier):
            return True
        return bool(self._checked.adapter.backend.changed_settings)

    def _instead(self) -> str:
        equal_at = self._checked.replay.equal_at
        return f" (the state at index {equal_at} is certain)" if equal_at else ""


def _changes(code: Code, earlier: Code, names: list[str], *, from_start: bool) -> list[str]:
    """Return what may behave differently, of the commands that have run, the constructor and the upgrades."""
    is_edited = code.whole != earlier.whole and code.sources != earlier.sources
    # The commands of a low-level `Machine` all run its method `apply`.
    changed = [each for each in (*names, "apply") if code.commands.get(each) != earlier.commands.get(each)]
    return changed or (["the class"] if is_edited and (from_start or SWITCH in names) else [])
