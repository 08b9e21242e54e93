"""The term rule: how a message's term is handled, whatever the receiver's role (dissertation 3.3).

Terms are Raft's logical clock. A member that sees a later term adopts it and becomes a follower. A request
with an earlier term is rejected, and the reply carries the current term.
"""

from typing import TYPE_CHECKING

from oarlock.raft import pre_vote, votes
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    ChangeMembershipReply,
    Heartbeat,
    HeartbeatReply,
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


_FROM_LEADER = (AppendEntries, Heartbeat, InstallSnapshot, TimeoutNow)
_VALID_IN_ANY_TERM = (ProposeReply, ReadIndex, ChangeMembership, ChangeMembershipReply, SnapshotPermit)


def adopt_term(raft: Raft, message: Message) -> None:
    """Become a follower in the later term of a message."""
    leader_id = message.sender if isinstance(message, _FROM_LEADER) else NOBODY
    raft.become_follower(message.term, leader_id, _reason(message), type(message).__name__)


def reject_stale(raft: Raft, message: RequestVote | AppendEntries) -> None:
    """Reject a request from an earlier term."""
    if isinstance(message, RequestVote):
        votes.reject(raft, message, Reason.STALE_TERM)
    else:
        # Index 0: the sender may lead the current term by the time the reply arrives, and must not mistake it
        # for information about this member's log.
        raft.send(
            AppendEntriesReply(
                term=raft.term, sender=raft.id, to=message.sender, success=False, match_index=0
            )
        )


def handle_later_term(raft: Raft, message: Message) -> bool:
    """Adopt a later term, unless PreVote or stickiness forbids it. Return whether to process the message."""
    if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
        return True  # the term of an election that has not started
    if isinstance(message, RequestVote) and (reason := pre_vote.reason_to_keep_leader(raft, message)):
        votes.reject(raft, message, reason)
        return False
    adopt_term(raft, message)
    return True


def handle_earlier_term(raft: Raft, message: Message) -> bool:
    """Reject a request from an earlier term, or drop a reply.

    Return True if the message should be processed despite its earlier term.
    """
    if isinstance(message, RequestVote | AppendEntries):
        reject_stale(raft, message)
    elif isinstance(message, PreVote):
        votes.reject(raft, message, Reason.STALE_TERM)
    elif isinstance(message, InstallSnapshot):
        raft.send(InstallSnapshotReply(term=raft.term, sender=raft.id, to=message.sender, match_index=0))
    elif isinstance(message, Heartbeat):
        raft.send(HeartbeatReply(term=raft.term, sender=raft.id, to=message.sender, round=0))
    elif isinstance(message, Propose):
        # Commands are appended in the term in which they were sent, or never. So once the sender applies an
        # entry of a later term, it knows that they are lost and can retry them.
        raft.reject_batch(message)
    return isinstance(message, _VALID_IN_ANY_TERM)


def _reason(message: Message) -> Reason:
    if not isinstance(message, RequestVote):
        return Reason.LATER_TERM
    return Reason.LEADERSHIP_TRANSFER if message.transfer else Reason.OTHER_CANDIDATE
