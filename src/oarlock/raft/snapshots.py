"""Decides when to write, offer and install snapshots, without handling their data (dissertation 5.1).

The driver writes, sends and fetches the snapshot data. The core schedules this work, and keeps the log
consistent with the snapshots:

- *Trimming.* Applied entries are removed from memory, except for the last ones, which slow followers may
  need. Trimming needs no snapshot, because the entries stay on the disk until a snapshot covers them.
- *Writing.* The core asks the driver for a snapshot if a follower needs one. The driver may also write
  snapshots for its own reasons, such as a long log.
- *Offering.* A leader repeats InstallSnapshot with each heartbeat, until the follower has the snapshot.
  `snapshot_sources` chooses which snapshot to offer, usually one that another follower has written.
  Meanwhile, the follower buffers the entries after the snapshot: see `buffered_entries`.
- *Installing.* If a follower's log lacks the last entry that the snapshot covers, the snapshot replaces the
  log. A log that has the snapshot's last entry also has all earlier entries, and is kept.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from oarlock.errors import invariant
from oarlock.raft import log_changes, snapshot_permits, trace
from oarlock.raft.buffered_entries import BufferedEntries
from oarlock.raft.leader_state import leading_of
from oarlock.raft.messages import InstallSnapshot, InstallSnapshotReply
from oarlock.raft.progress import ProgressState
from oarlock.raft.types import NOBODY, Index, NodeId, Snapshot, StoredSnapshot

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

_INSTALL_TIMEOUTS = 10
"""How long, in election timeouts, a leader retains entries for a follower that goes silent during a snapshot
transfer. The follower may be busy installing the snapshot, and will then need the later entries."""
_SNAPSHOT_FACTOR = 4
"""The factor by which a large snapshot may raise `Config.log_bytes_max`."""


class SnapshotState:
    """One member's snapshots: the newest one, and those that are being written or fetched.

    `Ready.take_snapshot` and `Ready.fetch` ask the driver for a snapshot. The driver reports the result by
    calling methods of this object.

    Args:
        newest: the newest durable snapshot, or None.
    """

    def __init__(
        self,
        raft: Raft,
        newest: StoredSnapshot | None,
        unrepeatable_index: Callable[[], Index] | None,
        may_write: Callable[[], bool] | None,
    ) -> None:
        self._raft = raft
        self.newest = newest
        """The newest durable snapshot. The log on disk always has all entries after this snapshot."""
        self.damaged: Index = 0
        """Index of the last snapshot that was found to be corrupt or missing; 0 once it is replaced."""
        self.describing: Index = 0
        """Index of the snapshot that is being written, or 0."""
        self.backing_off = False
        """Whether the state machine has failed to write a snapshot, and the driver waits to try again."""
        self.fetching: InstallSnapshot | None = None
        """The InstallSnapshot request for the snapshot that the driver is downloading."""
        self.fetched_bytes = 0
        """Number of bytes that the driver has fetched."""
        self.unavailable: tuple[NodeId, Index, int] | None = None
        """The last snapshot that the driver could not fetch from another follower: see `_origin`."""
        self.buffer = BufferedEntries(raft.config.early_bytes_max)
        """Entries that arrived ahead of the snapshot that this member is waiting for."""
        self.installing: Index = 0
        """Index of the snapshot that is replacing the state machine's state, or 0."""
        self.unverified = False
        """Whether the state machine may be corrupt, for example because a consistency check is pending."""
        self.unrepeatable_index = unrepeatable_index
        """Returns the last entry that an empty member must get in a snapshot instead of applying it, or 0."""
        self.may_write = may_write
        """Returns False while no snapshot may be written, so followers need the entries after `newest`."""
        self.is_failing = False
        """Whether the driver has given up writing a snapshot for an empty member."""

    def index_for_empty_member(self) -> Index:
        """Return the lowest index of a snapshot for an empty member; 0 if the log will do, or has to."""
        return 0 if self.unrepeatable_index is None or self.is_failing else self.unrepeatable_index()

    @property
    def intact(self) -> StoredSnapshot | None:
        """The newest durable snapshot, unless it is corrupt or missing."""
        damaged = self.newest is not None and self.newest.snapshot.index == self.damaged
        return None if damaged else self.newest

    # ---- Writing a snapshot

    def request_permit(self, now: float) -> None:
        """Request a permit to write a snapshot; `Ready.take_snapshot` grants it (5.1.2).

        If too many members are already writing snapshots, the request has no effect, and the caller should
        retry later.
        """
        self._raft.now = now
        snapshot_permits.request(self._raft, done=False)

    def describe(self, index: Index) -> Snapshot:
        """Record that a snapshot of `index` is being written, and return its metadata."""
        self.describing = index
        return self.metadata(index)

    def metadata(self, index: Index) -> Snapshot:
        """Return the metadata for a snapshot of the state at `index`, a recently applied entry."""
        raft = self._raft
        term = raft.log.term_at(index)
        known = index <= raft.applied_index and term is not None
        invariant(known, f"a snapshot of index {index} cannot be described")
        configuration_index, configuration = raft.configurations.at(index)
        time = raft.log.entry(index).time if index > raft.log.base_index else raft.clock.time
        return Snapshot(index, term or 0, configuration, configuration_index, time)

    def taken(self, stored: StoredSnapshot, now: float) -> None:
        """Record that a snapshot of this member's state is durable."""
        raft = self._raft
        raft.now = now
        invariant(stored.snapshot.index <= raft.applied_index, "a snapshot covers only applied entries")
        self.describing = 0
        if self._take_newer(stored):
            raft.tell(trace.SnapshotTaken(raft.id, stored.snapshot.index, stored.size))

    def return_permit(self, now: float) -> None:
        """Release the leader's permit to write a snapshot, because the write has finished or failed."""
        self._raft.now = now
        self.describing = 0
        snapshot_permits.request(self._raft, done=True)

    def found_damaged(self, index: Index) -> None:
        """Stop offering the snapshot of `index`, which is corrupt or missing.

        If a follower needs a snapshot, `Ready.take_snapshot` asks for another one.
        """
        self.damaged = max(self.damaged, index)
        for progress in self._raft.progress.values():
            transfer = progress.snapshot_transfer
            if transfer.source == NOBODY and transfer.offered and transfer.offered.snapshot.index == index:
                transfer.offer(None)

    # ---- Fetching a snapshot that the leader offers

    def fetch_progress(self, received: int) -> None:
        """Record how many bytes of the snapshot have arrived."""
        self.fetched_bytes = received

    def fetch_failed(self, now: float) -> None:
        """Record that the snapshot cannot be fetched.

        The leader's next InstallSnapshot starts another attempt.

        If the source was another follower, the leader is notified, and then sends its own snapshot.
        """
        self._raft.now = now
        if self.fetching is not None and self.fetching.source != NOBODY:
            self.unavailable = _origin(self.fetching)
        self.fetching = None

    def fetched(self, stored: StoredSnapshot, now: float) -> None:
        """Record that the fetched snapshot is durable.

        If the snapshot is still needed, it appears in `Ready.install`.
        """
        raft, snapshot = self._raft, stored.snapshot
        raft.now = now
        self.fetching = None
        self._take_newer(stored)
        snapshot_permits.request(raft, done=True)
        if _covered(raft, snapshot):  # the log has reached that entry in the meantime
            log_changes.commit(raft, snapshot.index)
            return
        invariant(raft.leading is None, "a leader's log has all committed entries")
        self.installing = snapshot.index
        raft.outbox.install = snapshot
        log_changes.replace_by_snapshot(raft, snapshot)
        if raft.leader_id != NOBODY:
            raft.send_after_stored(
                InstallSnapshotReply(
                    term=raft.term,
                    sender=raft.id,
                    to=raft.leader_id,
                    match_index=snapshot.index,
                    round=raft.answered_round,
                )
            )

    def _take_newer(self, stored: StoredSnapshot) -> bool:
        """Remember a durable snapshot if it is newer, or replaces a damaged one. Return whether it does."""
        index, known = stored.snapshot.index, 0 if self.newest is None else self.newest.snapshot.index
        newer = self.newest is None or index > known or index == known == self.damaged
        if newer:
            self.newest, self.damaged = stored, 0
        return newer


# ---- Trimming the log


def trim(raft: Raft) -> None:
    """Remove applied entries from memory once the log exceeds a retention limit by 25 %."""
    log, kept = raft.log, raft.config.log_entries_kept
    if kept is None:
        return
    bytes_kept = raft.config.log_bytes_kept
    # Amortize: removing the head of a list is O(n).
    few = log.last_index - log.base_index <= kept + kept // 4
    if few and log.bytes <= bytes_kept + bytes_kept // 4:
        return
    limit = min(raft.applied_index, log.stored_index)
    if raft.config.keep_uncovered or (raft.snapshots.may_write and not raft.snapshots.may_write()):
        newest = raft.snapshots.newest
        limit = min(limit, 0 if newest is None else newest.snapshot.index)
    if raft.leading is not None and log.bytes <= _bytes_max(raft):
        limit = min(limit, _needed_after(raft))
    index = log.surplus(limit, kept, bytes_kept)
    if index > log.base_index:
        log.compact(index)
        raft.configurations.compacted(index)


def _bytes_max(raft: Raft) -> int:
    """Return the size up to which a leader keeps entries for its followers.

    A large snapshot takes long to fetch. If the leader compacted the later entries during the fetch, the
    follower would need another snapshot, and under constant load it might never catch up.
    """
    usual = raft.config.log_bytes_max
    largest = max([each.snapshot_transfer.last_size for each in raft.progress.values()], default=0)
    return min(max(usual, largest), _SNAPSHOT_FACTOR * usual)


def _needed_after(raft: Raft) -> Index:
    """Return the highest index that can be compacted without affecting a responsive follower.

    Followers that have stopped responding are ignored.
    """
    needed = raft.log.last_index
    for progress in leading_of(raft).progress.values():
        transfer = progress.snapshot_transfer
        timeouts = _INSTALL_TIMEOUTS if progress.state is ProgressState.SNAPSHOT and transfer.received else 1
        if raft.now - progress.heard_at >= timeouts * raft.config.election_timeout:
            continue
        if progress.state is not ProgressState.SNAPSHOT:
            needed = min(needed, max(progress.match_index, raft.log.base_index))
        elif transfer.offered is not None:
            needed = min(needed, max(transfer.offered.snapshot.index, transfer.buffered_index))
        else:
            # A snapshot is useless without the entries after it, however long a member takes to write it.
            expected = raft.snapshots.describing or raft.log.base_index
            needed = min(needed, max(expected, transfer.buffered_index))
    return needed


# ---- Follower


def install_snapshot(raft: Raft, message: InstallSnapshot) -> None:
    """Handle InstallSnapshot: have the driver download the snapshot, unless the log already covers it."""
    snapshots, offered = raft.snapshots, message.snapshot
    raft.answered_round = max(raft.answered_round, message.round)
    match_index = 0
    source = message.source
    if _covered(raft, offered):
        log_changes.commit(raft, offered.index)
        snapshots.fetching = None
        match_index = min(raft.commit_index, raft.log.stored_index)
    elif source != NOBODY and _origin(message) == snapshots.unavailable:
        snapshots.fetching = None
        source = NOBODY
    elif snapshots.fetching is None or _origin(snapshots.fetching) != _origin(message):
        snapshots.fetching = message
        snapshots.fetched_bytes = 0
        raft.outbox.fetch = message
    raft.send(
        InstallSnapshotReply(
            term=raft.term,
            sender=raft.id,
            to=message.sender,
            match_index=match_index,
            round=message.round,
            received=snapshots.fetched_bytes,
            source=source,
        )
    )


def _covered(raft: Raft, snapshot: Snapshot) -> bool:
    """Whether the log contains the snapshot's last entry, and therefore all earlier entries too (3.5)."""
    return snapshot.index <= raft.commit_index or raft.log.term_at(snapshot.index) == snapshot.term


def _origin(offer: InstallSnapshot) -> tuple[NodeId, Index, int]:
    """Return the key of a transfer, which identifies the snapshot and the member that holds it."""
    return offer.holder, offer.snapshot.index, offer.checksum
