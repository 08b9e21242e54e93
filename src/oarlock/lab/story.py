"""Describes a core's trace events in plain sentences, with references to Ongaro's dissertation."""

from oarlock.raft import trace
from oarlock.raft.messages import AppendEntriesReply
from oarlock.raft.quorum import VoteResult, majority, vote_result
from oarlock.raft.raft import Raft
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, Index, NodeId

Sentence = tuple[str, str]
"""A sentence about an event, and the number of the dissertation section that explains the event."""

_REASONS: dict[Reason | None, Sentence] = {
    Reason.NO_LEADER_AT_START: ("it has not heard from a leader since it started", "9.6"),
    Reason.ELECTION_TIMEOUT: ("its election timer expired", "9.6"),
    Reason.LATER_TERM: ("it has seen a later term", "3.3"),
    Reason.OTHER_CANDIDATE: ("another member is campaigning", "3.4"),
    Reason.LEADERSHIP_TRANSFER: ("leadership is being transferred", "3.10"),
    Reason.ELECTION_LOST: ("it lost the election", "3.4"),
    Reason.QUORUM_LOST: ("no majority responded within an election timeout", "6.2"),
    Reason.NOT_A_VOTER: ("it is no longer a voter", "4.2.2"),
    Reason.DISK_STALLED: ("its disk has stalled", "3.10"),
    Reason.STALE_TERM: ("the candidate's term is out of date", "3.3"),
    Reason.ALREADY_VOTED: ("it has already voted for another candidate", "3.4"),
    Reason.LOG_BEHIND: ("the candidate's log is less up to date than its own", "3.6.1"),
    Reason.LEADER_ALIVE: ("it has recently heard from a leader", "4.2.3"),
    Reason.LEASE_HELD: ("a leader may still hold a lease", "6.4.1"),
}
"""The description and dissertation section for each `Reason`. Unlisted reasons use the Raft core's text."""


def name(member: NodeId) -> str:
    return f"n{member:x}"


def of(event: trace.Event) -> Sentence | None:
    """Describe a trace event, or return None if the lab does not display this kind of event."""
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


def of_replication(event: trace.Event, raft: Raft) -> Sentence | None:
    """Describe an append or a rejected AppendEntries. Simulator recordings omit these frequent events."""
    who = name(event.node)
    match event:
        case trace.EntriesAppended(first=first, last=last):
            entries = f"entry {first}" if first == last else f"entries {first} to {last}"
            source = "" if raft.leading is not None else f" from {name(raft.leader_id)}"
            return f"{who} appends {entries}{source} to its log.", "3.5"
        case trace.MessageQueued(message=AppendEntriesReply(success=False) as reply):
            rejects = f"{who} rejects AppendEntries from {name(reply.to)}"
            if reply.to != raft.leader_id or not reply.round:
                return f"{rejects}: the sender's term is out of date.", "3.3"
            return f"{rejects}: its log lacks the preceding entry.", "3.5"
        case _:
            return None


def _role(who: str, event: trace.RoleChanged) -> Sentence:
    term = f"term {event.term}"
    reason, section = _REASONS.get(event.cause, (event.reason, "3.3"))
    match event.role:
        case "pre-candidate":
            return f"{who} starts a pre-vote: {reason}.", "9.6"
        case "candidate" if event.cause is Reason.TRANSFER_TARGET:
            return f"{who} campaigns in {term} at the leader's request.", "3.10"
        case "candidate":
            return f"{who} campaigns in {term}: a majority would vote for it.", "3.4"
        case "leader":
            return f"{who} is elected leader of {term}.", "3.4"
        case _ if event.leader_id != NOBODY:
            return f"{who} follows {name(event.leader_id)} in {term}.", "3.4"
        case _:
            return f"{who} is a follower in {term} with no known leader: {reason}.", section


def _vote(who: str, event: trace.VoteCast) -> Sentence:
    candidate, term = name(event.candidate), f"term {event.term}"
    section = "9.6" if event.pre else "3.4"
    if event.granted:
        return f"{who} {'would vote' if event.pre else 'votes'} for {candidate} in {term}.", section
    reason, section = _REASONS.get(event.cause, (event.reason, section))
    refusal = f"{who} would not vote for {candidate}" if event.pre else f"{who} denies {candidate} its vote"
    return f"{refusal} in {term}: {reason}.", section


def not_committed(raft: Raft, index: Index) -> Sentence:
    """Explain why an entry in a leader's log is not committed yet."""
    held = {peer: progress.match_index >= index for peer, progress in raft.progress.items()}
    held[raft.id] = raft.log.stored_index >= index
    voters = [voter for voter in raft.configuration.ids if raft.configuration.is_voter(voter)]
    *others, last = [name(voter) for voter in voters if held.get(voter)] or ["no voter"]
    holders = f"{', '.join(others)} and {last}" if others else last
    if vote_result(raft.configuration, held) is VoteResult.WON:
        term = raft.log.term_at(index)
        if term == raft.term:  # Only an exercise's commit rule leaves such an entry.
            return (
                f"Entry {index} is on a majority ({holders}), but {name(raft.id)} does not commit it.",
                "3.5",
            )
        return (
            f"Entry {index} is on a majority ({holders}), but not committed: it is from term {term}, "
            f"and {name(raft.id)} leads term {raft.term}. It commits with the next entry of that term."
        ), "3.6.2"
    if raft.configuration.joint:
        return f"Entry {index} is not committed: it is on {holders}, but needs two majorities.", "4.3"
    needed = f"{majority(len(voters))} of {len(voters)}"
    return f"Entry {index} is not committed: it is on {holders}, but needs {needed}.", "3.5"


def _configuration(who: str, event: trace.ConfigurationChanged) -> Sentence:
    configuration = event.configuration
    voters = " ".join(map(name, configuration.voters))
    if configuration.joint:
        outgoing = " ".join(map(name, configuration.outgoing))
        return f"{who} enters joint consensus: a majority of {voters} and a majority of {outgoing}.", "4.3"
    learners = " ".join(map(name, configuration.learners))
    return f"{who} switches to the voters {voters}" + (f"; learners: {learners}." if learners else "."), "4.1"
