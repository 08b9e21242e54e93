"""The data types of Raft: entries, hard state, members, configurations, snapshots.

All types are immutable. The types are msgspec structs in array form, so `oarlock.wire` and `oarlock.storage`
encode them without conversion. New fields are only added at the end, with a default, so that a newer program
can read what an older one wrote.
"""

import enum
from collections.abc import Sequence

import msgspec

from oarlock.errors import DataLost

NodeId = int
"""A member's 64-bit ID, which does not depend on its addresses. 0 is never the ID of a member."""
Term = int
"""Raft's logical clock (dissertation 3.3), which is 0 before the first election."""
Index = int
"""Position in the log. The first entry has index 1; 0 denotes the start of an empty log."""
Milliseconds = int
"""Cluster time: see `oarlock.raft.cluster_clock`."""

NOBODY: NodeId = 0
"""Means "no member" where an ID is expected, such as an unknown leader."""


class EntryKind(enum.IntEnum):
    """How to interpret the data of a log entry. The values are stored on disk and never change."""

    COMMAND = 0
    """The data is a command for the state machine."""
    NOOP = 1
    """No data. A leader appends one at the start of its term (dissertation 6.4), or to log the time."""
    CONFIGURATION = 2
    """The data is an encoded `Configuration`, in effect as soon as it is appended (dissertation 4.1)."""


COMMAND, CONFIGURATION = EntryKind.COMMAND, EntryKind.CONFIGURATION
"""Shortcuts for code that checks every entry: looking up an attribute of an enum class is slow."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the replicated log.

    Invariant: if two logs contain an entry with the same index and term, both logs are equal up to that entry
    (dissertation 3.5).
    """

    index: Index
    term: Term
    kind: EntryKind = EntryKind.COMMAND
    data: bytes = b""
    time: Milliseconds = 0
    """Cluster time when a leader appended the entry (6.3). Timestamps never decrease along the log."""


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state that must be durable before other members learn of it (dissertation 3.8).

    Invariant: `term` never decreases; within a term, `voted_for` changes at most once, from `NOBODY`. The
    stored `commit_index` may be lower than the member's current one. All entries up to the stored
    `commit_index` must be present at the next start.
    """

    term: Term = 0
    voted_for: NodeId = NOBODY
    commit_index: Index = 0


class Member(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One member of the cluster: its ID, name and addresses."""

    id: NodeId
    name: str
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    priority: int = 0
    """Leader priority: a leader transfers leadership to an up-to-date voter with a higher priority."""

    @property
    def label(self) -> str:
        """The name for logs and messages: on one line, without control characters."""
        return self.name if self.name.isprintable() else repr(self.name)


class Configuration(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The members of the cluster, and which of them vote.

    `outgoing` is empty except in joint consensus (dissertation 4.3), where agreement needs a majority of
    `voters` *and* a majority of `outgoing`. Learners receive the log but never count for a majority (4.2.1).

    No learner is a voter. `members` is either empty or describes all voters and learners. `problem()`
    validates configurations that come from users, peers or the disk.
    """

    voters: tuple[NodeId, ...] = ()
    outgoing: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    members: tuple[Member, ...] = ()
    demoted: tuple[NodeId, ...] = ()
    """Members of `outgoing` that become learners when the joint phase ends. Any other member that is in
    `outgoing` but not in `voters` is removed from the cluster."""
    joining: tuple[NodeId, ...] = ()
    """Learners that the leader promotes automatically once they have caught up (4.2.1)."""
    removed: tuple[NodeId, ...] = ()
    """The most recently removed members, oldest first. A removed ID can never rejoin."""
    history: int = 0
    """A random ID that distinguishes this log from those of other clusters with the same members; 0 if there
    is none yet. The consensus core does not interpret this ID: see `oarlock.node.history`."""

    @property
    def joint(self) -> bool:
        """Whether this is the joint phase of a membership change."""
        return bool(self.outgoing)

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """The IDs of all voters and learners, sorted."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    def is_voter(self, node_id: NodeId) -> bool:
        """Whether the member votes, in either half of a joint configuration."""
        return node_id in self.voters or node_id in self.outgoing

    def member(self, node_id: NodeId) -> Member | None:
        """Return the name and addresses of a member, or None if they are not known."""
        return next((member for member in self.members if member.id == node_id), None)

    def problem(self) -> str | None:
        """Return what is wrong with this configuration, or None if it is valid."""
        for label, ids in (("voters", self.voters), ("outgoing", self.outgoing), ("learners", self.learners)):
            if list(ids) != sorted(set(ids)):
                return f"the {label} are not sorted and distinct: {ids}"
            if NOBODY in ids:
                return f"the {label} contain the ID 0"
        if not self.voters:
            return "there are no voters"
        if both := {*self.voters, *self.outgoing} & {*self.learners}:
            return f"members are both voters and learners: {sorted(both)}"
        if invalid := {*self.demoted} - ({*self.outgoing} - {*self.voters}):
            return f"demoted members are not outgoing voters: {sorted(invalid)}"
        if invalid := {*self.joining} - {*self.learners}:
            return f"joining members are not learners: {sorted(invalid)}"
        if invalid := {*self.removed} & {*self.ids}:
            return f"members were removed earlier: {sorted(invalid)}"
        if self.members and sorted(member.id for member in self.members) != list(self.ids):
            return "the list of members does not match the IDs of voters and learners"
        return None


class ReadState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A linearizable read that the leader has confirmed. It may be served once `index` is applied."""

    context: int
    index: Index


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A membership change as an operator requests it: members to add, promote, demote, remove or update.

    A single change may combine several operations. The leader derives the new configuration from its current
    one: see `oarlock.raft.membership.planned`.
    """

    add: tuple[Member, ...] = ()
    """New members, which always start as learners."""
    learners: bool = False
    """Whether new members stay learners, instead of being promoted once they have caught up."""
    promote: tuple[NodeId, ...] = ()
    """Learners to promote to voters, which must have caught up."""
    demote: tuple[NodeId, ...] = ()
    """Voters that become learners."""
    remove: tuple[NodeId, ...] = ()
    update: tuple[Member, ...] = ()
    """New names, addresses or priorities for existing members, which are matched by ID."""
    expected_index: Index = 0
    """The index that the current configuration must have for the change to be accepted; 0 means any."""
    history: int = 0
    """The random ID that identifies this cluster's log, to be set if the configuration has none yet."""


class Eviction(Change, frozen=True):
    """The removal of one member whose ID is not remembered, so that it can be added again with its data.

    Only the leader itself can request it: on the wire, it would be an ordinary removal.
    """


class Snapshot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The metadata of a snapshot, which replaces the log up to `index` (dissertation 5.1).

    The metadata is stored with the state machine's data, which the core never sees.
    """

    index: Index
    """Index of the last entry that the snapshot covers, which is committed and applied."""
    term: Term
    """Term of the last entry that the snapshot covers."""
    configuration: Configuration
    """The configuration in effect at `index`."""
    configuration_index: Index = 0
    """Index of the entry that contained the configuration."""
    time: Milliseconds = 0
    """Cluster time at `index`."""


NO_SNAPSHOT = Snapshot(0, 0, Configuration())
"""Placeholder for a member without a snapshot."""


class StoredSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot that is complete and durable on this member."""

    snapshot: Snapshot
    size: int
    """Size in bytes of the state machine's data."""
    checksum: int
    """CRC-32C of the state machine's data."""


class CompactedPrefix(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The index and term of the last compacted entry, both 0 if there is none."""

    index: Index = 0
    term: Term = 0


class SkippedEntries(msgspec.Struct, frozen=True):
    """Stored entries that are not loaded at startup, because the state machine or a snapshot covers them."""

    last: CompactedPrefix
    """Index and term of the last skipped entry."""
    configurations: tuple[Entry, ...] = ()
    """The skipped entries that contain configurations."""
    bytes: int = 0
    """Size of the data in skipped entries that no snapshot covers."""


class Recovered(msgspec.Struct, frozen=True):
    """The hard state and log that were recovered from storage at startup."""

    hard_state: HardState
    entries: Sequence[Entry]
    """Consecutive entries, starting after `base` or after the last skipped entry."""
    base: CompactedPrefix = CompactedPrefix()
    left_out: SkippedEntries | None = None

    def includes(self, snapshot: Snapshot) -> bool:
        """Return whether the log contains a snapshot's last entry.

        A log that lacks the snapshot's last entry must be discarded.

        Raises:
            DataLost: the log starts after the snapshot, so that entries between them are missing.
        """
        if self.base.index > snapshot.index:
            raise DataLost(
                f"the log starts after index {self.base.index}, but the newest snapshot ends at "
                f"{snapshot.index}: the entries between them are lost"
            )
        before = self.base if self.left_out is None else self.left_out.last
        if snapshot.index < before.index:
            return True  # skipped entries are committed, like all entries in a snapshot
        if snapshot.index == before.index:
            return snapshot.term == before.term
        position = snapshot.index - before.index - 1
        return position < len(self.entries) and self.entries[position].term == snapshot.term
