"""The term rule: what a message's term decides, whatever the role of the receiver (dissertation 3.3).

Terms are Raft's logical clock. A member adopts the later term of a message, and becomes a follower if it was
leading or standing for election. Requests for votes are an exception: a member that hears a leader refuses
them, and keeps its term. Otherwise, a member that does not hear the leader could depose it, although all
others hear it. An earlier term means that the sender is outdated. If the sender waits for an answer, the
answer tells it the current term.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.raft import votes
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    ChangeMembershipReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    PreVote,
    PreVoteReply,
    Propose,
    ProposeReply,
    ReadIndex,
    RequestVote,
    SnapshotPermit,
    TimeoutNow,
)
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def handle_later_term(raft: Raft, message: Message) -> bool:
    """Adopt the later term of a message, with two exceptions. Return whether the role has to handle it."""
    if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
        return True  # the term is the one that an election would have, and no election has begun
    if isinstance(message, RequestVote) and (reason := votes.reason_to_keep_leader(raft, message)):
        votes.refuse(raft, message, reason)
        return False
    leads = isinstance(message, AppendEntries | InstallSnapshot | TimeoutNow)
    leader_id = message.sender if leads else NOBODY
    reason = Reason.LATER_TERM
    if isinstance(message, RequestVote):
        reason = Reason.LEADERSHIP_TRANSFER if message.transfer else Reason.OTHER_CANDIDATE
    raft.become_follower(message.term, leader_id, reason, type(message).__name__)
    return True


def handle_earlier_term(raft: Raft, message: Message) -> bool:
    """Answer a message of an earlier term with the current one. Return whether the role has to handle it."""
    if isinstance(message, PreVote | RequestVote):
        votes.refuse(raft, message, Reason.STALE_TERM)
        return False
    if isinstance(message, AppendEntries):
        # Index 0, because the sender may lead the current term by the time that it gets this answer. It must
        # not mistake the answer for news about this member's log.
        raft.send(AppendEntriesReply(raft.term, raft.id, message.sender, False, 0))
        return False
    if isinstance(message, InstallSnapshot):
        raft.send(InstallSnapshotReply(raft.term, raft.id, message.sender, 0))
        return False
    if isinstance(message, Propose):
        # Commands are appended in the term in which they were sent, or never. So once the sender applies an
        # entry of a later term, it knows that they are lost and may send them again.
        raft.send(ProposeReply(raft.term, raft.id, message.sender, message.batch))
        return False
    # These are valid in any term. Other answers from an earlier term mean nothing.
    return isinstance(
        message, ProposeReply | ReadIndex | ChangeMembership | ChangeMembershipReply | SnapshotPermit
    )
