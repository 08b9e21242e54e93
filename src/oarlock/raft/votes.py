"""The RequestVote handler, which is the same in every role (dissertation 3.4, 3.6.1)."""

from typing import TYPE_CHECKING

from oarlock.raft import trace
from oarlock.raft.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def request_vote(raft: Raft, message: RequestVote) -> None:
    """Grant one vote per term, to a candidate whose log is at least as up-to-date as this member's."""
    if raft.voted_for not in (NOBODY, message.sender):
        reject(raft, message, Reason.ALREADY_VOTED)
    elif log_is_behind(raft, message):
        reject(raft, message, Reason.LOG_BEHIND)
    else:
        raft.voted_for = message.sender
        raft.rearm_election()
        raft.send_after_stored(_grant(raft, message))
        trace_vote(raft, message)


def log_is_behind(raft: Raft, message: PreVote | RequestVote) -> bool:
    """Whether the candidate's log is less up-to-date than this member's (the election restriction, 3.6.1)."""
    return not raft.log.up_to_date(message.last_log_index, message.last_log_term)


def _grant(raft: Raft, message: RequestVote) -> RequestVoteReply:
    time = raft.clock.last_led if raft.log.ends_with(message.last_log_index, message.last_log_term) else 0
    return RequestVoteReply(term=raft.term, sender=raft.id, to=message.sender, granted=True, time=time)


def reject(raft: Raft, message: PreVote | RequestVote, reason: Reason) -> None:
    """Reject a candidate. The reply carries this member's term, so that a stale candidate learns it."""
    details: tuple[int, ...] = (raft.term, raft.voted_for)
    if reason is Reason.LOG_BEHIND:
        details = (message.last_log_index, message.last_log_term, raft.log.last_index, raft.log.last_term)
    text = reason.value.format(*details)
    reply = PreVoteReply if isinstance(message, PreVote) else RequestVoteReply
    raft.send(reply(term=raft.term, sender=raft.id, to=message.sender, granted=False, reason=text))
    trace_vote(raft, message, reason, text)


def trace_vote(
    raft: Raft, message: PreVote | RequestVote, cause: Reason | None = None, text: str = ""
) -> None:
    """Trace a granted vote, or a rejection and its `cause`."""
    pre = isinstance(message, PreVote)
    raft.tell(trace.VoteCast(raft.id, message.term, message.sender, cause is None, pre, text, cause))
