"""Decides which members are wrong when their data differ.

Each member states a value of its own data, such as the checksum of a part at the same index of the log. The
rule is: a member is wrong only if a quorum of the voters agrees on another value.

- At most one value has a quorum. So no two members, whatever they have heard, can each find the other wrong.
- A wrong member is not part of that quorum. So the cluster can do without it while it gets its data again.
"""

from __future__ import annotations

import enum
from collections.abc import Hashable, Mapping
from typing import TypeVar

from oarlock.raft.quorum import VoteResult, vote_result
from oarlock.raft.types import Configuration, NodeId

Value = TypeVar("Value", bound=Hashable)


class Verdict(enum.Enum):
    """Whether one member's data are right, judged by the values of several members."""

    RIGHT = "right"
    """A quorum agrees with it. Other members may still be wrong."""
    WRONG = "wrong"
    """A quorum agrees on another value."""
    DISPUTED = "disputed"
    """There are different values, and none has a quorum: nobody knows which members are wrong."""
    UNCONFIRMED = "unconfirmed"
    """There is only one value so far, but no quorum has stated it."""


def judge(configuration: Configuration, member: NodeId, values: Mapping[NodeId, Value]) -> Verdict:
    """Return whether a member's data are right, given the values of some members, including its own."""
    right = agreed_value(configuration, values)
    if right is not None:
        return Verdict.RIGHT if values[member] == right else Verdict.WRONG
    return Verdict.DISPUTED if len(set(values.values())) > 1 else Verdict.UNCONFIRMED


def agreed_value(configuration: Configuration, values: Mapping[NodeId, Value]) -> Value | None:
    """Return the value that a quorum has stated, or None."""
    for value in dict.fromkeys(values.values()):
        votes = {member: stated == value for member, stated in values.items()}
        if vote_result(configuration, votes) is VoteResult.WON:
            return value
    return None
