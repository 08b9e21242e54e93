"""Elections: a pre-candidate asks whether it could win, and a candidate asks for votes.

The dissertation describes candidates in section 3.4, and pre-candidates in section 9.6.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.raft import follower
from oarlock.raft.messages import (
    AppendEntries,
    ChangeMembership,
    InstallSnapshot,
    Message,
    PreVote,
    PreVoteReply,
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


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term, or one that is valid in any term."""
    match message:
        case AppendEntries() | InstallSnapshot():
            follower.step(raft, message)  # another member was elected
        case PreVoteReply() if raft.role is Role.PRE_CANDIDATE:
            if message.term == raft.term + 1 or not message.granted:
                _count(raft, message.sender, message.granted)
        case RequestVoteReply() if raft.role is Role.CANDIDATE:
            _count(raft, message.sender, message.granted)
        case Propose() | ReadIndex() | ChangeMembership():
            follower.refuse(raft, message)
        case _:
            pass


def ask_for_pre_votes(raft: Raft) -> None:
    """Ask the other voters whether they would vote for this member in the next term."""
    for peer in _other_voters(raft):
        raft.send(PreVote(raft.term + 1, raft.id, peer, raft.log.last_index, raft.log.last_term))
    _count(raft, raft.id, True)


def ask_for_votes(raft: Raft, transfer: bool) -> None:
    """Ask the other voters for their votes, once this member's own vote is durable.

    Otherwise a crash could make it forget its vote, and it could win the same term again with a shorter log.
    """
    for peer in _other_voters(raft):
        raft.send_after_stored(
            RequestVote(raft.term, raft.id, peer, raft.log.last_index, raft.log.last_term, transfer)
        )


def count_own_vote(raft: Raft) -> None:
    """Count this member's own vote if that is durable by now."""
    if (raft.durable.term, raft.durable.voted_for) == (raft.term, raft.id) and raft.id not in raft.votes:
        _count(raft, raft.id, True)


def _other_voters(raft: Raft) -> list[NodeId]:
    configuration = raft.configuration
    return [peer for peer in configuration.ids if peer != raft.id and configuration.is_voter(peer)]


def _count(raft: Raft, voter: NodeId, granted: bool) -> None:
    """Count an answer, and act if it decides the election or the pre-vote."""
    raft.votes.setdefault(voter, granted)
    match vote_result(raft.configuration, raft.votes):
        case VoteResult.WON if raft.role is Role.PRE_CANDIDATE:
            raft.become_candidate()
        case VoteResult.WON if raft.votes.get(raft.id):
            raft.become_leader()
        case VoteResult.LOST:
            raft.become_follower(raft.term, NOBODY, Reason.ELECTION_LOST)
        case _:
            pass
