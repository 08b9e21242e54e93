"""`CheckedMachine`: checks that replaying the log reproduces the results that were acknowledged.

On startup, a member replays the log since its last snapshot with the current code. If the code has changed,
old commands may have a different effect, and acknowledged writes would silently be lost on every member. The
member therefore records a checksum of each command's result, and periodically a checksum of the state. The
replay is verified against these checksums. On a mismatch, the member halts, so that it cannot overwrite the
acknowledged state with an incorrect snapshot.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from oarlock.errors import IncompatibleCode, OarlockError
from oarlock.host.clock import monotonic
from oarlock.library.backups import read_backup, write_backup
from oarlock.library.consistency.checksum_files import (
    DIRECTORY,
    ChecksumFiles,
    RecordedChecksums,
    read_checksums,
)
from oarlock.library.consistency.extension_checksums import extension_sums
from oarlock.machine import Capture, CaptureFailed, Command, Machine, MachineAdapter
from oarlock.machine.bytes_adapter import BytesAdapter, ChunkSource
from oarlock.machine.extensions import ENABLE
from oarlock.machine.fingerprints import REMEMBERED, SUM_BYTES, first_conflict
from oarlock.machine.snapshot import StateSums
from oarlock.raft.types import Configuration, Snapshot
from oarlock.storage.datadir import DataDir, unusable

_STATES_MAX = 16
"""Maximum number of state checksums verified during replay. More checksums narrow down a mismatch better."""
_STATE_SECONDS = 1.0
"""Time budget for verifying state checksums during replay. The last checksum is always verified."""
_INITIAL = "INITIAL"
"""The file with the initial state of a `Machine`."""
_BEGINNING = Snapshot(1, 1, Configuration(voters=(1,)), 1)
"""Placeholder snapshot metadata for the file that stores the initial state. It is never read."""
NAMES_MAX = 5
"""Maximum number of commands that the report of a state mismatch lists."""


class ReplayDiffers(IncompatibleCode):
    """Replaying a command had a different effect than its original execution.

    Attributes:
        difference: A description of the command and its index, without the advice in the error message.
        index: The index of that command; 0 if only the state differs.
    """

    def __init__(self, difference: str, advice: str = "", index: int = 0) -> None:
        self.difference, self.index = difference, index
        super().__init__(f"{difference}. {advice}" if advice else difference)


class CheckedMachine:
    """A state machine wrapper that records checksums of command results, and verifies them on replay.

    Args:
        data_dir: The data directory, which is read when the first entry is applied. None: nothing is stored.

    Attributes:
        files: The checksum files, which are opened when the first entry is applied.
        halted: Returns why the state must not go into a snapshot, or None.
        closing: Whether the member is shutting down. A snapshot at shutdown is optional, so it is verified
            strictly.
        snapshot_problem: Why the latest attempt to capture a snapshot failed, or "".
    """

    def __init__(self, adapter: MachineAdapter, data_dir: Path | None) -> None:
        self.adapter = adapter
        self.files: ChecksumFiles | None = None
        self.halted: Callable[[], OarlockError | None] = lambda: None
        self.closing = False
        self.snapshot_problem = ""
        self._data_dir = data_dir
        self._opened = False
        self._advice = ""
        self._recorded = RecordedChecksums()
        self._stops: dict[int, list[Callable[[], None]]] = {}
        self._equal_at = 0
        """The latest index at which the replayed state is known to match the recorded state."""
        self._last_recorded = 0
        """The index of the last recorded result or state."""
        self._seconds = 0.0

    @property
    def applied_index(self) -> int:
        return self.adapter.applied_index

    @property
    def can_snapshot(self) -> bool:
        return self.adapter.can_snapshot

    def at(self, index: int, call: Callable[[], None]) -> None:
        """Schedule a callback for when `index` is applied. The callback is dropped if a snapshot skips it."""
        self._stops.setdefault(index, []).append(call)

    def expect(self, recorded: RecordedChecksums) -> None:
        """Verify the entries that are applied from now on against the recorded checksums."""
        self._recorded, self._equal_at = recorded, self.applied_index
        indexes = sorted(index for index in recorded.states if index > self.applied_index)
        for index in indexes[:: -(len(indexes) // _STATES_MAX + 1)]:
            self.at(index, partial(self._check_state, recorded.states[index], last=index == indexes[-1]))
        self._last_recorded, recorded.states = max([recorded.last, *indexes]), {}

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        if not self._opened:
            self._open()
        if not self._stops and applied_index - self.adapter.applied_index < REMEMBERED:
            return self._apply(commands, applied_index)
        results: list[Any] = []
        while self.applied_index < applied_index:
            index = min(applied_index, self.applied_index + REMEMBERED, *self._stops)
            count = bisect_right(commands, index, key=lambda command: command.index)
            results += self._apply(commands[:count], index)
            commands = commands[count:]
            for call in self._stops.pop(index, ()):
                call()
        return results

    def capture(self) -> Capture:
        if (error := self.halted()) is not None:
            raise OarlockError(f"this member applies nothing: {error}")
        if self.applied_index < self._last_recorded:
            # The snapshot would replace the log, from which the previous code can still rebuild the state.
            raise OarlockError(f"the replay is only verified at index {self._last_recorded}")
        with self._noting_failure():
            capture = self.adapter.capture(whole=self.closing)
        return ChunkSource(partial(self._chunks, capture), capture.close)

    def _chunks(self, capture: Capture) -> Iterator[bytes]:
        with self._noting_failure():
            yield from capture.chunks()
        self.snapshot_problem = ""

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except CaptureFailed as error:
            self.snapshot_problem = str(error)
            raise

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        return self.adapter.prepare(chunks)

    def install(self, prepared: Any, applied_index: int) -> None:
        self.adapter.install(prepared, applied_index)
        self._stops = {index: calls for index, calls in self._stops.items() if index > applied_index}
        self._equal_at, self.snapshot_problem = applied_index, ""

    def close(self) -> None:
        if self.files is not None:
            self.files.close()

    def _open(self) -> None:
        if isinstance(self.adapter, BytesAdapter) and not self.applied_index:
            self._rewind(self.adapter.inner)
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

    def _read_checksums(self, data_dir: Path) -> None:
        directory = data_dir / DIRECTORY
        identity = DataDir.identity(data_dir)
        owner = 0 if identity is None else identity.ids[1]
        try:
            recorded = read_checksums(directory, owner)
        except OSError as error:
            raise unusable(directory, error) from None
        self.files = ChecksumFiles(directory, owner, recorded.last)
        first = "start the previous code and stop it cleanly, which writes a snapshot, and then deploy again"
        if not self.can_snapshot:
            first = "add `snapshot` and `restore` to the previous code, run it once, and then deploy again"
        self._advice = (
            "The code has changed, or is not deterministic. To keep what was acknowledged, "
            f"{first}; or let old entries run as they did, with oarlock.machine_version(). To accept the new "
            f"outcome instead, or if the code is unchanged, remove {directory}"
        )
        self.expect(recorded)

    def _apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        adapter = self.adapter
        first = adapter.applied_index + 1
        results = adapter.apply(commands, applied_index)
        if sums := adapter.fingerprints.between(first, applied_index):
            if self._recorded.results:
                self._check_results(first, sums)
            if self.files is not None:
                self.files.add_results(first, sums)
        return results

    def _check_results(self, first: int, sums: bytes) -> None:
        recorded, end = self._recorded.results, first + len(sums) // SUM_BYTES
        while recorded and recorded[0][0] < end:
            start, expected = recorded[0]
            low = max(first, start)
            theirs = bytes(expected[SUM_BYTES * (low - start) : SUM_BYTES * (end - start)])
            place = first_conflict(sums[SUM_BYTES * (low - first) :][: len(theirs)], theirs)
            if place is not None:
                index = low + place
                name = "".join(self.adapter.fingerprints.names(index, index)) or "in a session"
                raise ReplayDiffers(
                    f"the command {name} at index {index} has another result than when it was first applied",
                    self._advice,
                    index,
                )
            if start + len(expected) // SUM_BYTES > end:
                break
            recorded.popleft()

    def _check_state(self, expected: StateSums, *, last: bool) -> None:
        if self._seconds > _STATE_SECONDS and not last:
            return
        began, index = monotonic(), self.applied_index
        try:
            found = state_sums(self.adapter)
        except CaptureFailed:
            return  # the next snapshot reports it
        self._seconds += monotonic() - began
        if any(found.get(key, value) != value for key, value in expected.items()):
            ran = self.adapter.fingerprints.names(self._equal_at + 1, index)
            names = ", ".join([name for name in ran if name != ENABLE][:NAMES_MAX])
            raise ReplayDiffers(
                f"the commands from index {self._equal_at + 1} to {index} ({names}) leave another state than "
                "when they were first applied",
                self._advice,
            )
        self._equal_at = index


def state_sums(machine: MachineAdapter) -> StateSums:
    """Compute the checksums of the current state. This call blocks. Raises `CaptureFailed`."""
    sums: StateSums = {}
    if (capture := machine.capture_state()) is not None:
        sums = extension_sums(machine)
        try:
            for _ in capture.add_checksums(sums):
                pass
        finally:
            capture.close()
    return sums
