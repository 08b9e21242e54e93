"""Snapshot permits, which let only a minority of the voters write snapshots at a time (dissertation 5.1.2).

Writing a snapshot slows a member down. If only a minority of the voters is slow, the remaining majority can
still commit at full speed. Downloading a snapshot also slows a member down, so a download counts towards the
limit on concurrent snapshot writers. Permits to write a snapshot expire, and are kept only in the leader's
memory, so a new leader starts without any. Safety does not depend on the limit on snapshot writers, so losing
a permit is harmless.
"""

from typing import TYPE_CHECKING

from oarlock.raft.leader_state import leading_of, responsive
from oarlock.raft.messages import SnapshotPermit, SnapshotPermitReply
from oarlock.raft.progress import ProgressState
from oarlock.raft.types import NOBODY

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

PERMIT_SECONDS = 120.0
"""Seconds after which a permit to write a snapshot expires, because its holder has probably died."""


def request(raft: Raft, done: bool) -> None:
    """Ask the leader for a permit to write a snapshot, or release the permit if `done` is true.

    Does nothing if no leader is known.
    """
    if raft.leading is not None:
        if decide(raft, SnapshotPermit(term=raft.term, sender=raft.id, to=raft.id, done=done)):
            raft.outbox.take_snapshot = True
    elif raft.leader_id != NOBODY:
        newest = raft.snapshots.intact if done and not raft.unverified else None
        raft.send(
            SnapshotPermit(
                term=raft.term,
                sender=raft.id,
                to=raft.leader_id,
                done=done,
                newest=newest,
                in_doubt=raft.unverified,
            )
        )


def step(raft: Raft, message: SnapshotPermit) -> None:
    """Handle a follower's message that requests or releases a permit to write a snapshot."""
    progress = leading_of(raft).progress.get(message.sender)
    if progress is not None:
        progress.snapshot_transfer.unverified = message.in_doubt
        if message.newest is not None or message.in_doubt:
            progress.snapshot_transfer.newest = message.newest
    granted = decide(raft, message)
    if not message.done:
        raft.send(SnapshotPermitReply(term=raft.term, sender=raft.id, to=message.sender, granted=granted))


def decide(raft: Raft, message: SnapshotPermit) -> bool:
    """Update the table of snapshot writers, and return whether the sender may write a snapshot."""
    leading = leading_of(raft)
    members = raft.id, *leading.progress  # A removed member never releases its permit.
    permits = {each: until for each, until in leading.permits.items() if until > raft.now and each in members}
    leading.permits = permits
    if message.done:
        permits.pop(message.sender, None)
        return False
    if message.sender == raft.id and _follower_needs_snapshot(raft):
        return False  # otherwise no follower might get a permit, and the leader would have to send its own
    minority = max(1, (len(raft.configuration.voters) - 1) // 2)
    if message.sender not in permits and len(permits) >= minority:
        return False
    permits[message.sender] = raft.now + PERMIT_SECONDS
    return True


def _follower_needs_snapshot(raft: Raft) -> bool:
    """Whether a responsive follower needs a snapshot, and has waited for less than `PERMIT_SECONDS`."""
    return any(
        progress.state is ProgressState.SNAPSHOT
        and responsive(raft, progress)
        and raft.now - progress.snapshot_transfer.waiting_since < PERMIT_SECONDS
        for progress in raft.progress.values()
    )
