"""`CheckedMachine`: records checksums of what a member applies, and has its replay verified."""

import asyncio
import logging
import time
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from oarlock.errors import DiskFailure, IncompatibleCode, OarlockError, StorageError, with_code
from oarlock.host.pauses import activity
from oarlock.library.backup_file import read_backup, write_backup
from oarlock.library.builds.identity import identify_build
from oarlock.library.builds.tracker import BuildTracker
from oarlock.library.consistency.checksum_files import (
    DIRECTORY,
    ChecksumFiles,
    RecordedChecksums,
    read_checksums,
    remove_checksums,
    sync_checksums,
)
from oarlock.library.consistency.outside_state import OutsideState
from oarlock.library.consistency.replay_check import NAMES_MAX, ReplayCheck
from oarlock.library.consistency.same_code import SameCode
from oarlock.library.large_captures import LargeCapture, LargeCaptures
from oarlock.library.sequencing.database import SequencedDatabase
from oarlock.library.versions.code_identity import Code, survey_code
from oarlock.library.versions.sender_checks import SenderChecks
from oarlock.machine import Capture, CaptureFailed, Command, Machine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import BytesBackend, ChunkSource
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.captures import Captures
from oarlock.machine.dispatcher import Dispatcher
from oarlock.machine.fingerprints import REMEMBERED
from oarlock.machine.ports import Chunks, InThread, Steps, TakesLong, UnreadableSnapshot, run_steps
from oarlock.machine.snapshots.census import Stepwise
from oarlock.machine.snapshots.state_sums import LOSSY, StateSums
from oarlock.machine.versions import NewerVersion
from oarlock.raft.types import Configuration, Snapshot
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.pacing import with_rests
from oarlock.slots import Slotted
from oarlock.storage.archive import Archive
from oarlock.storage.datadir import DataDir, unusable

_log = logging.getLogger("oarlock.library")

_REPORTS_MAX = 20
_POLL_SECONDS = 0.01
_INITIAL = "INITIAL"
"""The file with the initial state of a `Machine`."""
_BEGINNING = Snapshot(1, 1, Configuration(voters=(1,)), 1)
"""Placeholder snapshot metadata for the file that stores the initial state. It is never read."""


class CheckedMachine(metaclass=Slotted):
    """A state machine wrapper that records checksums of command results, and verifies them on replay.

    A member passes all of the callbacks. Their defaults are for tools, which run without a cluster.

    Args:
        data_dir: The data directory, which is read when the first entry is applied. None: nothing is stored.
        halted: Returns why the member has halted, or None. A halted member's state goes into no snapshot.
        is_suspect: Returns whether the state may be wrong. A snapshot could then carry it to a majority.
        build: The member's build, or "". None is for tools, which rerun the commands of any build.
        age_of: Returns how many seconds ago a command was appended, or None if the member cannot tell.
        is_founding: See `BuildTracker`.

    Attributes:
        files: The checksum files, which are opened when the first entry is applied.
        snapshots: Captures the state, unless commands depend on something that a snapshot would lack.
        senders: Checks the calls of members with other classes, while this one leads.
        directory: The data directory, once it is open.
        archive: Takes the checksum files that a snapshot covers, once the data directory is open.
        recorded_until: Returns the last index with a recorded result, or None if nothing is recorded. The
            simulator, which has no checksum files, replaces it.
        before_batch: Each can delay or refuse a batch of a database, before any of its entries is applied.
        on_applied: Called with the first index of each applied batch, and the checksums of its results.
        closing: Whether the member is shutting down. A snapshot at shutdown is optional, so it is verified
            strictly.
        captures: Captures a large state in the background, once the member runs.
        snapshot_problem: Why the latest attempt to capture a snapshot failed, or "".
        omits_state: Whether that snapshot was only refused for what it omits, so that a backup is possible.
        omissions: What a snapshot would not restore, as of the latest look at the state.
        new_logic: The commands that have changed since the last start, without a declared version.
        has_other_code: Whether anything in the code has changed since the last start.
        warns_of_edits: Whether a changed command is still to be reported. False if a build protects the edit.
    """

    def __init__(
        self,
        adapter: MachineAdapter,
        data_dir: Path | None,
        halted: Callable[[], OarlockError | None] = lambda: None,
        is_suspect: Callable[[], bool] = lambda: False,
        build: str | None = None,
        age_of: Callable[[Command], float | None] = lambda command: None,
        is_founding: Callable[[], bool] = lambda: False,
    ) -> None:
        self.adapter = adapter
        survey = survey_code(adapter)
        identity = identify_build(build or "", adapter, survey)
        self.code, self.bytecode = survey.code, survey.bytecode ^ identity.shared_by_hosts
        self.tracker = BuildTracker(
            adapter, identity, self._is_replay_unconfirmed, self._last_recorded, is_founding
        )
        may_execute = (lambda index: True) if build is None else self.tracker.may_execute
        self._dispatcher = Dispatcher(adapter, may_execute, on_tenure=self.tracker.enter_tenure)
        self.senders = SenderChecks(adapter, self.code, survey.bodies)
        self.files: ChecksumFiles | None = None
        self.directory: DataDir | None = None
        self.archive: Archive | None = None
        self.recorded_until: Callable[[], int | None] = self._recorded_until
        self._fatal_from = 0
        self._age_of = age_of
        self.halted = halted
        self._is_suspect = is_suspect
        self.before_batch: list[Callable[[Sequence[Command]], Steps]] = []
        self.on_applied: list[Callable[[int, bytes], None]] = []
        self.closing = False
        self.captures: LargeCaptures | None = None
        self.new_logic: list[str] = []
        self.has_other_code = False
        self.warns_of_edits = not build or identity.build.is_of_version
        self.snapshot_problem = ""
        self.omits_state = False
        self._data_dir = data_dir
        self._opened = self._has_run_before = self._is_verifying = False
        self._stops: dict[int, list[Callable[[], None]]] = {}
        self._outside_state = OutsideState(adapter)
        self.snapshots = Captures(adapter, veto=self._outside_state.check)
        self.replay = ReplayCheck(adapter, RecordedChecksums())
        self.omissions: Sequence[str] = ()
        self._deferred_warning: tuple[Code, str] | None = None
        """The arguments of a `_warn_of_edits` that waits for the feature level."""
        self._reported: set[str] = set()
        self._previous_sources = self._majority_sources = 0
        """The `Code.sources` that this member ran before, and that a majority of the members runs."""

    def capture_with(self, captures: LargeCaptures) -> None:
        """Capture a large state in the background from now on. That needs the runtime, which is younger."""
        self.captures = captures

    @property
    def applied_index(self) -> int:
        return self.adapter.applied_index

    @property
    def can_snapshot(self) -> bool:
        return self.adapter.can_snapshot

    def abilities(self, unload: Callable[[], list[Any]] | None) -> Abilities:
        """Return what the runtime needs besides this machine, once the data directory is open."""
        adapter, database = self.adapter, None
        if adapter.executor is not None:
            database = SequencedDatabase(
                executor=adapter.executor,
                is_fit=self.tracker.is_fit_to_lead,
                senders=self.senders,
                keeper=adapter.backend.keeper,
            )
        return Abilities(
            standby=self.tracker,
            database=database,
            can_restore=adapter.can_restore,
            same_code=self._read_same_code().indexes,
            unload=unload,
        )

    def at(self, index: int, call: Callable[[], None]) -> None:
        """Schedule a callback for when `index` is applied. The callback is dropped if a snapshot skips it."""
        self._stops.setdefault(index, []).append(call)

    def expect(self, replay: ReplayCheck) -> None:
        """Have the entries that are applied from now on verified."""
        self.replay = replay
        replay.observe_results()
        for index in replay.stops:
            self._stops.setdefault(index, []).insert(0, replay.reached)

    def forget_replay(self) -> None:
        """Accept whatever the replay yields, because an operator has said so."""
        self.open()
        self._stops.clear()
        self.expect(ReplayCheck(self.adapter, RecordedChecksums()))

    @property
    def is_verified(self) -> bool:
        """Whether the replay has ended, and this member applies commands."""
        has_replayed = self.applied_index >= self.replay.last and not self._is_verifying
        tracker = self.tracker
        executes = not tracker.switch_needs_snapshot or (tracker.is_in_force and not tracker.is_unmigrated)
        return has_replayed and self.halted() is None and executes

    @property
    def lacks_snapshots(self) -> bool:
        """Whether the class cannot write a snapshot of the present state, as far as this member knows."""
        is_incomplete = bool(self.omissions) and self.adapter.backend.is_derived
        return not self.can_snapshot or bool(self.snapshot_problem) or is_incomplete

    @property
    def refuses_edits(self) -> bool:
        """Whether edited commands have to be refused, because no build can protect them without snapshots."""
        return self.tracker.own.is_automatic and (self.lacks_snapshots or self.tracker.any_lacks_snapshots)

    def _last_recorded(self) -> int:
        self.open()
        return self.replay.last

    def _recorded_until(self) -> int | None:
        recorded = self._last_recorded()
        return None if self.files is None else recorded

    @property
    def may_lack_records(self) -> bool:
        """Whether a power failure may have lost records, which the replay has not written again yet."""
        return self.directory is not None and self.directory.may_lack_writes

    def note_caught_up(self) -> None:
        """Trust the records again, because this run has applied all that an earlier one can have."""
        if self.directory is not None:
            self.directory.note_rewritten()

    @property
    def was_stopped_by_entry(self) -> bool:
        """Whether an entry has stopped an earlier run of this member, and no run has got past it."""
        self.open()
        return self._fatal_from > max(self.replay.last, self.applied_index)

    def sync_records(self) -> None:
        """Make the records durable, before the data directory notes a clean stop."""
        if self.directory is not None:
            try:
                sync_checksums(self.directory.path / DIRECTORY)
            except OSError:
                self.directory.may_lack_writes = True

    def record(self, index: int, sums: StateSums) -> None:
        """Store the checksums of a state, for the next replay."""
        if self.files is not None and sums and index >= self.replay.last and self.is_verified:
            self.files.add_state(index, sums)

    def note_majority(self, sources: int) -> None:
        """Record whether this member is a canary, whose own results do not count after a rollback."""
        if self.tracker.own.is_automatic and self.tracker.latest.build:
            sources = 0  # It only executes while its build is in force, and then its results are the answers.
        self._majority_sources = sources
        if self.files is not None:
            self.files.set_canary_of(sources if sources == self._previous_sources else 0)

    def note_other_code(self, code: Code, member: str) -> None:
        """Compare the commands with another member's, if this one has no record of its own previous code."""
        if self.applied_index and not self._has_run_before:
            self._warn_of_edits(code, f"differs from that on {member}")

    def note_level(self) -> None:
        """Give the warnings that depend on the feature level, once that is known."""
        if self._deferred_warning is not None:
            self._warn_of_edits(*self._deferred_warning)

    def _warn_of_edits(self, other: Code, how: str) -> None:
        edited = self.code.edited(other)
        if not (edited and self.warns_of_edits and self.adapter.execution.replay_runs_code):
            return
        if self.adapter.execution.awaits_schema:
            self._deferred_warning = other, how
            return
        self.warns_of_edits = False
        names = ", ".join(f"{self.adapter.commands.label}.{name}" for name in edited[:NAMES_MAX])
        _log.warning(
            "the code of %s %s, but the class declares no new version. If old and new code give a command "
            "different effects, answers that members give during the deployment may be taken back. To deploy "
            "an edit safely, give all members a build first (see build=); or declare version=%d, and put the "
            "new logic under `if oarlock.machine_version() >= %d`",
            names + (f" and {len(edited) - NAMES_MAX} more" if len(edited) > NAMES_MAX else ""),
            how,
            self.code.version + 1,
            self.code.version + 1,
        )

    def note(self, omissions: Sequence[str]) -> None:
        """Publish what a snapshot would omit, and log each finding once."""
        self.omissions = omissions
        for text in self.findings():
            if text not in self._reported and len(self._reported) < _REPORTS_MAX:
                self._reported.add(text)
                _log.warning("%s", text)

    def findings(self) -> tuple[str, ...]:
        """Return how the replicated object may differ from a plain one."""
        label = self.adapter.commands.label
        then = (
            "so none is written"
            if self.adapter.backend.is_derived
            else "so backups are incomplete, and none is written if commands change that value"
        )
        omitted = (f"a snapshot does not restore {label}, {then}: {each}" for each in self.omissions)
        return (
            *omitted,
            *filter(None, [self._outside_state.problem]),
            *self.adapter.backend.surprises.values(),
        )

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        if not self._opened:
            self.open()
        tracker = self.tracker
        if self.applied_index < tracker.inherited_at and tracker.difference(tracker.tenure):
            self.replay.note_other_build()
        self.replay.check_meaning(commands, inherited_at=tracker.inherited_at)
        self._note_date(commands)
        first = self.adapter.applied_index + 1
        try:
            if self._stops or applied_index - first >= REMEMBERED or self.adapter.backend.may_take_long:
                return run_steps(self._steps(commands, applied_index))
            results = self._dispatcher.apply(commands, applied_index)
        except MemoryError, RecursionError, SystemExit:
            if self.files is not None and self.applied_index >= self.replay.last:  # See `_note_date`.
                self.files.note_fatal(self.applied_index + 1)
            raise
        self._check(first, applied_index)
        return results

    def _note_date(self, commands: Sequence[Command]) -> None:
        # The first record also stores this code, which the next start then takes for verified.
        if commands and self.files is not None and self.applied_index >= self.replay.last:
            self.files.note_date(commands, time.time(), self._age_of(commands[-1]))

    def _steps(self, commands: Sequence[Command], applied_index: int) -> Steps:
        results: list[Any] = []
        for check in self.before_batch:
            yield from check(commands)
        while self.applied_index < applied_index:
            index = min(applied_index, self.applied_index + REMEMBERED, *self._stops)
            count = bisect_right(commands, index, key=lambda command: command.index)
            first = self.applied_index + 1
            try:
                results += self._dispatcher.apply(commands[:count], index)
            except TakesLong as long:
                results += yield long
                self._stops = {each: calls for each, calls in self._stops.items() if each >= index}
            self._check(first, index)
            commands = commands[count:]
            for call in self._stops.pop(index, ()):
                if self.adapter.backend.has_transactions and call == self.replay.reached:
                    yield TakesLong(self._verify_beside)
                else:
                    call()
            if index == self.replay.last:
                self._note_date(commands)
        return results

    async def _verify_beside(self, in_thread: InThread) -> list[Any]:
        """Verify the replay in a worker thread, because the checksums of a large database take long."""
        self._is_verifying = True
        try:
            await in_thread(self.replay.reached)
        finally:
            self._is_verifying = False
        return []

    def capture(self) -> Capture:
        self._check_capturable()
        if self.adapter.backend.is_busy:
            return LargeCapture(self._capture_after_entry)
        if self.captures is not None and self.captures.is_needed:
            return LargeCapture(partial(self._capture_large, self.captures))
        with self._noting_failure(), activity("snapshot"):
            capture = self.snapshots.snapshot(whole=self.closing)
        return ChunkSource(partial(self._chunks, capture), capture.close)

    async def _capture_after_entry(self, on_frozen: Callable[[], None]) -> Capture:
        while self.adapter.backend.is_busy:
            await asyncio.sleep(_POLL_SECONDS)
            self._check_capturable()
        on_frozen()
        return self.capture()

    async def _capture_large(self, captures: LargeCaptures, on_frozen: Callable[[], None]) -> Capture:
        def begin() -> Stepwise[Capture]:
            self._check_capturable()
            on_frozen()
            return self.snapshots.snapshot_steps(whole=self.closing)

        with self._noting_failure(lasting_only=True):
            capture = await captures.snapshot(begin)
        return ChunkSource(partial(self._chunks, capture), capture.close)

    def _check_capturable(self) -> None:
        if (error := self.halted()) is not None:
            raise OarlockError(f"this member applies nothing: {error}")
        if self.tracker.is_rehearsing:
            raise CaptureFailed("an upgrade is being rehearsed")
        if not self.tracker.has_own_state:
            raise OarlockError("another build is in force, whose snapshots this member fetches instead")
        if self._is_suspect() or self._is_verifying:
            raise CaptureFailed("this member's state is being verified")
        if self._is_replay_unconfirmed():
            # The snapshot would replace the log, from which the previous code can still rebuild the state.
            raise OarlockError(f"the replay is only verified at index {self.replay.last}")
        if not self.tracker.may_snapshot:
            raise OarlockError("the cluster has not logged its first build yet")

    def _is_replay_unconfirmed(self) -> bool:
        if self.applied_index >= self.replay.last:
            return False
        # A leader may need to send an empty member a snapshot before it can commit the rest of its replay.
        will_be_accepted = self.replay.is_acceptable and not self.adapter.has_skipped_validators
        return self.adapter.backend.is_derived or not will_be_accepted

    def _chunks(self, capture: Capture) -> Iterator[bytes]:
        if self.archive is not None and (needed := getattr(capture, "disk_bytes", 0)):
            self.archive.trim_if_enough(needed)
        with self._noting_failure():
            for chunk in capture.chunks():
                self._refuse_omitted_state(capture)
                yield chunk
            self._refuse_omitted_state(capture)
        self.snapshot_problem, self.omits_state = "", False
        self.note(getattr(capture, "omissions", ()))

    def _refuse_omitted_state(self, capture: Capture) -> None:
        """Keep the log, which can rebuild what a snapshot lacks. A battery's items are checked as they go."""
        if self.adapter.backend.may_omit_state and (problem := getattr(capture, "omitted_state", "")):
            self.note(getattr(capture, "omissions", ()))
            raise with_code(CaptureFailed(problem), "omits_state") from ValueError(problem)

    @contextmanager
    def _noting_failure(self, *, lasting_only: bool = False) -> Iterator[None]:
        try:
            yield
        except CaptureFailed as error:
            if error.__cause__ is not None or not lasting_only:
                self.snapshot_problem, self.omits_state = str(error), error.code == "omits_state"
            raise

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        is_running = self.captures is not None
        if is_running and isinstance(chunks, Chunks) and isinstance(self.adapter.backend, ObjectBackend):
            again = chunks.again
            chunks = Chunks(lambda: with_rests(again()))
        try:
            return self.adapter.prepare(chunks)
        except IncompatibleCode as error:
            if self._can_stand_by():
                return error
            if isinstance(error, NewerVersion) and not self.tracker.has_build:
                raise
            raise UnreadableSnapshot(str(error)) from error

    def _can_stand_by(self) -> bool:
        """Whether the member is running, and has builds that let it vote and forward without a state."""
        return self.captures is not None and bool(self.tracker.has_build or self.tracker.latest.stamp)

    def install(self, prepared: Any, applied_index: int) -> None:
        if isinstance(prepared, IncompatibleCode):
            return self.tracker.lose_state(prepared)
        self.tracker.note_outdated(False)
        try:
            self.adapter.install(prepared, applied_index)
        except DiskFailure:
            raise
        except StorageError as error:
            if self._can_stand_by():
                return self.tracker.lose_state(error)
            if self.tracker.has_build:
                raise UnreadableSnapshot(str(error)) from error.__cause__
            raise
        self.tracker.installed()
        for name in self.adapter.backend.changed_settings:
            _log.warning(
                "the setting %s has changed since the snapshot was written, and the new value applies. If it "
                "has to keep its value, like a salt, assign it in a command",
                name,
            )
        self._stops = {index: calls for index, calls in self._stops.items() if index > applied_index}
        self.snapshot_problem = self.replay.problem = ""
        self.omits_state = False
        self.replay.restart()

    def close(self) -> None:
        if self.snapshot_problem:
            self.record(self.applied_index, {LOSSY: 1})
        if self.files is not None:
            self.files.close()

    def open(self) -> None:
        """Read the checksums, once the newest snapshot is installed. Idempotent."""
        if self._opened:
            return
        if isinstance(self.adapter.backend, BytesBackend) and not self.applied_index:
            self._rewind(self.adapter.backend.machine)
        self._opened = True
        if self._data_dir is not None:
            self._read_checksums(self._data_dir)

    def _rewind(self, machine: Machine) -> None:
        """Reset a persistent `Machine` to its initial state, because there is no snapshot to start from."""
        path = None if self._data_dir is None else self._data_dir / _INITIAL
        if not machine.applied_index:
            if path is not None and machine.can_snapshot:
                with closing(machine.capture()) as capture:
                    write_backup(path, _BEGINNING, capture.chunks())
        elif path is not None and path.exists():
            machine.install(machine.prepare(read_backup(path)[1]), 0)
        else:
            raise IncompatibleCode(
                f"the {type(machine).__name__} has a state up to index {machine.applied_index}, but this "
                "member has to apply its log from the beginning: give it a Machine in its initial state"
            )

    def _read_same_code(self) -> SameCode:
        if self._data_dir is None:
            return SameCode()
        try:
            recorded = read_checksums(self._data_dir / DIRECTORY, _owner(self._data_dir))
        except OSError:  # `open` reports it.
            return SameCode()
        return SameCode.of(recorded, self.code)

    def _read_checksums(self, data_dir: Path) -> None:
        directory, owner = data_dir / DIRECTORY, _owner(data_dir)
        try:
            recorded = read_checksums(directory, owner)
            self._has_run_before = recorded.code is not None
            self.has_other_code = recorded.code is not None and recorded.code.whole != self.code.whole
            if recorded.canary_of == self.code.sources:  # the majority has applied the log with this code
                remove_checksums(directory)
                recorded = RecordedChecksums()
        except OSError as error:
            raise unusable(directory, error) from None
        self.files = ChecksumFiles(directory, owner, recorded.last, self.code, self.archive)
        self._fatal_from = recorded.fatal_from
        if recorded.code is not None:
            is_same = recorded.code.sources == self.code.sources
            self._previous_sources = recorded.canary_of if is_same else recorded.code.sources
            common = [name for name in self.code.commands if name in recorded.code.commands]
            self.new_logic = [] if is_same else self.code.changed(recorded.code, common)
            self._warn_of_edits(recorded.code, "has changed since this member last ran")
        self.note_majority(self._majority_sources)
        self.expect(ReplayCheck(self.adapter, recorded, self.code, str(directory)))

    def _check(self, first: int, last: int) -> None:
        if sums := self.adapter.fingerprints.between(first, last):
            if first <= self.replay.last:
                self.replay.check_results(first, sums)
            if self.files is not None:
                self.files.note_epoch(first, self.adapter.extensions.epoch.number)
                self.files.add_results(first, sums)
            for callback in self.on_applied:
                callback(first, sums)


def _owner(data_dir: Path) -> int:
    identity = DataDir.identity(data_dir)
    return 0 if identity is None else identity.ids[1]
