"""Chooses the member from which a lagging follower downloads a snapshot (dissertation 5.1).

A busy leader slows down all clients, so the snapshot preferably comes from another follower, which writes one
first if necessary::

    leader                       follower 2                   follower 3, which needs a snapshot
      SnapshotPermitReply(needed) ──▶ gets a permit, and writes one
      ◀── SnapshotPermit(done, newest)
      InstallSnapshot(source=2) ────────────────────────────────▶ fetches it from follower 2

The leader falls back to its own snapshot if no follower provides one in time, or if the lagging follower
cannot download the other follower's snapshot. If the leader's state machine then fails to write one, the
leader asks the followers again.

A snapshot covers only committed entries, and the leader only offers a snapshot whose last entry matches the
leader's own log, including the compacted part. The follower's log then matches the leader's up to the
snapshot's index (3.5), whichever member wrote the snapshot.

The driver may want an empty member to get a recent snapshot even if the log has all entries, because that
member could apply them with other code. This only holds while the leader can write snapshots.

Snapshots could spread a corrupt state to a majority. A member whose state may be corrupt (an *unverified*
member) therefore provides no snapshot. If the leader's own state may be corrupt, the leader waits longer for
a follower's snapshot before falling back to its own.
"""

import math
from typing import TYPE_CHECKING

from oarlock.raft import buffered_entries, replication, snapshot_permits
from oarlock.raft.leader_state import leading_of, responsive
from oarlock.raft.messages import InstallSnapshot, SnapshotPermitReply
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.quorum import agreed
from oarlock.raft.snapshot_transfer import SnapshotTransfer
from oarlock.raft.types import NOBODY, Index, NodeId, StoredSnapshot

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

_START_OVER_TIMEOUTS = 10
"""Election timeouts before a leader that cannot write a snapshot turns to its followers once more. Each time,
one of them may write a snapshot in vain."""


def is_needed(raft: Raft, next_index: Index) -> bool:
    """Whether a follower that lacks the entries from an index on has to get a snapshot."""
    return next_index <= raft.log.base_index or (
        next_index == 1 and raft.snapshots.index_for_empty_member() > 0
    )


def send(raft: Raft, peer: NodeId, progress: Progress) -> None:
    """Send a follower one InstallSnapshot per heartbeat round, plus the newer entries to buffer."""
    if progress.state is not ProgressState.SNAPSHOT:
        progress.become_snapshot()
        progress.snapshot_transfer.is_empty = progress.next_index == 1
        # If the log could be sent instead, it is the leader that has to find out whether snapshots fail.
        progress.snapshot_transfer.needs_leader = not raft.log.base_index
    round_, transfer = leading_of(raft).round, progress.snapshot_transfer
    if progress.round_sent >= round_:
        return
    if raft.config.early_bytes_max:
        buffered_entries.send(raft, peer, progress)
    stored = transfer.offered
    if stored is not None and stored.snapshot.index >= transfer.continues_after(raft.log.base_index):
        progress.round_sent = round_
        raft.send(
            InstallSnapshot(
                term=raft.term,
                sender=raft.id,
                to=peer,
                snapshot=stored.snapshot,
                size=stored.size,
                checksum=stored.checksum,
                round=round_,
                source=transfer.source,
            )
        )
    elif progress.round_sent < round_:
        replication.send_heartbeat(raft, peer, progress)


def seek(raft: Raft) -> None:
    """Find a snapshot for each follower that needs one, or ask a member to write one.

    Runs with each heartbeat.
    """
    for peer, progress in leading_of(raft).progress.items():
        if progress.state is not ProgressState.SNAPSHOT:
            continue
        transfer, alive = progress.snapshot_transfer, responsive(raft, progress)
        if is_usable(raft, transfer, transfer.offered) and (alive or transfer.received):
            continue
        transfer.offer(None)
        if alive:
            if transfer.is_empty and (transfer.waiting_since == math.inf or raft.snapshots.is_failing):
                transfer.required_index = raft.snapshots.index_for_empty_member()
            transfer.waiting_since = min(transfer.waiting_since, raft.now)
            _seek_for(raft, peer, transfer)
        else:
            transfer.waiting_since = math.inf  # a snapshot would be stale by the time the follower returns


def _seek_for(raft: Raft, peer: NodeId, transfer: SnapshotTransfer) -> None:
    leading = leading_of(raft)
    leading.permits.pop(peer, None)  # a member that needs a snapshot does not write one
    others = {
        other: progress
        for other, progress in leading.progress.items()
        if other != peer and progress.state is ProgressState.REPLICATE and responsive(raft, progress)
    }
    if raft.snapshots.backing_off and not is_usable(raft, transfer, raft.snapshots.intact):
        # The leader may never succeed, while the reason not to use another follower may have passed.
        pause = _START_OVER_TIMEOUTS * raft.config.election_timeout
        if raft.now - transfer.started_over_at >= pause:
            transfer.start_over(raft.now)
    if others and not transfer.needs_leader:
        for source, progress in others.items():
            newest = progress.snapshot_transfer.newest
            if newest and newest.snapshot.index >= transfer.index_min and is_usable(raft, transfer, newest):
                _offer(raft, peer, newest, source)
                return
        writing = [holder for holder in (*others, raft.id) if leading.permits.get(holder, 0) > raft.now]
        if writing:
            transfer.writer_seen_at = raft.now  # a writer that fails retries soon
        since = max(transfer.waiting_since, transfer.writer_seen_at)
        expected = raft.now - since < raft.config.election_timeout
        timed_out = raft.now - transfer.waiting_since >= snapshot_permits.PERMIT_SECONDS
        # The leader's state can only be verified while there is a quorum, which may need this follower.
        has_quorum = agreed(raft.configuration, dict.fromkeys((raft.id, *others), 1), 0)
        if not timed_out and (expected or (raft.unverified and has_quorum)):
            # Prefer a follower that holds a permit: after a restart, it does not know that it has one.
            verified = [other for other in others if not others[other].snapshot_transfer.unverified]
            writer = max(others, key=lambda id_: (id_ in writing, id_ in verified, others[id_].match_index))
            needed = max(
                transfer.continues_after(raft.log.base_index), transfer.index_min, transfer.required_index
            )
            raft.send(
                SnapshotPermitReply(term=raft.term, sender=raft.id, to=writer, granted=False, needed=needed)
            )
            return
    if is_usable(raft, transfer, raft.snapshots.intact):
        _offer(raft, peer, raft.snapshots.intact, NOBODY)
    else:
        raft.outbox.take_snapshot = True


def _offer(raft: Raft, peer: NodeId, stored: StoredSnapshot | None, source: NodeId) -> None:
    """Offer a snapshot.

    A follower that is downloading a snapshot counts towards the limit on concurrent snapshot writers.
    """
    leading = leading_of(raft)
    leading.progress[peer].snapshot_transfer.offer(stored, source)
    leading.permits[peer] = raft.now + snapshot_permits.PERMIT_SECONDS


def is_usable(raft: Raft, transfer: SnapshotTransfer, stored: StoredSnapshot | None) -> bool:
    """Whether a snapshot is recent enough, and the leader's log or the follower's buffer continues it."""
    if stored is None or stored.snapshot.index < transfer.required_index:
        return False
    index, base_index = stored.snapshot.index, raft.log.base_index
    buffered = transfer.continues_after(base_index) <= index < base_index
    return buffered or raft.log.term_at(index) == stored.snapshot.term


def provide(raft: Raft, needed: Index) -> None:
    """Handle the leader's request to provide another follower with a snapshot of at least this index."""
    newest = raft.snapshots.intact
    if raft.unverified or (newest is not None and newest.snapshot.index >= needed):
        snapshot_permits.request(raft, done=True)  # reports which snapshot this member can serve
    elif raft.applied_index >= needed and not (raft.snapshots.describing or raft.snapshots.backing_off):
        # The leader waits for a member that keeps asking for a permit, so one that cannot write must not ask.
        snapshot_permits.request(raft, done=False)
