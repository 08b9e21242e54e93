"""Decisions about votes and pre-votes, which follow the same rules in every role.

The rules are in sections 3.4, 3.6.1, 4.2.3 and 9.6 of the Raft dissertation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.raft import leader, trace
from oarlock.raft.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply
from oarlock.raft.reasons import Reason
from oarlock.raft.roles import Role
from oarlock.raft.types import NOBODY

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

LOG_IS_BEHIND = "the log is behind"


def judge(raft: Raft, message: PreVote | RequestVote) -> None:
    """Grant or refuse a vote. By now, the term rule has made the term of a RequestVote the current one."""
    if reason := _reason_to_refuse(raft, message):
        refuse(raft, message, reason)
    elif isinstance(message, PreVote):
        raft.send(PreVoteReply(message.term, raft.id, message.sender, True))
        _trace(raft, message)
    else:
        raft.voted_for = message.sender
        raft.rearm_election()
        raft.send_after_stored(RequestVoteReply(raft.term, raft.id, message.sender, True))
        _trace(raft, message)


def reason_to_keep_leader(raft: Raft, message: PreVote | RequestVote) -> Reason | None:
    """Return why this member stays with its leader, whatever the candidate's log and term, or None (4.2.3).

    A member that lost its connection must not depose a leader that the others can hear. With lease reads, a
    previous leader may also still rely on this member, even if it was deposed or this member has just started
    (6.4.1). A candidate that the leader itself has chosen is not refused.
    """
    if isinstance(message, RequestVote) and message.transfer:
        return None
    if hears_leader(raft):
        return Reason.LEADER_ALIVE
    if raft.now < raft.timer.lease_granted_until:
        return Reason.LEASE_HELD
    return None


def hears_leader(raft: Raft) -> bool:
    """Whether this member heard its leader, or as the leader a quorum, within an election timeout."""
    if raft.role is Role.LEADER:
        return leader.has_quorum(raft)
    return raft.now - raft.timer.heard_leader_at < raft.config.election_timeout


def refuse(raft: Raft, message: PreVote | RequestVote, reason: Reason) -> None:
    """Refuse a vote. The answer has this member's term, so that an outdated sender learns it."""
    reply = PreVoteReply if isinstance(message, PreVote) else RequestVoteReply
    details: tuple[int, ...] = (raft.term, raft.voted_for)
    if reason is Reason.LOG_BEHIND:
        details = (message.last_log_index, message.last_log_term, raft.log.last_index, raft.log.last_term)
    text = reason.format(*details)
    raft.send(reply(raft.term, raft.id, message.sender, False, text))
    _trace(raft, message, reason, text)


def _reason_to_refuse(raft: Raft, message: PreVote | RequestVote) -> Reason | None:
    if isinstance(message, PreVote):
        if message.term <= raft.term:
            return Reason.STALE_TERM
        if reason := reason_to_keep_leader(raft, message):
            return reason
    elif raft.voted_for not in (NOBODY, message.sender):
        return Reason.ALREADY_VOTED
    elif raft.voted_for == NOBODY and raft.now < raft.timer.lease_granted_until and not message.transfer:
        return Reason.LEASE_HELD
    if not raft.log.up_to_date(message.last_log_index, message.last_log_term):
        return Reason.LOG_BEHIND
    return None


def _trace(raft: Raft, message: PreVote | RequestVote, cause: Reason | None = None, text: str = "") -> None:
    pre = isinstance(message, PreVote)
    raft.tell(trace.VoteCast(raft.id, message.term, message.sender, cause is None, pre, text, cause))
