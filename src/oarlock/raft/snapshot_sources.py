"""Finds a snapshot for each follower that needs one, and spares the leader (dissertation 5.1).

All clients wait for the leader. So another follower sends its snapshot, and writes one first if it has none
that will do::

    leader                       follower 2                   follower 3, which needs a snapshot
      SnapshotPermitReply(needed) ──▶ gets a permit, and writes one
      ◀── SnapshotPermit(done, newest)
      InstallSnapshot(source=2) ────────────────────────────────▶ fetches it from follower 2

The leader writes and sends one itself if no other follower does so in time, or if the follower that needs it
cannot fetch it from another member. Members of older releases ignore the new fields, which has the same
result.

A snapshot covers only committed entries. The leader offers it only if its own log contains the last of them,
or did until it was applied. So both logs are equal up to there (3.5), and it does not matter which member
wrote the snapshot.

That only holds for a state that is right. A damaged one would spread, and could become the majority's. So a
member whose state is in doubt provides no snapshot, and a leader in doubt waits longer for another member.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from oarlock.raft import snapshot_permits
from oarlock.raft.leader_state import leading_of
from oarlock.raft.messages import InstallSnapshotReply, SnapshotPermitReply
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.quorum import agreed
from oarlock.raft.types import NOBODY, Index, NodeId, StoredSnapshot

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def seek(raft: Raft) -> None:
    """Find a snapshot for each follower that needs one, or have one written. Runs with each heartbeat."""
    for peer, progress in leading_of(raft).progress.items():
        if progress.state is not ProgressState.SNAPSHOT:
            continue
        answers = _answers(raft, progress)
        if suits(raft, progress, progress.snapshot) and (answers or progress.received):
            continue
        progress.offer(None)
        if answers:
            progress.waits_since = min(progress.waits_since, raft.now)
            _seek_for(raft, peer, progress)
        else:
            progress.waits_since = math.inf  # a snapshot would be outdated when the follower returns


def _seek_for(raft: Raft, peer: NodeId, progress: Progress) -> None:
    leading = leading_of(raft)
    leading.permits.pop(peer, None)  # a member that needs a snapshot writes none
    others = {
        other: its
        for other, its in leading.progress.items()
        if other != peer and its.state is ProgressState.REPLICATE and _answers(raft, its)
    }
    if others and not progress.needs_leader:
        for source, its in others.items():
            if suits(raft, progress, its.newest_snapshot):
                _offer(raft, peer, progress, its.newest_snapshot, source)
                return
        permits = leading.permits
        writing = [holder for holder in (*others, raft.id) if permits.get(holder, 0) > raft.now]
        if writing:
            progress.hoped_at = raft.now  # if that fails, the member soon tries again
        hopes = raft.now - max(progress.waits_since, progress.hoped_at) < raft.config.election_timeout
        patient = raft.now - progress.waits_since < snapshot_permits.PERMIT_SECONDS
        # Doubts only end while the cluster works, which may need this follower.
        works = agreed(raft.configuration, dict.fromkeys((raft.id, *others), 1), 0)
        if patient and (hopes or (raft.snapshots.in_doubt and works)):
            # Rather one with a permit: if it was restarted, it does not know that it has one.
            helper = max(
                others,
                key=lambda other: (other in writing, not others[other].in_doubt, others[other].match_index),
            )
            needed = progress.continues_after(raft.log.base_index)
            raft.send(SnapshotPermitReply(raft.term, raft.id, helper, False, needed))
            return
    own = raft.snapshots.intact
    if suits(raft, progress, own):
        _offer(raft, peer, progress, own, NOBODY)
    else:
        raft.outbox.take_snapshot = True


def _offer(
    raft: Raft, peer: NodeId, progress: Progress, stored: StoredSnapshot | None, source: NodeId
) -> None:
    """Offer a snapshot. While the follower fetches it, that counts as if it wrote one: see `decide`."""
    progress.offer(stored, source)
    leading_of(raft).permits[peer] = raft.now + snapshot_permits.PERMIT_SECONDS


def fetches(progress: Progress, message: InstallSnapshotReply) -> None:
    """Note how much of the offered snapshot a follower has, or that it cannot fetch it from its source."""
    progress.received = message.received
    if progress.source != NOBODY and message.source == NOBODY:
        progress.offer(None)
        progress.needs_leader = True


def _answers(raft: Raft, progress: Progress) -> bool:
    """Whether the leader has heard from a follower within the last election timeout."""
    return raft.now - progress.heard_at < raft.config.election_timeout


def suits(raft: Raft, progress: Progress, stored: StoredSnapshot | None) -> bool:
    """Whether a follower can get all entries after a snapshot: from this log, or it keeps them already."""
    if stored is None:
        return False
    index, base_index = stored.snapshot.index, raft.log.base_index
    kept_early = progress.continues_after(base_index) <= index < base_index
    return kept_early or raft.log.term_at(index) == stored.snapshot.term


def asked(raft: Raft, needed: Index) -> None:
    """Answer the leader, which needs a snapshot of at least this index for another follower."""
    newest = raft.snapshots.intact
    if raft.snapshots.in_doubt or (newest is not None and newest.snapshot.index >= needed):
        snapshot_permits.ask(raft, done=True)  # the message says which snapshot this member has for others
    elif raft.applied_index >= needed and not raft.snapshots.describing:
        snapshot_permits.ask(raft, done=False)
