"""Decides when an initial member with an empty log may participate in its cluster.

All initial members start without data, so a first start looks just like a start after the loss of the data
directory. But a member that has lost data must not participate: Raft relies on it to keep its votes and
entries (dissertation 3.8).

To distinguish a first start from data loss, each initial member keeps a random number in its data directory,
its *incarnation*. The other initial members durably record the first incarnation (data directory ID) that a
member presents, and reject the member if it later presents a different ID. An initial member without data
participates once enough other initial members have recorded its data directory ID. If a member later loses
its directory, it restarts with a new data directory ID, which its peers reject.

**How many are enough?** Up to f = n - quorum of the n initial members may lose their directories, including
the data directory IDs that they have recorded for their peers. The member that asks for confirmation may
itself be one of the f members that lost their data. If m other initial members are able to record data
directory IDs, the required number of confirmations is::

    (m + f - 1) // 2 + 1

Any two confirmation quorums overlap in a member with intact data, so no member can be confirmed as new twice.
A new member needs two confirmations in a cluster of three, and three confirmations in a cluster of five.

**Members that run early builds of release 0.1** skip this bootstrap check, and do not record data directory
IDs. If too many initial members run early builds of 0.1, a member without data never gets enough
confirmations to participate.
"""

from __future__ import annotations

from collections.abc import Iterable

from oarlock.raft.messages import AppendEntries, Message, PreVote, RequestVote
from oarlock.raft.types import NodeId

BOOTSTRAP_INDEX = 1
"""Index of the first entry of a new cluster's log: see `oarlock.raft.bootstrap`."""


class BootstrapQuorum:
    """Collects the confirmations that an empty initial member needs before it may participate.

    `oarlock.node.bootstrap` explains the rule.

    Args:
        own: ID of the empty member.
        initial_members: IDs of all initial members, including `own`.
    """

    def __init__(self, own: NodeId, initial_members: Iterable[NodeId]) -> None:
        everyone = sorted(initial_members)
        self._others = [member for member in everyone if member != own]
        self._losses = (len(everyone) - 1) // 2
        """How many initial members may lose their directories: n - quorum."""
        self._bound: dict[NodeId, bool] = {}
        """Maps each peer that has confirmed this member as new to whether that peer already participates."""
        self._unaware: dict[NodeId, None] = {}
        """The peers whose release is too old to confirm that a member is new (compat: 0.1)."""
        self._new: dict[NodeId, None] = {}
        """The members whose messages show that their log ends at the bootstrap entry."""

    def bound(self, member: NodeId, takes_part: bool) -> None:
        """Record that another initial member has confirmed that this member is new."""
        if member in self._others:
            self._bound[member] = takes_part or self._bound.get(member, False)
            self._unaware.pop(member, None)

    def unaware(self, member: NodeId) -> None:
        """Record that an initial member's release is too old to confirm new members (compat: 0.1)."""
        if member in self._others and member not in self._bound:
            self._unaware[member] = None

    def heard(self, message: Message) -> None:
        """Record from a peer's Raft message that the peer participates, and whether its log is new."""
        if message.sender in self._bound:
            self._bound[message.sender] = True
        match message:
            case PreVote() | RequestVote():
                last_index = message.last_log_index
            case AppendEntries():
                last_index = message.previous_index
            case _:
                return
        if last_index <= BOOTSTRAP_INDEX:
            self._new[message.sender] = None

    @property
    def complete(self) -> bool:
        """Whether this member may participate."""
        # compat: 0.1. Members without incarnations count as if they could be bound, until the cluster is
        # known to be new: either a member bound to this incarnation participates, or the old member's log
        # ends at the bootstrap entry.
        cluster_is_new = any(self._bound.values())
        excused = sum(cluster_is_new or member in self._new for member in self._unaware)
        return not self._others or len(self._bound) >= self._needed(excused)

    @property
    def hopeless(self) -> bool:
        """Whether this member can never be confirmed as new, because too many peers run an old release."""
        unaware = len(self._unaware)
        return bool(self._others) and len(self._others) - unaware < self._needed(unaware)

    @property
    def missing(self) -> list[NodeId]:
        """The other initial members that have not yet confirmed that this member is new."""
        return [member for member in self._others if member not in self._bound]

    def _needed(self, excused: int) -> int:
        """Return how many confirmations are required if `excused` initial members are unable to confirm."""
        return max(1, (len(self._others) - excused + self._losses - 1) // 2 + 1)
