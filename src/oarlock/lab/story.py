"""Describes a core's trace events in plain sentences, with references to Ongaro's dissertation."""

from __future__ import annotations

from oarlock.raft import trace
from oarlock.raft.quorum import VoteResult, majority, vote_result
from oarlock.raft.raft import Raft
from oarlock.raft.types import NOBODY, Index, NodeId
from oarlock.raft.votes import LOG_IS_BEHIND

Sentence = tuple[str, str]
"""A sentence, and the section that explains it."""

_ROLE_REASONS = {
    "heard the leader": "3.4",
    "another member stands for election": "3.4",
    "the leader hands over": "3.10",
    "the election was lost": "3.4",
    "no quorum answered for an election timeout": "6.2",
    "not a voter any more": "4.2.2",
    "the disk hangs, and nobody took over": "3.10",
}


def name(member: NodeId) -> str:
    return f"n{member:x}"


def of(event: trace.Event) -> Sentence | None:
    """Describe a trace event, or return None if the story omits it."""
    who = name(event.node)
    match event:
        case trace.RoleChanged():
            return _role(who, event)
        case trace.VoteCast():
            return _vote(who, event)
        case trace.LogTruncated():
            return f"{who} truncates its log at index {event.index}: it conflicts with the leader's.", "3.5"
        case trace.Committed():
            return f"{who} advances its commit index to {event.index}.", "3.5"
        case trace.SnapshotTaken():
            return f"{who} takes a snapshot up to index {event.index}.", "5.1"
        case trace.SnapshotInstalled():
            return f"{who} installs a snapshot. Its log continues after index {event.index}.", "5.1"
        case trace.ConfigurationChanged():
            return _configuration(who, event)
        case trace.TransferBegan():
            return f"{who} starts to transfer leadership to {name(event.target)}.", "3.10"
        case trace.TransferGivenUp():
            return f"{who} aborts the leadership transfer to {name(event.target)}: {event.reason}.", "3.10"
        case _:
            return None


def _role(who: str, event: trace.RoleChanged) -> Sentence:
    term = f"term {event.term}"
    match event.role:
        case "pre-candidate":
            return f"{who} starts a pre-vote: {event.reason}.", "9.6"
        case "candidate" if "hands over" in event.reason:
            return f"{who} campaigns in {term} at the leader's request.", "3.10"
        case "candidate":
            return f"{who} campaigns in {term}: a majority would vote for it.", "3.4"
        case "leader":
            return f"{who} is elected leader of {term}.", "3.4"
        case _ if event.leader_id != NOBODY:
            return f"{who} follows {name(event.leader_id)} in {term}.", "3.4"
        case _:
            section = _ROLE_REASONS.get(event.reason, "3.3")
            return f"{who} is a follower in {term} with no known leader: {event.reason}.", section


def _vote(who: str, event: trace.VoteCast) -> Sentence:
    candidate, term = name(event.candidate), f"term {event.term}"
    section = "9.6" if event.pre else "3.4"
    if event.granted:
        return f"{who} {'would vote' if event.pre else 'votes'} for {candidate} in {term}.", section
    reason = event.reason.replace("went to ", "went to n").replace("ours", f"that of {who}")
    refusal = f"{who} would not vote for {candidate}" if event.pre else f"{who} denies {candidate} its vote"
    return f"{refusal} in {term}: {reason}.", _refusal(event.reason, section)


def not_committed(raft: Raft, index: Index) -> Sentence:
    """Explain why an entry in a leader's log is not committed yet."""
    held = {peer: progress.match_index >= index for peer, progress in raft.progress.items()}
    held[raft.id] = raft.log.stored_index >= index
    voters = [voter for voter in raft.configuration.ids if raft.configuration.is_voter(voter)]
    holders = " ".join(name(voter) for voter in voters if held.get(voter)) or "no voter"
    if vote_result(raft.configuration, held) is VoteResult.WON:
        term = raft.log.term_at(index)
        return (
            f"Entry {index} is on a majority, {holders}, but not committed: it is from term {term}, "
            f"and {name(raft.id)} leads term {raft.term}. It commits with the next entry of that term."
        ), "3.6.2"
    if raft.configuration.joint:
        return f"Entry {index} is not committed: it is on {holders}, but needs two majorities.", "4.3"
    needed = f"{majority(len(voters))} of {len(voters)}"
    return f"Entry {index} is not committed: it is on {holders}, but needs {needed}.", "3.5"


def _refusal(reason: str, otherwise: str) -> str:
    if reason.startswith(LOG_IS_BEHIND):
        return "3.6.1"
    if reason == "a leader is alive":
        return "4.2.3"
    return "6.4.1" if "lease" in reason else otherwise


def _configuration(who: str, event: trace.ConfigurationChanged) -> Sentence:
    configuration = event.configuration
    voters = " ".join(map(name, configuration.voters))
    if configuration.joint:
        outgoing = " ".join(map(name, configuration.outgoing))
        return f"{who} enters joint consensus: a majority of {voters} and a majority of {outgoing}.", "4.3"
    learners = " ".join(map(name, configuration.learners))
    return f"{who} switches to the voters {voters}" + (f"; learners: {learners}." if learners else "."), "4.1"
