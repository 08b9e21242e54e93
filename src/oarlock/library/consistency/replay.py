"""Reads the log of a stopped `Replica`, to list its commands or to replay them with new code."""

from __future__ import annotations

import reprlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import msgspec

from oarlock.errors import DECODE_ERRORS, DataDirError, IncompatibleCode
from oarlock.library.backups import ReadOnlyFiles, read_backup
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_files import DIRECTORY, RecordedChecksums, read_checksums
from oarlock.library.consistency.code_rules import ReplayDiffers
from oarlock.library.consistency.replay_check import ReplayCheck
from oarlock.machine import CaptureFailed, Command, Machine, MachineAdapter, StateMachine
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.machine.values.calls import decode_call
from oarlock.machine.versions import encode_switch, mark_of
from oarlock.raft.types import COMMAND, Entry
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.storage import DataDir, DiskSnapshots
from oarlock.storage.datadir import unusable
from oarlock.storage.recovery import recover

_ALL = 1 << 62
_shortened = reprlib.Repr()
_shortened.maxstring = _shortened.maxother = 60


class Replayed(msgspec.Struct, frozen=True):
    """The summary of a successful `replay`."""

    commands: int
    """Number of commands that were applied."""
    compared: int
    """Number of applied commands that had a recorded result."""
    version: int
    """The final version of the state machine."""


class StoredLog(NamedTuple):
    """The log and the newest snapshot in a data directory."""

    entries: Sequence[Entry]
    commit_index: int
    snapshot_index: int
    recorded: RecordedChecksums

    def commands(self, after: int = 0) -> Iterator[Command]:
        for entry in self.entries:
            if entry.kind is COMMAND and entry.index > after:
                yield Command(entry.index, entry.term, entry.data[TAG_BYTES:], None, entry.time)


def newest_snapshot(data_dir: Path) -> Path:
    """Return the file with a member's newest snapshot, which has the format of a backup."""
    return data_dir / "snapshots" / f"{DiskSnapshots(data_dir / 'snapshots').newest_index():016x}.snap"


def read_log(data_dir: Path) -> StoredLog:
    """Read a data directory without changing it. Raises `StorageError`."""
    files = ReadOnlyFiles()
    try:
        identity = DataDir.identity(data_dir)
        if identity is None:
            raise DataDirError(f"{data_dir}: this is not a member's data directory")
        index = DiskSnapshots(data_dir / "snapshots", files=files).newest_index()
        log, tail = recover(files, data_dir / "wal", snapshot_index=index, entries_kept=_ALL, repair=False)
        if tail is not None:
            tail.file.close()
        recorded = read_checksums(data_dir / DIRECTORY, identity.ids[1])
    except OSError as error:
        raise unusable(data_dir, error) from None
    found = log.recovered
    # The member has recorded only what was committed.
    return StoredLog(found.entries, max(found.hard_state.commit_index, recorded.last, index), index, recorded)


def is_call(command: Command) -> bool:
    """Return whether a command belongs to a `Replica` rather than to the key-value store."""
    try:
        decode_call(command.data)
    except DECODE_ERRORS:
        return False
    return True


def describe(command: Command) -> str:
    """Describe a logged command as a call, on one line and with shortened arguments."""
    if not is_call(command):
        return f"{len(command.data)} bytes that are not the call of a command"
    call = decode_call(command.data)
    shown = []
    for raw in call.arguments:
        try:
            shown.append(_shortened.repr(msgspec.msgpack.decode(raw)))
        except (TypeError, *DECODE_ERRORS):
            shown.append(f"<{len(raw)} bytes>")
    name = call.name if call.name.isprintable() else repr(call.name)
    return f"{name}({', '.join(shown)})" + (f" in session {call.session}" if call.session else "")


def listing(log: StoredLog, commands: Iterable[Command]) -> Iterator[str]:
    """Yield a line for each command, with the identifier that `skip` accepts, the term and the call."""
    for command in commands:
        state = "" if command.index <= log.commit_index else "  (not known to be committed)"
        yield f"{mark_of(command.index, command.data)}  term {command.term}  {describe(command)}{state}"


def replay(machine: StateMachine | Machine, path: Path | str) -> Replayed:
    """Test new code against a backup or a copy of a data directory, without modifying it. Blocks.

    The function loads the snapshot, applies the log after it, and compares each result with the recorded
    result. If the log was never compacted, the function applies the whole log instead of loading a snapshot.
    Finally, the function runs any pending version upgrades, and checks that a snapshot can be written. A
    backup contains only a snapshot, so no commands are replayed from it.

    Args:
        machine: The state machine, in its initial state. On return, `machine` holds the replayed state.

    Raises:
        IncompatibleCode: A command behaves differently or is missing, or the snapshot is incompatible with
            the class. The error message names the first incompatible command.
        StorageError: The files cannot be read.
    """
    path, adapter = Path(path), MachineAdapter(machine)
    commands: list[Command] = []
    recorded = RecordedChecksums()
    if path.is_dir():
        log = read_log(path)
        recorded = log.recorded
        if log.snapshot_index:
            _load(adapter, newest_snapshot(path))
            if log.entries and log.entries[0].index == 1 and isinstance(machine, StateMachine):
                adapter.reset()
        commands = [each for each in log.commands(adapter.applied_index) if each.index <= log.commit_index]
    else:
        _load(adapter, path)
    ranges = [range(first, first + len(sums) // SUM_BYTES) for first, sums in recorded.results]
    compared = sum(any(command.index in each for each in ranges) for command in commands)
    checked = CheckedMachine(adapter, None)
    checked.expect(ReplayCheck(adapter, recorded))
    try:
        apply_inline(
            checked, commands, max(recorded.last, commands[-1].index if commands else adapter.applied_index)
        )
    except ReplayDiffers as error:
        offending = [describe(each) for each in commands if each.index == error.index]
        raise IncompatibleCode(": ".join([error.difference, *offending])) from None
    index = adapter.applied_index + 1
    if adapter.version < adapter.code_version:
        adapter.apply([Command(index, 0, encode_switch(adapter.code_version))], index)
    try:
        if adapter.snapshots_enabled:
            with closing(adapter.capture()) as capture:
                sum(map(len, capture.chunks()))
    except CaptureFailed as error:
        raise IncompatibleCode(str(error)) from error
    return Replayed(len(commands), compared, adapter.version)


def _load(adapter: MachineAdapter, file: Path) -> None:
    if not adapter.can_restore:
        raise IncompatibleCode(f"{file}: {adapter.commands.label} needs `snapshot` and `restore` to load it")
    snapshot, chunks = read_backup(file)
    adapter.install(adapter.prepare(chunks), snapshot.index)
