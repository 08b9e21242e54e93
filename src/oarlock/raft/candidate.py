"""The candidate role: request votes and count them (dissertation 3.4)."""

from typing import TYPE_CHECKING

from oarlock.raft import follower
from oarlock.raft.messages import (
    AppendEntries,
    ChangeMembership,
    Heartbeat,
    InstallSnapshot,
    Message,
    Propose,
    ReadIndex,
    RequestVote,
    RequestVoteReply,
)
from oarlock.raft.quorum import VoteResult, vote_result
from oarlock.raft.reasons import Reason
from oarlock.raft.roles import Role
from oarlock.raft.types import NOBODY, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


# ---- Figure 2


def tick_election(raft: Raft) -> None:
    """Campaign if the election timer of this follower or candidate has expired."""
    if raft.now >= raft.timer.deadline:
        raft.campaign()


def request_votes(raft: Raft, transfer: bool) -> None:
    """Send RequestVote to the other voters once this member's own vote is durable.

    If a candidate sent RequestVote before its own vote was durable, it could forget its vote in a crash, and
    win the same term again with a shorter log.
    """
    for peer in raft.other_voters:
        raft.send_after_stored(
            RequestVote(
                term=raft.term,
                sender=raft.id,
                to=peer,
                last_log_index=raft.log.last_index,
                last_log_term=raft.log.last_term,
                transfer=transfer,
            )
        )


def count_vote(raft: Raft, voter: NodeId, granted: bool) -> VoteResult:
    """Count a vote, and become leader on winning a majority."""
    raft.votes.setdefault(voter, granted)
    result = vote_result(raft.configuration, raft.votes)
    if result is VoteResult.WON and raft.votes.get(raft.id):
        raft.become_leader()
    return result


# ---- Routing


def step(raft: Raft, message: Message) -> None:
    """Dispatch a message to a candidate or pre-candidate, after its term has been checked."""
    match message:
        case AppendEntries() | Heartbeat() | InstallSnapshot():
            follower.step(raft, message)  # another member was elected
        case RequestVoteReply() if raft.role is Role.CANDIDATE:
            if message.time > raft.clock.last_led:
                raft.clock.adopt(message.time, raft.now)
            _handle_vote(raft, message.sender, message.granted)
        case Propose() | ReadIndex() | ChangeMembership():
            follower.reject_request(raft, message)


def count_own_vote(raft: Raft) -> None:
    """Count this member's own vote if it is durable."""
    if (raft.durable.term, raft.durable.voted_for) == (raft.term, raft.id) and raft.id not in raft.votes:
        _handle_vote(raft, raft.id, True)


def _handle_vote(raft: Raft, voter: NodeId, granted: bool) -> None:
    """Count a vote, and become a follower as soon as the election is lost."""
    if count_vote(raft, voter, granted) is VoteResult.LOST:
        raft.become_follower(raft.term, NOBODY, Reason.ELECTION_LOST)
