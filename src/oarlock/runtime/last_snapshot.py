"""`LastSnapshot`: the snapshot of a member that stops, and the database that it keeps for the next start."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from oarlock.errors import StorageError
from oarlock.machine.ports import InThread, Keeper
from oarlock.raft.types import StoredSnapshot
from oarlock.runtime.sequencing import Sequencer
from oarlock.runtime.snapshot_writer import SnapshotWriter

_log = logging.getLogger("oarlock.runtime")


class LastSnapshot:
    """Connects a member's stop with its next start.

    Args:
        owner: returns the IDs of the cluster and of the member.
        differs_from_all: returns whether the members differ, and no other one has this member's state.

    Attributes:
        is_state_kept: whether the start has used a kept database, instead of reading its snapshot.
    """

    def __init__(
        self,
        keeper: Keeper | None,
        owner: Callable[[], tuple[int, int]],
        differs_from_all: Callable[[], bool],
    ) -> None:
        self._keeper, self._owner, self._differs_from_all = keeper, owner, differs_from_all
        self.is_state_kept = False
        self._verifying: asyncio.Task[None] | None = None

    @property
    def has_kept_copy(self) -> bool:
        return self._keeper is not None and self._keeper.has_copy

    def claim(self, stored: StoredSnapshot) -> bool:
        """Return whether the kept database equals a snapshot, and so takes the place of its data."""
        self.is_state_kept = self._keeper is not None and self._keeper.claim(self._name_of(stored))
        return self.is_state_kept

    def verify_state(self, in_thread: InThread, fail: Callable[[BaseException], None]) -> None:
        """Begin to read what the start has not read of a kept database. Damage stops the member."""

        async def verify(keeper: Keeper) -> None:
            try:
                await in_thread(keeper.verify)
            except Exception as error:
                fail(error)

        if self._keeper is not None and self._keeper.is_unverified:
            self._verifying = asyncio.create_task(verify(self._keeper))

    def close(self) -> None:
        if self._verifying is not None:
            self._verifying.cancel()

    def _name_of(self, stored: StoredSnapshot) -> str:
        """Identify a snapshot for the `Keeper`. A recovery or a replacement changes one of the two IDs."""
        cluster_id, member_id = self._owner()
        return (
            f"cluster {cluster_id:x}, member {member_id:x}, index {stored.snapshot.index}, "
            f"term {stored.snapshot.term}, size {stored.size}, checksum {stored.checksum:08x}"
        )

    async def write(self, snapshots: SnapshotWriter, *, is_wanted: bool) -> None:
        """Write a snapshot if the next start needs one. The state has to be sound, and must not change.

        Args:
            is_wanted: see `Runtime.set_snapshot_at_close`.
        """
        snapshots.is_hurried = True
        if self._keeper is not None:
            self._keeper.is_stopping = True
        if not self._is_due(snapshots, is_wanted):
            await snapshots.data_checked()  # The next start depends on the snapshot that there is.
        await snapshots.check_file()
        if self._is_due(snapshots, is_wanted):
            await snapshots.until_written()  # One that has begun earlier may be enough.
        if self._is_due(snapshots, is_wanted):
            snapshots.retry()  # There will be no later attempt.
            with suppress(StorageError):  # already reported, and the Raft log has everything
                await snapshots.write_now()

    def _is_due(self, snapshots: SnapshotWriter, is_wanted: bool) -> bool:
        keeper = self._keeper
        if snapshots.needs_replacement:
            return True
        if keeper is None or not is_wanted:
            return is_wanted
        # The snapshot would replace the log, from which the next start can still rebuild the right rows.
        return not (self._has_rows_of(snapshots.newest) or keeper.is_in_doubt or self._differs_from_all())

    def _has_rows_of(self, stored: StoredSnapshot | None) -> bool:
        keeper = self._keeper
        return keeper is not None and stored is not None and keeper.is_covered_by(stored.snapshot.index)

    def warn_of_replay(self, newest: StoredSnapshot | None, sequencer: Sequencer) -> None:
        if not (self._has_rows_of(newest) and sequencer.has_applied_all):
            _log.warning(
                "this member stops with statements that no snapshot covers, and its next start runs them: "
                "start it with the same SQLite, because another one may compute other rows"
            )

    async def keep_state(self, stored: StoredSnapshot | None, in_thread: InThread) -> None:
        """Leave a database to the next start, if it equals the newest snapshot."""
        if self._keeper is not None and stored is not None:
            await in_thread(self._keeper.keep, stored.snapshot.index, self._name_of(stored))
