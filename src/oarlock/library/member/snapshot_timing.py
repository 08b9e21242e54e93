"""`SnapshotTiming`: decides when a member writes a snapshot that the size of its log does not ask for."""

import asyncio
from contextlib import suppress
from pathlib import Path

from oarlock.errors import Busy, Stopped, StorageError, with_code
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.library.member.snapshot_budget import ShrinkWatch, SnapshotBudget
from oarlock.library.versions.peer_code import PeerCode
from oarlock.machine.built_in.extensions import ENABLE
from oarlock.machine.versions import BUILT_IN
from oarlock.runtime.runtime import Runtime

PAUSE_SECONDS = 0.5
"""A small state gets a snapshot once it has been unchanged for this long, if its budget allows that."""
_SMALL_BYTES, _LOG_FACTOR = 4 << 20, 16
"""A stop shortens the log of a database of up to this size, or this multiple of its log."""


class SnapshotTiming:
    """Writes one member's snapshots in pauses, on request and at its stop."""

    def __init__(
        self,
        runtime: Runtime,
        machine: CheckedMachine,
        data_dir: Path | None,
        *,
        peers: PeerCode,
        check: ReplicaCheck,
    ) -> None:
        self._runtime, self._machine, self._data_dir = runtime, machine, data_dir
        self._peers, self._check = peers, check

    def covered(self) -> int:
        """Return the index of the newest snapshot, or 0."""
        newest = self._runtime.raft.snapshots.newest
        return 0 if newest is None else newest.snapshot.index

    def may_snapshot(self) -> bool:
        """Whether an optional snapshot is useful. One that the majority cannot read hinders a rollback."""
        adapter = self._machine.adapter
        if not self._machine.tracker.may_snapshot:
            return False
        return adapter.snapshots_enabled and not adapter.backend.provisional

    async def write_in_pauses(self) -> None:
        """Write a snapshot of a small state when writes pause, and of any state that has shrunk."""
        runtime, adapter, seen = self._runtime, self._machine.adapter, 0
        budget = SnapshotBudget(runtime)
        shrinking = ShrinkWatch(runtime, adapter, budget)
        while True:
            await asyncio.sleep(PAUSE_SECONDS)
            newest, before, seen = runtime.raft.snapshots.newest, seen, adapter.changed_at
            if seen != before:
                budget.note_change()
            covered = 0 if newest is None else newest.snapshot.index
            changed = any(
                index > covered and not name.startswith(BUILT_IN) for name, index in adapter.last_run.items()
            )
            # A snapshot from a lower feature level may lack the types that protect it from a later class.
            changed |= adapter.last_run.get(ENABLE, 0) > covered > 0
            sound = self._machine.is_verified and self._check.trusted.is_set() and self._peers.known
            may_snapshot, is_pause = sound and self.may_snapshot(), seen == before == self._check.restorable
            if changed and is_pause and may_snapshot and budget.allows_snapshot():
                self._check.restorable = 0  # A failed attempt is not repeated until the state changes.
                with suppress(StorageError, Stopped):  # The runtime has logged the error.
                    budget.spend((await runtime.write_snapshot()).size)
            with suppress(Busy):  # A member that stands by hides its state.
                await shrinking.check(may_snapshot)

    def prepare_close(self) -> None:
        """Decide what the next start will need. Call this before the runtime closes."""
        runtime, adapter, keeper = self._runtime, self._machine.adapter, self._machine.adapter.backend.keeper
        execution, self._machine.closing = adapter.execution, True
        runtime.set_snapshot_at_close(self.may_snapshot() and runtime.snapshot_at_close)
        if not execution.replay_runs_code and self.covered() >= execution.code_needed_until:
            self._keep_way_back()
            return  # Any code can replay this log, and the checksums would copy the whole database.
        if keeper is not None:  # compat-data: 0.7, where even an entry without effect depends on the code
            keeper.changed_at = adapter.applied_index
        if self._data_dir is not None and not runtime.failed.done():
            self._check.record_last()

    def _keep_way_back(self) -> None:
        """Let a large database go back to before this stop, which may be the reaction to a mistake."""
        archive, newest = self._machine.archive, self._runtime.raft.snapshots.newest
        if archive is None or newest is None:
            return
        if newest.size > max(_SMALL_BYTES, _LOG_FACTOR * self._runtime.uncovered_bytes):
            archive.keep_way_back(newest.snapshot.index)

    async def write_now(self) -> int:
        """Write a snapshot, and return its index. Raises `StorageError`."""
        self._runtime.retry_snapshots()  # The caller may have removed the cause of the last failure.
        try:
            return (await self._runtime.write_snapshot()).snapshot.index
        except StorageError:
            if problem := self._machine.snapshot_problem:
                error = StorageError(f"cannot write a snapshot: {problem}")
                raise (with_code(error, "omits_state") if self._machine.omits_state else error) from None
            raise
