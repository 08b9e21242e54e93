"""The messages that members send each other, with the names of the Raft paper.

Every request except `TimeoutNow` has a reply with the same name and the suffix ``Reply``. `ProposeReply` is
only sent to refuse. `term` is the sender's term, except in `PreVote` and a granted `PreVoteReply`, where it
is the term that the election would have. Messages may be lost, delayed and reordered, and all except
`Propose` and `ChangeMembership` may be duplicated.

The order of the fields is the format on the wire: new fields are only added at the end, with a default.
"""

from __future__ import annotations

import msgspec

from oarlock.raft.types import NOBODY, Change, Entry, Index, NodeId, Snapshot, StoredSnapshot, Term


class _Message(msgspec.Struct, frozen=True, array_like=True, gc=False, tag_field="kind"):
    term: Term
    sender: NodeId
    to: NodeId


class PreVote(_Message, frozen=True, tag=1):
    """Asks whether the receiver would vote for the sender, whose election timer has expired.

    The receiver agrees if it has not heard from a leader lately, and the sender's log is at least as
    up-to-date as its own. It stores nothing and keeps its term (dissertation 9.6).
    """

    last_log_index: Index
    last_log_term: Term


class PreVoteReply(_Message, frozen=True, tag=2):
    """Answers a `PreVote`: whether this member would vote for the one that asked."""

    granted: bool
    reason: str = ""
    """The reason for a refusal, for people and `oarlock doctor`. Members do not interpret it."""


class RequestVote(_Message, frozen=True, tag=3):
    """Asks for a vote for the sender, a candidate (dissertation 3.4).

    The receiver votes once per term, only for a log that is at least as up-to-date as its own (3.6.1), and
    stores its vote before it answers.
    """

    last_log_index: Index
    last_log_term: Term
    transfer: bool = False
    """Whether the leader requested this election. If so, voters may grant it although they still hear that
    leader (4.2.3)."""


class RequestVoteReply(_Message, frozen=True, tag=4):
    """Answers a `RequestVote`: grants or refuses the vote."""

    granted: bool
    reason: str = ""
    """The reason for a refusal, as in `PreVoteReply`."""


class AppendEntries(_Message, frozen=True, tag=5):
    """Sends the leader's entries to a follower. Without entries, it is a heartbeat or a probe.

    The follower stores the entries if its log contains the entry before them. If one of
    its own entries conflicts with them, it first removes this entry and all later ones (dissertation 3.5).
    """

    previous_index: Index
    previous_term: Term
    commit_index: Index
    entries: tuple[Entry, ...] = ()
    round: int = 0
    """The leader's latest confirmation round. Once a quorum has repeated it, the leader is known to have led
    when the round began (see `oarlock.raft.reads`)."""
    stored_index: Index = 0
    """The leader's own log is durable up to this index. So the others notice if it returns with a stale copy:
    see `oarlock.node.high_water_marks`. 0 in older releases."""
    early_after: Index = 0
    """If not 0, the follower needs a snapshot first, and should keep the entries after this index until then:
    see `oarlock.raft.buffered_entries`. Older releases ignore this."""


class AppendEntriesReply(_Message, frozen=True, tag=6):
    """Answers an `AppendEntries`: up to which index the follower's log equals the leader's.

    If the follower refused the entries, the reply says up to which index the logs may be equal.
    """

    success: bool
    match_index: Index
    """Success: the follower's durable log equals the leader's up to this index. Refusal: the refused
    `previous_index`, so that the leader can recognize an old refusal; 0 if the leader's term is over."""
    round: int = 0
    """The round of the message that is answered."""
    hint_index: Index = 0
    """Refusal: the highest index at which the logs may agree."""
    hint_term: Term = 0
    """Refusal: the follower's term at `hint_index`."""
    early_index: Index = 0
    """Refusal: the follower keeps the early entries up to this index in memory. That promises nothing."""
    wants_early: bool = False
    """Refusal: whether the message left no gap in the early entries, and the follower had space for it."""


class ReadIndex(_Message, frozen=True, tag=7):
    """Asks the leader for the index that a linearizable read has to wait for (dissertation 6.4).

    The leader answers with its commit index, once a round of AppendEntries has confirmed that it still leads.
    The sender serves the read when it has applied that index.
    """

    context: int
    """The sender's number for this read, which the reply repeats."""


class ReadIndexReply(_Message, frozen=True, tag=8):
    """Answers a `ReadIndex` with the index that the read has to wait for."""

    context: int
    index: Index
    """The commit index that the read has to wait for. 0: the receiver could not confirm one, so the read
    waits for the next leader, or is cancelled and requested again."""


class Propose(_Message, frozen=True, tag=9):
    """Forwards clients' commands to the leader.

    The receiver appends them only if it leads in the sender's term. Otherwise, it refuses the whole batch.
    """

    batch: int
    """The sender's number for this batch, which `ProposeReply` repeats."""
    commands: tuple[bytes, ...]


class ProposeReply(_Message, frozen=True, tag=10):
    """Refuses a batch of forwarded commands.

    None of them was appended, so the member that forwarded them may send them again.
    """

    batch: int
    busy: bool = False
    """True: the leader has too many uncommitted entries. False: the receiver of the batch does not lead."""


class InstallSnapshot(_Message, frozen=True, tag=11):
    """Offers a snapshot to a follower that needs entries which the leader's log no longer has.

    The follower fetches the snapshot over a separate connection, outside the core, and replaces its log and
    state (dissertation 5.1). Until then, the leader repeats this message as its heartbeat.
    """

    snapshot: Snapshot
    size: int
    """Number of bytes of the state machine's part, which has to be fetched."""
    checksum: int
    """CRC-32C of the state machine's part."""
    round: int = 0
    """The leader's latest confirmation round, as in `AppendEntries`."""
    source: NodeId = NOBODY
    """The other follower that has the snapshot; `NOBODY`: the leader has it. Older releases always ask the
    leader."""

    @property
    def holder(self) -> NodeId:
        """The member from which to fetch the snapshot."""
        return self.source or self.sender


class InstallSnapshotReply(_Message, frozen=True, tag=12):
    """Answers an `InstallSnapshot`: how much of the snapshot has arrived, or that it is installed."""

    match_index: Index
    """As in a successful `AppendEntriesReply`; 0 until the snapshot is installed."""
    round: int = 0
    """The round of the message that is answered."""
    received: int = 0
    """Number of bytes that have arrived, to show the progress."""
    source: NodeId = NOBODY
    """The `source` from which the follower fetches the snapshot; `NOBODY`: it cannot fetch it from there."""


class TimeoutNow(_Message, frozen=True, tag=13):
    """Tells a member to stand for election at once, because the leader hands over to it.

    The member skips the PreVote (dissertation 3.10).
    """


class ChangeMembership(_Message, frozen=True, tag=14):
    """Forwards a membership change to the leader, which appends the new configuration to the log."""

    number: int
    """The sender's number for this request, which the reply repeats."""
    change: Change


class ChangeMembershipReply(_Message, frozen=True, tag=15):
    """Answers a `ChangeMembership`: the index of the new configuration, or the reason for a refusal."""

    number: int
    index: Index
    """Index of the new configuration. The change is made when this entry is committed in this term. 0: the
    change was refused."""
    reason: int = 0
    """A `ChangeReason`. If this and `index` are 0, the receiver does not lead."""
    text: str = ""
    """The reason for a refusal, for people."""


class SnapshotPermit(_Message, frozen=True, tag=16):
    """Asks the leader for a permit to write a snapshot, or gives the permit back.

    At most a minority of the voters may write snapshots at the same time (dissertation 5.1.2).
    """

    done: bool = False
    """Whether the sender has finished and returns the permit."""
    newest: StoredSnapshot | None = None
    """The sender's newest snapshot, when it returns the permit. Other followers can fetch it."""
    in_doubt: bool = False
    """Whether the sender's state may be wrong. Then it has no snapshot for others."""


class SnapshotPermitReply(_Message, frozen=True, tag=17):
    """Answers a `SnapshotPermit`: whether the member that asked may write a snapshot.

    The leader also sends it unasked, with `needed`, if another follower needs a snapshot.
    """

    granted: bool
    needed: Index = 0
    """If not 0, the receiver should provide a snapshot of at least this index: it reports the one that it
    has, or asks for a permit. Older releases ignore this."""


Message = (
    PreVote
    | PreVoteReply
    | RequestVote
    | RequestVoteReply
    | AppendEntries
    | AppendEntriesReply
    | ReadIndex
    | ReadIndexReply
    | Propose
    | ProposeReply
    | InstallSnapshot
    | InstallSnapshotReply
    | TimeoutNow
    | ChangeMembership
    | ChangeMembershipReply
    | SnapshotPermit
    | SnapshotPermitReply
)
