"""Linearizable reads without log entries (dissertation 6.4): the leader makes sure that it still leads.

In a **confirmation round**, a quorum confirms that it still follows the leader. A heartbeat or a read begins
a round, and each round has a number. Every message to a follower carries the number of the latest round, and
the follower's answer repeats it. Once a quorum has repeated round r or a later one, the leader knows that it
still led when r began. So when a read arrives, the leader notes its commit index. It answers once a quorum
has confirmed a round that was sent after the read arrived.

A **read lease** (6.4.1) avoids this wait: it is a time in which no other member can be elected. A voter that
heard from the leader refuses every other candidate for an election timeout, by its own clock. A voter that
has just started refuses all candidates for the same time. So once a quorum has repeated a round, the leader
has a lease. It lasts for an election timeout from the *beginning* of that round, less a margin for
differences between clocks. Only a leadership transfer overrides the voters' refusal. Therefore a leader that
has asked another member to stand for election uses no leases for the rest of its term.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.errors import Busy, NotLeader
from oarlock.raft import trace
from oarlock.raft.leader_state import leading_of
from oarlock.raft.messages import ReadIndex, ReadIndexReply
from oarlock.raft.quorum import agreed
from oarlock.raft.types import NOBODY, Index, NodeId, ReadState

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def read(raft: Raft, context: int, asker: NodeId) -> None:
    """Answer with the current commit index, once it is confirmed that this member still leads."""
    leading = leading_of(raft)
    if len(leading.reads) + len(leading.reads_before_first_commit) >= raft.config.pending_reads_max:
        raise Busy(f"{raft.config.pending_reads_max} reads are already waiting for confirmation")
    if raft.commit_index < leading.first_index:
        leading.reads_before_first_commit.append((context, asker))
    else:
        _register(raft, context, asker)


def first_entry_committed(raft: Raft) -> None:
    """Begin the reads that waited for the first commit, which shows what earlier leaders had committed."""
    leading = leading_of(raft)
    waiting, leading.reads_before_first_commit = leading.reads_before_first_commit, []
    for context, asker in waiting:
        _register(raft, context, asker)


def _register(raft: Raft, context: int, asker: NodeId) -> None:
    """Answer a read at once if that is safe, or add it to the next confirmation round."""
    leading = leading_of(raft)
    if raft.alone or has_lease(raft):
        answer(raft, context, asker, raft.commit_index)
        return
    if leading.round_flushed == leading.round:
        leading.new_round(raft.now)
    leading.reads.append((leading.round, context, asker, raft.commit_index))


def has_lease(raft: Raft) -> bool:
    """Whether no other member can have been elected yet, if the clocks are as accurate as configured."""
    leading = leading_of(raft)
    if not raft.config.lease_reads or leading.lease_given_up:
        return False
    length = raft.config.election_timeout * (1 - raft.config.clock_drift_bound)
    return raft.now < leading.lease_from + length


def confirm(raft: Raft) -> None:
    """Answer the reads of all rounds that a quorum has repeated by now."""
    leading = leading_of(raft)
    if not leading.reads and not raft.config.lease_reads:
        return
    rounds = {peer: progress.round for peer, progress in leading.progress.items()}
    rounds[raft.id] = leading.round
    confirmed = agreed(raft.configuration, rounds, 0)
    while leading.rounds_begun and leading.rounds_begun[0][0] <= confirmed:
        leading.lease_from = leading.rounds_begun.popleft()[1]
    while leading.reads and leading.reads[0][0] <= confirmed:
        _, context, asker, index = leading.reads.popleft()
        answer(raft, context, asker, index)


def reject_all(raft: Raft) -> None:
    """Reject all waiting reads, because this member stops leading."""
    leading = leading_of(raft)
    for _, context, asker, _ in leading.reads:
        answer(raft, context, asker, 0)
    for context, asker in leading.reads_before_first_commit:
        answer(raft, context, asker, 0)


def answer(raft: Raft, context: int, asker: NodeId, index: Index) -> None:
    """Answer a read of this or another member. Index 0 means that no index could be confirmed."""
    if asker != raft.id:
        if index:
            leading_of(raft).awaited_by(asker, index)
        raft.send(ReadIndexReply(term=raft.term, sender=raft.id, to=asker, context=context, index=index))
    elif index:
        _confirmed(raft, context, index)
    else:
        raft.outbox.rejected_reads.append(context)


def _confirmed(raft: Raft, context: int, index: Index) -> None:
    """Permit a read at this member as soon as `index` is applied."""
    raft.outbox.reads.append(ReadState(context, index))
    if raft.trace is not None:
        raft.trace(trace.ReadConfirmed(raft.id, context, index))


# ── reads at other members, which ask the leader ───────────────────────────────────────────────────────


def forward(raft: Raft, context: int) -> None:
    """Ask the leader for its commit index. Raise `NotLeader` without a leader, and `Busy` at the limit."""
    if raft.leader_id == NOBODY:
        raise NotLeader
    if len(raft.forwarded_reads) >= raft.config.pending_reads_max:
        raise Busy(f"{len(raft.forwarded_reads)} reads are already waiting for the leader's answer")
    raft.forwarded_reads[context] = raft.now
    raft.send(ReadIndex(term=raft.term, sender=raft.id, to=raft.leader_id, context=context))


def handle_reply(raft: Raft, message: ReadIndexReply) -> None:
    """Permit the read that the leader has confirmed."""
    # Index 0 means that it could not. Asking the same member again at once would repeat the same answer, so
    # the read waits for the next leader, or until it is cancelled.
    if message.index and raft.forwarded_reads.pop(message.context, None) is not None:
        raft.log.check_committed(message.index, message.term)  # a leader's read index is of its own term
        _confirmed(raft, message.context, message.index)


def reject_unanswered(raft: Raft) -> None:
    """Reject reads without an answer for an election timeout, because a message was probably lost."""
    while raft.forwarded_reads:
        context, asked_at = next(iter(raft.forwarded_reads.items()))
        if asked_at > raft.now - raft.config.election_timeout:
            break
        del raft.forwarded_reads[context]
        raft.outbox.rejected_reads.append(context)


def reject_forwarded(raft: Raft) -> None:
    """Reject the reads that the previous leader was asked about, so that the next leader is asked."""
    raft.outbox.rejected_reads.extend(raft.forwarded_reads)
    raft.forwarded_reads.clear()
