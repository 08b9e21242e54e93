"""Logs each leader change in one line, with the members' names, the votes and the reason."""

import logging
from collections.abc import Sequence
from math import isinf

from oarlock.raft import NOBODY, NodeId, Raft
from oarlock.raft.messages import RequestVoteReply
from oarlock.raft.reasons import Reason
from oarlock.runtime.metrics import RuntimeMetrics

_log = logging.getLogger("oarlock.runtime")


class LeaderChangeLogger:
    """Logs each leader change once: the new leader, its votes, and why the previous one was lost.

    Only the new leader knows who voted for it, so the other members' log messages omit the votes.
    """

    def __init__(self, raft: Raft, observations: RuntimeMetrics) -> None:
        self._raft = raft
        self._votes = observations.votes
        self._leader: NodeId = NOBODY
        self._term = 0
        self._previous = ""
        """Name of the latest known leader."""

    def log_change(self) -> None:
        """Log that the leader has changed."""
        raft, before, term = self._raft, self._leader, self._term
        self._leader, self._term = raft.leader_id, raft.term
        if raft.leader_id == NOBODY:
            if raft.term > term:
                return  # an election has started: only its result is logged
            if before == raft.id:
                level = logging.INFO if raft.leaderless_because == Reason.STOPPING else logging.WARNING
                text = "this member, %s, is no longer the leader%s"
                _log.log(level, text, self._name(before), self._reason())
            else:
                _log.info("lost leader %s%s", self._name(before), self._reason())
            return
        name, previous = self._name(raft.leader_id), self._previous
        if previous:
            text = "%s was elected leader in term %d%s (the previous leader was %s%s)"
            _log.info(text, name, raft.term, self._voters(), previous, self._reason())
        elif raft.leader_id == raft.id:
            _log.info("%s was elected leader in term %d%s", name, raft.term, self._voters())
        else:
            _log.info("%s became leader at term %d", name, raft.term)
        self._previous = name

    def _voters(self) -> str:
        """List the members that voted for this leader. Return "" on a follower, or if no peer voted."""
        raft = self._raft
        others = [
            voter
            for voter, (vote, _) in self._votes.items()
            if isinstance(vote, RequestVoteReply) and vote.granted and vote.term == raft.term
        ]
        if raft.leader_id != raft.id or not others:
            return ""
        return f" with the votes of {_listed(sorted(map(self._name, (raft.id, *others))))}"

    def _reason(self) -> str:
        """Describe why the previous leader was lost."""
        raft = self._raft
        if isinf(raft.leader_silence):
            return ": it is down"
        if raft.leader_silence >= raft.config.election_timeout:
            return f": it was silent for {raft.leader_silence:.1f} s"
        return f": {raft.leaderless_because}" if raft.leaderless_because else ""

    def _name(self, member_id: NodeId) -> str:
        return member_name(self._raft, member_id)


def member_name(raft: Raft, member_id: NodeId) -> str:
    """Return a member's display name, or its ID if the current configuration has no name for it."""
    member = raft.configuration.member(member_id)
    return member.label if member is not None and member.name else f"{member_id:x}"


def _listed(names: Sequence[str]) -> str:
    return f"{', '.join(names[:-1])} and {names[-1]}"
