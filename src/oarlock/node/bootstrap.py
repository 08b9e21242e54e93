"""Decides when a founding member with an empty log may take part in its cluster.

All founders start without data. So a founder that starts for the first time looks like one that has lost its
data directory. But a founder that has lost data must not take part: it had promised to keep its votes and
entries (dissertation 3.8).

To tell them apart, each founder keeps a random number in its data directory, its *incarnation*. The other
founders durably remember the first incarnation that they hear from it, and refuse any later one: they are
*bound* to the first. An empty founder takes part once enough other founders are bound to its incarnation. If
it loses its directory later, it has a new incarnation, which all of them refuse.

**How many are enough?** Up to f = n - quorum of the n founders may lose their directories. Such a founder
forgets to which incarnations it is bound. The empty founder may be one of these f. Of the m other founders
that can be bound to its incarnation, it needs this many::

    (m + f - 1) // 2 + 1

Any two groups of this size share a founder that has lost nothing, and so refuses a second incarnation. In a
cluster of three founders, the empty one needs both other founders. In a cluster of five, it needs three of
the other four.

**Founders with an older release** take part at once, and cannot be bound. If too few founders can be bound,
the empty one can never take part.
"""

from __future__ import annotations

from collections.abc import Iterable

from oarlock.raft.messages import AppendEntries, Message, PreVote, RequestVote
from oarlock.raft.types import NodeId

FOUNDING_INDEX = 1
"""Index of the first entry of a new cluster's log: see `oarlock.raft.bootstrap`."""


class BootstrapQuorum:
    """Collects the other founders' answers, which decide whether a founder without data can take part.

    `oarlock.node.bootstrap` explains the rule.

    Args:
        own: ID of the founder without data.
        founders: IDs of all founders, including `own`.
    """

    def __init__(self, own: NodeId, founders: Iterable[NodeId]) -> None:
        everyone = sorted(founders)
        self._others = [founder for founder in everyone if founder != own]
        self._losses = (len(everyone) - 1) // 2
        """How many founders may lose their directories: n - quorum."""
        self._bound: dict[NodeId, bool] = {}
        """Founders that are bound to this incarnation, and whether they have already taken part."""
        self._unaware: dict[NodeId, None] = {}
        """Founders of an older release."""
        self._new: dict[NodeId, None] = {}
        """Founders whose messages show that their log ends at the founding entry."""

    def bound(self, founder: NodeId, takes_part: bool) -> None:
        """Record that a founder is bound to this incarnation."""
        if founder in self._others:
            self._bound[founder] = takes_part or self._bound.get(founder, False)
            self._unaware.pop(founder, None)

    def unaware(self, founder: NodeId) -> None:
        """Record that a founder answers like a member of an older release."""
        if founder in self._others and founder not in self._bound:
            self._unaware[founder] = None

    def heard(self, message: Message) -> None:
        """Record a message that shows that a founder takes part: it stands for election, or leads."""
        if message.sender in self._bound:
            self._bound[message.sender] = True
        match message:
            case PreVote() | RequestVote():
                last_index = message.last_log_index
            case AppendEntries():
                last_index = message.previous_index
            case _:
                return
        if last_index <= FOUNDING_INDEX:
            self._new[message.sender] = None

    @property
    def complete(self) -> bool:
        """Whether this member may take part."""
        # Founders with an older release count as if they could be bound, until the cluster is known to be
        # new. There are two signs of that: a founder that is bound to this incarnation has taken part, or the
        # log of the founder with the older release ends at the founding entry.
        cluster_is_new = any(self._bound.values())
        excused = sum(cluster_is_new or founder in self._new for founder in self._unaware)
        return not self._others or len(self._bound) >= self._needed(excused)

    @property
    def hopeless(self) -> bool:
        """Whether so many founders have an older release that this member can never take part."""
        unaware = len(self._unaware)
        return bool(self._others) and len(self._others) - unaware < self._needed(unaware)

    @property
    def missing(self) -> list[NodeId]:
        """The other founders that are not bound to this incarnation yet."""
        return [founder for founder in self._others if founder not in self._bound]

    def _needed(self, excused: int) -> int:
        """Return how many founders have to be bound if `excused` of them cannot be."""
        return max(1, (len(self._others) - excused + self._losses - 1) // 2 + 1)
