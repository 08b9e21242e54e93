"""`replay`: applies the log of a `Replica` again, to try new code on it or to get an earlier state."""

import logging
from collections.abc import Callable
from contextlib import closing
from datetime import datetime
from pathlib import Path

import msgspec

from oarlock.errors import IncompatibleCode, UsageError
from oarlock.library.backup_file import read_backup
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_files import RecordedChecksums
from oarlock.library.past.past import Past, Rerun, install
from oarlock.library.past.points import index_of, parse_point
from oarlock.library.versions.logged_calls import describe
from oarlock.machine import Capture, CaptureFailed, Command, Machine, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.backends.entries import decode_executed
from oarlock.machine.built_in.tenure import stamped
from oarlock.machine.execution.on_leader.executor import as_logged
from oarlock.machine.execution.on_leader.operator_sql import OPERATOR_SQL
from oarlock.machine.values.calls import decode_call
from oarlock.machine.versions import encode_switch
from oarlock.raft.types import NO_SNAPSHOT
from oarlock.storage import DiskSnapshots
from oarlock.storage.segment import segment_name
from oarlock.storage.snapshots import snapshot_name

_log = logging.getLogger("oarlock.library")


class Replayed(msgspec.Struct, frozen=True):
    """The summary of a successful `replay`."""

    commands: int
    """Number of commands that were applied."""
    compared: int
    """Number of applied commands whose result was compared with a recorded one."""
    version: int
    """The final version of the state machine."""
    index: int = 0
    """The log index of the last entry that the state includes."""


def newest_snapshot(data_dir: Path) -> Path:
    """Return the file with a member's newest snapshot, which has the format of a backup."""
    return data_dir / "snapshots" / snapshot_name(DiskSnapshots(data_dir / "snapshots").newest_index())


def replay(
    machine: StateMachine | Machine, path: Path | str, until: int | str | datetime | None = None
) -> Replayed:
    """Replay a backup or a data directory, to test a class against it or to get an earlier state.

    The function loads the snapshot, applies the log after it, and compares each result with the recorded
    result. If the log was never compacted and the code never changed, it applies the whole log instead.
    Finally, the function runs any pending version upgrades, and checks that a snapshot can be written. A
    backup contains only a snapshot, so no commands are replayed from it. The call blocks, and changes no
    file.

    A `SqliteMachine` gets its state from the logged statements. Without `until`, each call is also run and
    rolled back, to compare it. A warning names the commands that are not repeatable, such as those that read
    the clock.

    Args:
        machine: The state machine, in its initial state. On return, `machine` holds the replayed state.
        path: A backup, or the data directory of a member, which may be running.
        until: Stop after this point, with the state that the member had then. It is a log index, an index
            from `Replica.commands`, a marker from `oarlock inspect`, or a time. The function starts from the
            archive if necessary, and runs no pending upgrades.

    Raises:
        IncompatibleCode: A command behaves differently or is missing, an upgrade fails, or the snapshot is
            incompatible with the class. The error message names the first incompatible command. With `until`,
            this is also raised for a changed command whose effect no recorded checksum confirms.
        UsageError: The data does not include `until`, or the member cannot tell the index of that time.
        StorageError: The files cannot be read, or lack some entries.
    """
    path, adapter = Path(path), MachineAdapter(machine)
    point = None if until is None else parse_point(until)
    if path.is_dir():
        past = Past(path)
        rerun = (
            _rerun_to_end(past, adapter) if point is None else past.state_at(adapter, index_of(past, point))
        )
        commands, compared, capture = rerun.commands, rerun.compared, rerun.snapshots.snapshot
    else:
        snapshot, chunks = read_backup(path)
        if point not in (None, snapshot.index):
            raise UsageError(f"{path} only has the state at index {snapshot.index}: use a data directory")
        install(adapter, path, chunks, snapshot.index)
        commands, compared, capture = 0, 0, adapter.capture
    index = adapter.applied_index
    if point is None:
        _run_upgrades(adapter)
        _try_snapshot(adapter, capture)
    return Replayed(commands, compared, adapter.version, index)


def _rerun_to_end(past: Past, adapter: MachineAdapter) -> Rerun:
    checked = CheckedMachine(adapter, None)
    base = past.load(adapter, None)
    if base.index and isinstance(adapter.backend.machine, StateMachine) and _is_one_run(past):
        adapter.reset()
        base = NO_SNAPSHOT
    recorded = past.recorded.between(base.index, None)
    # Like the member, its own class may give other results than earlier code if the state ends up equal.
    wholes = [each and each.whole for each in recorded.codes_from(base.index + 1)]
    is_deployed = len(set(wholes)) > 1 and wholes[-1] == checked.code.whole
    rerun = Rerun(past, checked, base, recorded, checked.code if is_deployed else None)
    if adapter.executor is None:
        rerun.run(None)
    else:
        _run_with_calls(rerun, checked, recorded)
    if is_deployed and checked.replay.problem:
        raise IncompatibleCode(checked.replay.problem)
    return rerun


def _run_with_calls(rerun: Rerun, checked: CheckedMachine, recorded: RecordedChecksums) -> None:
    """Apply the log of a database, and compare its calls with what the class makes of them."""
    from oarlock.library.past.repeated_calls import CallRepeater  # A Python may lack `sqlite3`.

    repeater, (first, whole) = CallRepeater(checked.adapter), _latest_code(recorded)

    def repeat(command: Command) -> bool:
        logged = repeater.logged(decode_executed(command.data))
        failed = logged.entry.failed
        if command.index < first or logged.refusal or (failed is not None and failed.is_overdue):
            return False
        if repeater.name_of(logged) == OPERATOR_SQL:  # No class has a say in what it does.
            return False
        own = repeater.run(logged.entry)
        difference = own.refusal or repeater.difference(own, logged)
        if not difference:
            return difference is not None
        name = repeater.name_of(own)
        if checked.code.whole == whole:  # The cause is outside the class, or the leader had another one.
            repeater.unrepeatable.add(name)
            return False
        problem = (
            "cannot run with this class" if own.refusal else f"{difference} than when it was first applied"
        )
        failure = "" if own.entry.failed is None else f" ({own.entry.failed.text})"
        raise IncompatibleCode(
            f"the command {name} at index {command.index} {problem}: {describe(command)}{failure}"
        )

    rerun.run(None, repeat=repeat)
    if repeater.unrepeatable:
        _log.warning(
            "these commands are not repeatable, so a change in them may go unnoticed: %s",
            ", ".join(sorted(repeater.unrepeatable)),
        )
    if repeater.partly_compared:
        _log.warning(
            "these commands have other SQL, and the database is too large to compare it after each call: %s",
            ", ".join(sorted(repeater.partly_compared)),
        )


def _latest_code(recorded: RecordedChecksums) -> tuple[int, int | None]:
    """Return the index from which the member has had its latest code, and that code's `Code.whole`."""
    since, latest = 0, None
    for first, code in recorded.codes:
        if code is not None and code.whole != latest:
            since, latest = 0 if latest is None else first, code.whole
    return since, latest


def _is_one_run(past: Past) -> bool:
    """Return whether the member still has its first entries, and has applied all entries with one code."""
    recorded = past.recorded
    return (
        (past.data_dir / "wal" / segment_name(1)).exists()
        and [each.start for each in recorded.ranges()] == [1]
        and recorded.last >= max(past.snapshots)
        and len({each and each.whole for each in recorded.codes_from(1)}) == 1
    )


def _run_upgrades(adapter: MachineAdapter) -> None:
    wanted = adapter.code_version
    if adapter.version >= wanted:
        return
    # In data with a build, a switch without the stamp of the last tenure would be void.
    _, switch = stamped(decode_call(encode_switch(wanted)), adapter.extensions.tenure.stamp)
    for index, data in enumerate(as_logged(adapter, switch, 0), adapter.applied_index + 1):
        [outcome] = apply_inline(adapter, [Command(index, 0, data)], index)
    if adapter.version != wanted:
        raise IncompatibleCode(f"the upgrades to version {wanted} have not run: {outcome}")


def _try_snapshot(adapter: MachineAdapter, capture: Callable[[], Capture]) -> None:
    try:
        if adapter.snapshots_enabled:
            with closing(capture()) as captured:
                sum(map(len, captured.chunks()))
    except CaptureFailed as error:
        raise IncompatibleCode(str(error)) from error
