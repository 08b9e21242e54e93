"""Quorum arithmetic: pure functions that determine what a majority of the voters has agreed to.

In joint consensus (dissertation 4.3), agreement needs a majority of the new *and* of the outgoing voters.
Each function therefore evaluates both groups of voters, and returns only what both have agreed to.
"""

import enum
from collections.abc import Mapping, Sequence

from oarlock.raft.types import Configuration, NodeId


class VoteResult(enum.Enum):
    """The result of an election, or of a pre-vote, so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(size: int) -> int:
    """Return the size of a majority: 2 of 3, 3 of 4, 3 of 5. Any two majorities share a member."""
    return size // 2 + 1


def agreed[Value: (int, float)](
    configuration: Configuration, values: Mapping[NodeId, Value], default: Value
) -> Value:
    """Return the highest value that a quorum has reached. A voter without a value counts as `default`.

    Given match indexes, the result is the index that can be committed. Given heartbeat round numbers, the
    result is the latest round that a quorum has acknowledged. Given the voters' last response times, the
    result is the last time at which a quorum was responsive.
    """
    value = _agreed_half(configuration.voters, values, default)
    if configuration.outgoing:
        value = min(value, _agreed_half(configuration.outgoing, values, default))
    return value


def _agreed_half[Value: (int, float)](
    voters: Sequence[NodeId], values: Mapping[NodeId, Value], default: Value
) -> Value:
    ordered = sorted([values.get(voter, default) for voter in voters], reverse=True)
    return ordered[majority(len(ordered)) - 1] if ordered else default


def vote_result(configuration: Configuration, votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return whether the election is won, lost or still undecided, given the votes so far."""
    halves = [_vote_half(configuration.voters, votes)]
    if configuration.outgoing:
        halves.append(_vote_half(configuration.outgoing, votes))
    if VoteResult.LOST in halves:
        return VoteResult.LOST
    if VoteResult.PENDING in halves:
        return VoteResult.PENDING
    return VoteResult.WON


def _vote_half(voters: Sequence[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    needed = majority(len(voters))
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
