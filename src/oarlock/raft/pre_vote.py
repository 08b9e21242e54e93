"""PreVote and leader stickiness, which keep a partitioned member from deposing a healthy leader.

Before a member increments its term, it checks that it could win the election (dissertation 9.6). Voters that
are in contact with a leader reject both pre-votes and votes (4.2.3).
"""

import math
from typing import TYPE_CHECKING

from oarlock.raft import leader, votes
from oarlock.raft.messages import PreVote, PreVoteReply, RequestVote
from oarlock.raft.quorum import VoteResult, vote_result
from oarlock.raft.reasons import Reason
from oarlock.raft.roles import Role
from oarlock.raft.types import NOBODY, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def start(raft: Raft) -> None:
    """Start a pre-vote if this member is a voter and is able to persist its own vote."""
    if not raft.may_stand():
        raft.timer.deadline = math.inf
    elif raft.durable.stalled(raft.now):
        raft.rearm_election()
    else:
        raft.become_pre_candidate()


def send_requests(raft: Raft) -> None:
    """Ask the other voters whether they would vote for this member in the next term."""
    index, term = raft.log.last_index, raft.log.last_term
    for peer in raft.other_voters:
        raft.send(
            PreVote(term=raft.term + 1, sender=raft.id, to=peer, last_log_index=index, last_log_term=term)
        )
    _count(raft, raft.id, True)


def handle_request(raft: Raft, message: PreVote) -> None:
    """Grant or reject a pre-vote, without changing this member's term or vote."""
    if message.term <= raft.term:
        votes.reject(raft, message, Reason.STALE_TERM)
    elif reason := reason_to_keep_leader(raft, message):
        votes.reject(raft, message, reason)
    elif votes.log_is_behind(raft, message):
        votes.reject(raft, message, Reason.LOG_BEHIND)
    else:
        raft.send(PreVoteReply(term=message.term, sender=raft.id, to=message.sender, granted=True))
        votes.trace_vote(raft, message)


def handle_reply(raft: Raft, message: PreVoteReply) -> None:
    """Count a reply if it belongs to the current pre-vote."""
    if raft.role is Role.PRE_CANDIDATE and (message.term == raft.term + 1 or not message.granted):
        _count(raft, message.sender, message.granted)


def _count(raft: Raft, voter: NodeId, granted: bool) -> None:
    raft.votes.setdefault(voter, granted)
    result = vote_result(raft.configuration, raft.votes)
    if result is VoteResult.WON:
        raft.become_candidate()
    elif result is VoteResult.LOST:
        raft.become_follower(raft.term, NOBODY, Reason.ELECTION_LOST)


def reason_to_keep_leader(raft: Raft, message: PreVote | RequestVote) -> Reason | None:
    """Return why candidates must be rejected while a leader may be active (4.2.3), or else None.

    With lease reads, a previous leader's lease may still depend on this member not voting (6.4.1). A read
    lease can still be valid after the leader was deposed, or after this member restarted. Leader stickiness
    does not apply to the target of a leadership transfer. Nor does it apply to a leader that campaigns while
    its backlog is still draining: that leader has stepped down, although its entries keep arriving.
    """
    if isinstance(message, RequestVote) and message.transfer:
        return None
    is_draining = message.sender == raft.presumed_leader and raft.has_backlog(raft.now)
    if has_live_leader(raft) and not is_draining:
        return Reason.LEADER_ALIVE
    is_excused = raft.now - raft.timer.excused_until < raft.config.election_timeout
    if is_excused and message.sender != raft.leader_id:  # A leader that campaigns has stepped down.
        return Reason.LEADER_ALIVE
    return Reason.LEASE_HELD if raft.now < raft.timer.lease_granted_until else None


def has_live_leader(raft: Raft) -> bool:
    """Whether this member heard from a leader within an election timeout, or is a leader with a quorum."""
    if raft.role is Role.LEADER:
        # Requests that arrived during a pause are read before the driver can report that pause. A leader that
        # has really lost its quorum steps down at its next heartbeat.
        return bool(raft.config.pause_tolerance) or leader.has_quorum(raft)
    return raft.now - raft.timer.contact_at < raft.config.election_timeout


def lease_forbids_vote(raft: Raft, message: RequestVote) -> bool:
    """Whether a lease that this member granted prevents a new vote in the current term (6.4.1)."""
    return raft.voted_for == NOBODY and raft.now < raft.timer.lease_granted_until and not message.transfer
