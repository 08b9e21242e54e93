"""Determines which members have diverged, by comparing each member's data with that of a quorum.

Each member reports a value for its data, such as a checksum at an agreed log index. A member has diverged
only if a quorum of the voters agrees on a different value.

- A quorum can agree on at most one value, so two members never both conclude that the other has diverged,
  regardless of which reports they received.
- A diverged member is not part of the agreeing quorum, so the cluster stays available during its repair.
"""

import enum
from collections.abc import Hashable, Mapping

from oarlock.raft.quorum import VoteResult, vote_result
from oarlock.raft.types import Configuration, NodeId


class Verdict(enum.Enum):
    """Whether one member's data is correct, based on values (such as checksums) from several members."""

    RIGHT = "right"
    """The member's value, such as a checksum, matches the value that a quorum has reported.

    Other members may still have diverged.
    """
    WRONG = "wrong"
    """A quorum agrees on a value that differs from the member's value."""
    DISPUTED = "disputed"
    """No quorum agrees on one of the differing values, so it is unknown which members have diverged."""
    UNCONFIRMED = "unconfirmed"
    """All values reported so far are equal, but fewer than a quorum of the voters have reported."""


def judge[Value: Hashable](
    configuration: Configuration, member: NodeId, values: Mapping[NodeId, Value]
) -> Verdict:
    """Return whether a member's data is correct, given the values of some members, including its own."""
    right = agreed_value(configuration, values)
    if right is not None:
        return Verdict.RIGHT if values[member] == right else Verdict.WRONG
    return Verdict.DISPUTED if len(set(values.values())) > 1 else Verdict.UNCONFIRMED


def agreed_value[Value: Hashable](
    configuration: Configuration, values: Mapping[NodeId, Value]
) -> Value | None:
    """Return the value that a quorum has reported, or None."""
    for value in dict.fromkeys(values.values()):
        votes = {member: stated == value for member, stated in values.items()}
        if vote_result(configuration, votes) is VoteResult.WON:
            return value
    return None
