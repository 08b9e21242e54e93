"""The leader's side of AppendEntries: send entries, and backtrack after a rejection (dissertation 3.5)."""

from typing import TYPE_CHECKING

from oarlock.errors import InvariantViolated
from oarlock.raft.leader_state import leading_of, timestamp
from oarlock.raft.messages import AppendEntries, AppendEntriesReply
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.types import Entry, Index, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


# ---- Figure 2


def replicate(raft: Raft, peer: NodeId, progress: Progress, last_index: Index) -> None:
    """Send a follower the entries from its `next_index` to `last_index`."""
    _send_append(raft, peer, progress, raft.log.slice(progress.next_index, last_index))


def send_heartbeat(raft: Raft, peer: NodeId, progress: Progress) -> None:
    """Send an AppendEntries without entries."""
    _send_append(raft, peer, progress, ())


# ---- Pipelining and fast backtracking


def pipeline(raft: Raft, peer: NodeId, progress: Progress) -> None:
    """Send as many messages with entries as flow control allows, or else a heartbeat if one is due."""
    log = raft.log
    while progress.next_index <= log.last_index and progress.may_send(raft.config):
        last_index, size = log.batch_end(progress.next_index, log.last_index, raft.config.append_bytes_max)
        replicate(raft, peer, progress, last_index)
        progress.sent(last_index, size)
        progress.entries_sent_at = raft.now
    if progress.round_sent < leading_of(raft).round:
        send_heartbeat(raft, peer, progress)


def backtrack(raft: Raft, progress: Progress, rejection: AppendEntriesReply) -> None:
    """Probe for an earlier matching entry after a rejection, unless the rejection is stale."""
    if not _is_stale(progress, rejection):
        progress.become_probe(_next_guess(raft, rejection))


def _is_stale(progress: Progress, rejection: AppendEntriesReply) -> bool:
    if rejection.round < progress.round_resent:
        # The leader has retransmitted since it sent the rejected message. If it did so again for each such
        # rejection, the copies could fill a slow link, and the follower would never catch up.
        return True
    if progress.state is ProgressState.REPLICATE:
        return rejection.match_index <= progress.match_index  # acknowledged since
    return rejection.match_index != progress.next_index - 1  # not the reply to the current probe


def _next_guess(raft: Raft, rejection: AppendEntriesReply) -> Index:
    """Use the hint in a rejection to skip whole terms in the search for a matching entry."""
    # The follower has `hint_term` at `hint_index`, the last index at which it could agree. If the leader has
    # a later term there, the logs can only agree before it.
    index = min(rejection.hint_index, rejection.match_index - 1)
    agreement, _ = raft.log.agreement_hint(index, rejection.hint_term)
    return agreement + 1


# ---- Messages


def _send_append(raft: Raft, peer: NodeId, progress: Progress, entries: tuple[Entry, ...]) -> None:
    """Build and send one AppendEntries."""
    log = raft.log
    # A follower that waits for a snapshot gets heartbeats that refer to the log's base, and rejects them.
    previous_index = max(progress.next_index - 1, log.base_index)
    previous_term = log.term_at(previous_index)
    if previous_term is None:
        raise InvariantViolated("a leader's log has the entry before those that it sends")
    progress.round_sent, progress.commit_sent = leading_of(raft).round, log.commit_index
    raft.send(
        AppendEntries(
            term=raft.term,
            sender=raft.id,
            to=peer,
            previous_index=previous_index,
            previous_term=previous_term,
            commit_index=log.commit_index,
            entries=entries,
            round=progress.round_sent,
            stored_index=log.stored_index,
            early_after=progress.snapshot_transfer.buffer_after,
            time=0 if entries else timestamp(raft),
        )
    )
