"""`roll_forward`: computes the state that a backup and the pieces after it lead to, as another backup."""

import math
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from datetime import datetime
from functools import partial
from hashlib import blake2b
from itertools import batched, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

from msgspec.structs import replace

from oarlock.errors import IncompatibleCode, StorageError, UsageError
from oarlock.library.backup.catalog import Listed
from oarlock.library.backup.chain import Interruption, Stretch, follow
from oarlock.library.backup.pieces import ListedPiece, Piece, Writer
from oarlock.library.backup.store import BackupStore
from oarlock.library.backup.writers import unchanged_commands
from oarlock.library.backup_file import BackupFile, describe_capture, write_backup
from oarlock.library.builds.tracker import describe
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.excuses import Excuses
from oarlock.library.consistency.replay_check import state_sums
from oarlock.library.versions.logged_calls import call_in
from oarlock.machine import CaptureFailed, Command, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.tenure import BEGIN_TENURE_PREFIX, decode_tenure, runs_application
from oarlock.machine.fingerprints import SUM_BYTES, conflicts
from oarlock.machine.ports import Diverged
from oarlock.machine.snapshots.state_sums import BYTES, comparable, parse_sums
from oarlock.machine.versions import mark_of
from oarlock.node.history import landmark_of
from oarlock.raft.membership import decode_configuration
from oarlock.raft.types import COMMAND, CONFIGURATION, Entry
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.status import moment

if TYPE_CHECKING:
    from oarlock.sqlite.statement_log import SqliteLog

_BATCH_ENTRIES = 256
_NO_RESULT = bytes(SUM_BYTES)

type Until = int | datetime | None
type Replayer = CheckedMachine | StateMachine | None
"""What replays the pieces of objects: a member's state machine, or an instance that a tool has got."""


class Reached(NamedTuple):
    """The state at which a restore from a location ends."""

    backup: BackupFile
    date: float
    """The Unix time of its last entry."""
    digest: str = ""
    """Equal for all that have computed this state, although their files may differ; "" if none has."""
    loss: str = ""
    """Why later entries are lost, if that is known."""

    @property
    def summary(self) -> str:
        date = f", of {moment(math.ceil(self.date))}" if self.date else ""
        return f"the state up to index {self.backup.snapshot.index}{date}"


def roll_forward(
    store: BackupStore,
    base: Listed,
    pieces: Sequence[ListedPiece],
    machine: Replayer,
    directory: Path,
    *,
    until: Until = None,
    accept_loss: bool = False,
) -> Reached:
    """Apply the pieces after a backup, and write the state to a file in an empty directory. Blocks.

    Raises:
        UsageError: Later entries would be lost, and that is not accepted.
        IncompatibleCode: This code may compute another state than the cluster had.
        StorageError: The backup is damaged, or the store or the disk has failed.
    """
    backup, loss = store.open(base.name), ""
    stretches = partial(follow, backup, pieces, partial(store.read_piece, base.history))
    with closing(_Replay(backup, machine, directory)) as replay:
        try:
            replay.run(stretches(), until)
        except Interruption as stop:
            if not (stop.is_at_end or accept_loss):
                raise UsageError(
                    f"the log in {store.name} can only be restored up to index {stop.index}, because {stop}. "
                    f"To accept the loss of all later writes, run `oarlock replica restore {store.name} "
                    "--accept-loss` with each member's arguments, or pass accept_loss=True"
                ) from None
            if replay.is_past_stop:
                replay.rewind()
                replay.run(stretches(), stop.index)
            loss = f"later writes are lost, because {stop}"
        except _OtherCode as refusal:
            raise IncompatibleCode(
                f"the log in {store.name} cannot be restored with this code: {refusal}. To lose all writes "
                f"from that entry on instead, run `oarlock replica restore {store.name} --until "
                f"{refusal.index - 1}` with each member's arguments"
            ) from None
        return replay.save()._replace(loss=loss)


class _OtherCode(Exception):
    """An entry needs other code, which is no reason to lose it."""

    def __init__(self, cause: str, index: int) -> None:
        super().__init__(cause)
        self.index = index


class _Replay:
    """Applies entries to the state of a backup, which it only loads if there are any.

    Attributes:
        is_past_stop: Whether the state includes a part of a batch that has failed.
    """

    def __init__(self, backup: BackupFile, given: Replayer, directory: Path) -> None:
        self._backup, self._given, self._directory = backup, given, directory
        self._position = backup.snapshot
        self._last: tuple[Entry, float] | None = None
        """The last entry that was applied, and its date."""
        self._opened = ExitStack()
        self._machine: CheckedMachine | None = None
        self._excuses: Excuses | None = None
        self.is_past_stop = False

    def close(self) -> None:
        self._opened.close()

    def rewind(self) -> None:
        self._position, self._last, self.is_past_stop = self._backup.snapshot, None, False

    def run(self, stretches: Iterator[Stretch], until: Until) -> None:
        """Raises `Interruption` or `_OtherCode`."""
        while self._position.index != until and (stretch := next(stretches, None)) is not None:
            piece, first, last = stretch
            entries = piece.between(first, min(last, until) if isinstance(until, int) else last)
            if isinstance(until, datetime):
                time = until.timestamp()
                entries = [*takewhile(lambda each: piece.date_of(each) <= time, entries)]  # noqa: B023
            if entries:
                self._apply_all(piece, entries)
            if self._position.index < last:
                return

    def _load(self, writer: Writer) -> CheckedMachine:
        if self._machine is None:
            self._machine = self._database() if writer.engine else self._objects(writer)
            if isinstance(self._machine.adapter.backend, ObjectBackend):
                self._excuses = Excuses(self._machine.adapter)
        if self._last is None:
            adapter, failures = self._machine.adapter, list[StorageError]()
            try:
                prepared = adapter.prepare(_noting(self._backup.chunks(), failures))
            finally:
                if failures:  # A decoder may have blamed the class for it.
                    raise failures[0]
            adapter.install(prepared, self._position.index)
        return self._machine

    def _objects(self, writer: Writer) -> CheckedMachine:
        if isinstance(given := self._given, CheckedMachine):
            return given
        is_ours = type(given).__module__.startswith("oarlock.")
        if given is None or (is_ours and type(given).__name__ != writer.machine):
            raise UsageError(
                f"the log has commands that only the class {writer.machine} can run: name it with --machine "
                "MODULE:CLASS, or pass a new instance as machine="
            )
        return CheckedMachine(MachineAdapter(given), None, build=writer.build)

    def _database(self) -> CheckedMachine:
        """Return a class that only applies statements, so that the program's own version does not matter."""
        from oarlock.sqlite.stand_in import schema_in, stand_in  # Some Pythons have no `sqlite3`.

        adapter = MachineAdapter(stand_in(schema_in(self._backup.chunks()))())
        self._opened.callback(adapter.close)
        machine = CheckedMachine(adapter, None)
        adapter.backend.open(str(self._directory), is_new=True)
        return machine

    def _apply_all(self, piece: Piece, entries: list[Entry]) -> None:
        machine, writer = self._load(piece.writer), piece.writer
        unchanged = unchanged_commands(machine, writer, knows_build=machine is self._given)
        has_other_engine = writer.engine != machine.adapter.backend.engine
        # Whether a statement is portable depends on the tables, which the entry before it may change.
        for batch in batched(entries, 1 if has_other_engine else _BATCH_ENTRIES, strict=False):
            commands = [_command_of(each) for each in batch if each.kind is COMMAND]
            if has_other_engine:
                _check_portable(machine.adapter, writer, commands)
            if unchanged is not None:
                _check_unchanged(piece, commands, unchanged)
            self.is_past_stop = True
            _check_tenures(commands)
            self._apply(machine.adapter, piece, commands, batch[0].index, batch[-1].index)
            self.is_past_stop = False
            self._advance(piece, batch)

    def _apply(
        self, adapter: MachineAdapter, piece: Piece, commands: list[Command], first: int, last: int
    ) -> None:
        fingerprints, recorded = adapter.fingerprints, piece.results_between(first, last)
        if self._excuses is not None:
            fingerprints.observe(partial(_note_result, adapter, self._excuses, piece))
        try:
            apply_inline(adapter, commands, last)
        except (IncompatibleCode, MemoryError, RecursionError, SystemExit) as error:
            index = next((each.index for each in commands if each.index > fingerprints.last), last)
            if isinstance(error, Diverged):
                cause = f"a later entry has another outcome than on its leader ({error.difference})"
                raise Interruption(cause, index - 1) from None
            cause = " ".join([str(error) or type(error).__name__, *getattr(error, "__notes__", ())])
            raise _OtherCode(cause.rstrip("."), index) from None
        finally:
            fingerprints.observe(None)
        for place in conflicts(fingerprints.between(first, last) or b"", recorded):
            index, name = first + place, "".join(fingerprints.names(first + place, first + place))
            if not self._may_differ(adapter, piece, index, name):
                subject = f"the command {name or 'in a session'} at index {index}"
                raise Interruption(f"{subject} has another result than when it first ran", index - 1)

    def _may_differ(self, adapter: MachineAdapter, piece: Piece, index: int, name: str) -> bool:
        [entry] = piece.between(index, index)
        is_skipped = mark_of(index, entry.data[TAG_BYTES:]) in adapter.commands.declared.skip
        if is_skipped or piece.results_between(index, index) == _NO_RESULT:
            return True
        return self._excuses is not None and self._excuses.covers(name, index)

    def _advance(self, piece: Piece, batch: Sequence[Entry]) -> None:
        last = batch[-1]
        self._position = replace(self._position, index=last.index, term=last.term, time=last.time)
        self._last = last, piece.date_of(last)
        for each in batch:
            if each.kind is CONFIGURATION:
                configuration = decode_configuration(each.data)
                self._position = replace(
                    self._position, configuration=configuration, configuration_index=each.index
                )

    def save(self) -> Reached:
        backup = self._backup
        if self._machine is None or self._last is None:
            return Reached(backup, backup.label.date)
        adapter, (last, date), path = self._machine.adapter, self._last, self._directory / "state"
        try:
            content = backup.footer.stored.checksum, landmark_of(last), _comparable_sums(adapter)
            with closing(self._machine.snapshots.snapshot(whole=True)) as capture:
                label = describe_capture(adapter, capture)
                write_backup(
                    path,
                    self._position,
                    capture.chunks(),
                    lambda: replace(label(), history=backup.label.history),
                )
        except CaptureFailed as error:
            raise UsageError(
                f"the state at index {last.index} cannot be saved: {error}. Correct that, or restore an "
                f"earlier one with --until, or the file {backup.name}"
            ) from None
        return Reached(BackupFile.at(path), date, blake2b(repr(content).encode()).hexdigest())


def _command_of(entry: Entry) -> Command:
    return Command(entry.index, entry.term, entry.data[TAG_BYTES:], None, entry.time)


def _noting(chunks: Iterator[bytes], failures: list[StorageError]) -> Iterator[bytes]:
    try:
        yield from chunks
    except StorageError as error:
        failures.append(error)
        raise


def _note_result(adapter: MachineAdapter, excuses: Excuses, piece: Piece, index: int, result: object) -> None:
    if (recorded := piece.results_between(index, index)) != adapter.fingerprints.between(index, index):
        excuses.note_other_result(index, result, recorded)


def _check_portable(adapter: MachineAdapter, writer: Writer, commands: list[Command]) -> None:
    log = cast("SqliteLog | None", adapter.backend.statement_log)
    for each in commands:
        if log is not None and log.may_differ(each.data):
            raise _OtherCode(
                f"the entry at index {each.index} ran on {writer.engine}, and {adapter.backend.engine} may "
                f"compute other values from it. Restore it with a Python that has {writer.engine}",
                each.index,
            )


def _check_unchanged(piece: Piece, commands: list[Command], unchanged: set[str]) -> None:
    for each in commands:
        has_run = piece.results_between(each.index, each.index) != _NO_RESULT
        call = call_in(each.data) if has_run else None
        if call is not None and runs_application(call.name) and call.name not in unchanged:
            raise _OtherCode(
                f"the command {call.name} at index {each.index} ran with other code "
                f"({piece.writer.machine}, {describe(piece.writer.build)}). Restore it with the code, the "
                "settings and the Python of that time, and deploy this code afterwards",
                each.index,
            )


def _check_tenures(commands: list[Command]) -> None:
    for each in commands:
        if each.data.startswith(BEGIN_TENURE_PREFIX) and decode_tenure(each.data).accepted_by:
            cause = f"an operator had the commands before index {each.index} executed again by another build"
            raise Interruption(cause, each.index - 1)


def _comparable_sums(adapter: MachineAdapter) -> list[tuple[str, int]]:
    """Return the checksums of the state that neither a host's settings nor the order of a set affect."""
    own = parse_sums(state_sums(adapter))
    encoded_otherwise = {key: each + (key.column == BYTES) for key, each in own.items()}
    sums = comparable({0: own, 1: encoded_otherwise}, ordered=False)[0]
    return sorted((repr(key), each) for key, each in sums.items())
