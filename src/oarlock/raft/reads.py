"""Linearizable reads without log entries (dissertation 6.4): the leader confirms its leadership.

To confirm its leadership, the leader numbers its rounds of heartbeats, and each read starts a new **round**.
Every AppendEntries carries the number of the latest heartbeat round, and the reply echoes that number. Once a
quorum has echoed round r or a later one, the leader knows that it was still leader when r started. The leader
therefore records its commit index when a read arrives. The leader replies once a quorum has acknowledged a
heartbeat round that started after the read arrived.

A follower's request proves as much as its reply to a heartbeat would: after the read began, the follower was
still in the leader's term. If the two form a quorum, as they do among three voters, the read needs no round.

A **read lease** (6.4.1) is a period in which no other member can be elected, so reads need no heartbeat
round. A voter rejects all other candidates for one election timeout after it starts or hears from the leader.
Each voter measures that timeout on its own clock. A heartbeat round that a quorum acknowledges therefore
grants a lease. The lease lasts one election timeout from the *start* of the round, minus a margin for clock
drift. The target of a leadership transfer can be elected even during a lease. A leader that has sent
TimeoutNow therefore uses no leases for the rest of its term.
"""

from typing import TYPE_CHECKING

from oarlock.errors import Busy, NotLeader
from oarlock.raft import trace
from oarlock.raft.leader_state import leading_of
from oarlock.raft.messages import ReadIndex, ReadIndexReply
from oarlock.raft.quorum import agreed
from oarlock.raft.types import NOBODY, Index, NodeId, ReadState

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def read(raft: Raft, context: int, requester: NodeId) -> None:
    """Reply with the current commit index once this member's leadership is confirmed."""
    leading = leading_of(raft)
    if len(leading.reads) + len(leading.reads_before_first_commit) >= raft.config.pending_reads_max:
        raise Busy(f"{raft.config.pending_reads_max} reads are already waiting for confirmation")
    if raft.commit_index < leading.first_index:
        leading.reads_before_first_commit.append((context, requester))
    else:
        _register(raft, context, requester)


def first_entry_committed(raft: Raft) -> None:
    """Release the reads that waited for the term's first commit, which establishes the commit index."""
    leading = leading_of(raft)
    waiting, leading.reads_before_first_commit = leading.reads_before_first_commit, []
    for context, requester in waiting:
        _register(raft, context, requester)


def _register(raft: Raft, context: int, requester: NodeId) -> None:
    """Serve a read immediately if that is safe, or make it wait for the next heartbeat round."""
    leading = leading_of(raft)
    if raft.alone or has_lease(raft):
        answer(raft, context, requester, raft.commit_index)
        return
    if leading.round_flushed == leading.round:
        leading.queue_heartbeats(raft.now)
    leading.reads.append((leading.round, context, requester, raft.commit_index))


def has_lease(raft: Raft) -> bool:
    """Whether the leader holds a read lease, assuming that clock drift stays within the configured bound."""
    leading = leading_of(raft)
    if not raft.config.lease_reads or leading.lease_given_up:
        return False
    length = raft.config.election_timeout * (1 - raft.config.clock_drift_bound) - raft.config.clock_step
    return raft.now < leading.lease_from + length


def confirm(raft: Raft) -> None:
    """Release the reads whose heartbeat round a quorum has acknowledged."""
    leading = leading_of(raft)
    if not leading.reads and not raft.config.lease_reads:
        return
    rounds = {peer: progress.round for peer, progress in leading.progress.items()}
    rounds[raft.id] = leading.round
    confirmed = agreed(raft.configuration, rounds, 0)
    while leading.rounds_begun and leading.rounds_begun[0][0] <= confirmed:
        leading.lease_from = leading.rounds_begun.popleft()[1]
    while leading.reads and leading.reads[0][0] <= confirmed:
        _, context, requester, index = leading.reads.popleft()
        answer(raft, context, requester, index)


def reject_all(raft: Raft) -> None:
    """Reject all waiting reads, because this member steps down."""
    leading = leading_of(raft)
    for _, context, requester, _ in leading.reads:
        answer(raft, context, requester, 0)
    for context, requester in leading.reads_before_first_commit:
        answer(raft, context, requester, 0)


def answer(raft: Raft, context: int, requester: NodeId, index: Index) -> None:
    """Deliver the result of a local or forwarded read. Index 0 means that no index could be confirmed."""
    if requester != raft.id:
        if index:
            leading_of(raft).awaited_by(requester, index)
        raft.send(ReadIndexReply(term=raft.term, sender=raft.id, to=requester, context=context, index=index))
    elif index:
        _confirmed(raft, context, index)
    else:
        raft.outbox.rejected_reads.append(context)


def _confirmed(raft: Raft, context: int, index: Index) -> None:
    """Allow a local read as soon as `index` is applied."""
    raft.outbox.reads.append(ReadState(context, index))
    if raft.trace is not None:
        raft.trace(trace.ReadConfirmed(raft.id, context, index))


# ---- Forwarded reads


def forward(raft: Raft, context: int) -> None:
    """Request the leader's read index. Raise `NotLeader` if there is no leader, or `Busy` if overloaded."""
    if raft.leader_id == NOBODY:
        raise NotLeader
    if len(raft.forwarded_reads) >= raft.config.pending_reads_max:
        raise Busy(f"{len(raft.forwarded_reads)} reads are already waiting for the leader's answer")
    raft.forwarded_reads[context] = raft.now
    raft.send(ReadIndex(term=raft.term, sender=raft.id, to=raft.leader_id, context=context))


def handle_request(raft: Raft, message: ReadIndex) -> None:
    """Answer a forwarded read, at once if the request itself confirms this member's leadership."""
    terms = {raft.id: raft.term, message.sender: message.term}
    is_confirmed = agreed(raft.configuration, terms, 0) == raft.term
    if is_confirmed and raft.commit_index >= leading_of(raft).first_index:
        answer(raft, message.context, message.sender, raft.commit_index)
        return
    try:
        read(raft, message.context, message.sender)
    except Busy:
        answer(raft, message.context, message.sender, 0)


def handle_reply(raft: Raft, message: ReadIndexReply) -> None:
    """Allow a forwarded read that the leader has confirmed."""
    # Index 0 means unconfirmed. An immediate retry would get the same reply, so the read waits for the next
    # leader or times out.
    if message.index and raft.forwarded_reads.pop(message.context, None) is not None:
        raft.log.check_committed(message.index, message.term)  # a leader's read index is of its own term
        _confirmed(raft, message.context, message.index)


def reject_unanswered(raft: Raft) -> None:
    """Reject forwarded reads that got no reply within an election timeout, assuming packet loss."""
    while raft.forwarded_reads:
        context, asked_at = next(iter(raft.forwarded_reads.items()))
        if asked_at > raft.now - raft.config.election_timeout:
            break
        del raft.forwarded_reads[context]
        raft.outbox.rejected_reads.append(context)


def reject_forwarded(raft: Raft) -> None:
    """Reject the reads that were forwarded to the previous leader, so that the driver retries them."""
    raft.outbox.rejected_reads.extend(raft.forwarded_reads)
    raft.forwarded_reads.clear()
