"""The messages that members send each other, with the names of the Raft paper.

Every request except `TimeoutNow` has a reply with the same name and the suffix ``Reply``. `ProposeReply` is
only sent as a rejection. `term` is the sender's term, except in `PreVote` and a granted `PreVoteReply`, which
carry the term of the proposed election. Messages may be lost, delayed and reordered, and all except `Propose`
and `ChangeMembership` may be duplicated.

The field order defines the wire format: new fields are only added at the end, with a default.
"""

import msgspec

from oarlock.raft.types import (
    NOBODY,
    Change,
    Entry,
    Index,
    Milliseconds,
    NodeId,
    Snapshot,
    StoredSnapshot,
    Term,
)


class _Message(msgspec.Struct, frozen=True, array_like=True, gc=False, tag_field="kind"):
    term: Term
    sender: NodeId
    to: NodeId


class PreVote(_Message, frozen=True, tag=1):
    """Asks whether the receiver would vote for the sender, whose election timer has expired.

    The receiver agrees if it has had no recent contact with a leader, and the sender's log is at least as
    up-to-date as its own. The receiver stores nothing and keeps its term (dissertation 9.6).
    """

    last_log_index: Index
    last_log_term: Term


class PreVoteReply(_Message, frozen=True, tag=2):
    """Grants or rejects a `PreVote`."""

    granted: bool
    reason: str = ""
    """Why the vote was rejected, for operators and `oarlock doctor`. The core ignores this text."""


class RequestVote(_Message, frozen=True, tag=3):
    """Requests the receiver's vote for a candidate (dissertation 3.4).

    The receiver votes once per term, only for a log that is at least as up-to-date as its own (3.6.1), and
    persists its vote before it replies.
    """

    last_log_index: Index
    last_log_term: Term
    transfer: bool = False
    """Whether this is a leadership transfer, in which voters may vote despite a live leader (4.2.3)."""


class RequestVoteReply(_Message, frozen=True, tag=4):
    """Grants or rejects a `RequestVote`."""

    granted: bool
    reason: str = ""
    """Why the vote was rejected, as in `PreVoteReply`."""
    time: Milliseconds = 0
    """The cluster time at which the voter last knew of a leader, if it has the candidate's log, or 0."""


class AppendEntries(_Message, frozen=True, tag=5):
    """Sends the leader's entries to a follower. An empty AppendEntries is a heartbeat or a probe.

    The follower stores the entries if its log contains the preceding entry. If an existing entry conflicts
    with a new one, the follower first deletes the existing entry and all that follow it (dissertation 3.5).
    """

    previous_index: Index
    previous_term: Term
    commit_index: Index
    entries: tuple[Entry, ...] = ()
    round: int = 0
    """The number of the leader's latest heartbeat round. Once a quorum has echoed this number, the sender
    knows that it was still the leader when the round started (see `oarlock.raft.reads`)."""
    stored_index: Index = 0
    """The leader's own log is durable up to this index. Peers use this index to detect a later restart from a
    stale data directory: see `oarlock.node.high_water_marks`."""
    early_after: Index = 0
    """If nonzero, the index after which a follower that waits for a snapshot should buffer entries. See
    `oarlock.raft.buffered_entries`."""
    time: Milliseconds = 0
    """In a heartbeat, the cluster time; otherwise 0. See `oarlock.raft.cluster_clock`."""


class AppendEntriesReply(_Message, frozen=True, tag=6):
    """Reports how far the follower's log matches the leader's, in reply to `AppendEntries`.

    A rejection carries a hint at where the logs may match.
    """

    success: bool
    match_index: Index
    """On success, the follower's durable log matches the leader's up to this index. On rejection, this field
    echoes the request's `previous_index`, so that the leader can recognize stale replies. The field is 0 if
    the request's term was stale."""
    round: int = 0
    """The heartbeat round number, copied from the request. It also helps to recognize a stale rejection."""
    hint_index: Index = 0
    """On rejection, the highest index at which the logs may agree."""
    hint_term: Term = 0
    """On rejection, the follower's term at `hint_index`."""
    early_index: Index = 0
    """On rejection, the last entry that the follower has buffered. Buffered entries are not durable."""
    wants_early: bool = False
    """On rejection, whether the follower can buffer more entries while it waits for a snapshot.

    The field is false if the buffer is full, or if entries before the request are missing.
    """
    unwatched: bool = False
    """On success, whether none of the follower's clients is waiting for a change."""


class ReadIndex(_Message, frozen=True, tag=7):
    """Asks the leader for the index that a linearizable read has to wait for (dissertation 6.4).

    The leader replies with its commit index once a quorum has confirmed its leadership: see `reads`. The
    sender serves the read when it has applied that index.
    """

    context: int
    """The sender's number for this read, which the reply echoes."""


class ReadIndexReply(_Message, frozen=True, tag=8):
    """Returns the read index for a `ReadIndex`."""

    context: int
    index: Index
    """The commit index that the read has to wait for. An index of 0 means that leadership could not be
    confirmed, so the read waits for the next leader or is retried after a timeout."""


class Propose(_Message, frozen=True, tag=9):
    """Forwards clients' commands to the leader.

    The receiver appends the commands if it is the leader of the sender's term, and otherwise rejects the
    whole batch.
    """

    batch: int
    """The sender's number for this batch, which `ProposeReply` echoes."""
    commands: tuple[bytes, ...]


class ProposeReply(_Message, frozen=True, tag=10):
    """Rejects a batch of forwarded commands.

    None of the commands was appended, so they are safe to retry.
    """

    batch: int
    busy: bool = False
    """True if the leader has too many uncommitted entries, False if the batch did not reach a leader."""


class InstallSnapshot(_Message, frozen=True, tag=11):
    """Offers a snapshot to a follower that needs entries which the leader has compacted.

    The follower fetches the snapshot over a separate connection, outside the core, and replaces its log and
    state (dissertation 5.1). Until the snapshot is installed, the leader repeats this message as its
    heartbeat.
    """

    snapshot: Snapshot
    size: int
    """Size in bytes of the state machine's data, which the follower has to fetch."""
    checksum: int
    """CRC-32C of the state machine's data."""
    round: int = 0
    """The number of the leader's latest heartbeat round, as in `AppendEntries`."""
    source: NodeId = NOBODY
    """The follower that holds the snapshot, or `NOBODY` for the leader."""

    @property
    def holder(self) -> NodeId:
        """The member from which to fetch the snapshot."""
        return self.source or self.sender


class InstallSnapshotReply(_Message, frozen=True, tag=12):
    """Reports how much of an offered snapshot has arrived, or that it is installed."""

    match_index: Index
    """The match index, as in a successful `AppendEntriesReply`; 0 until the snapshot is installed."""
    round: int = 0
    """The heartbeat round number, copied from the request."""
    received: int = 0
    """Bytes received so far, for progress reports."""
    source: NodeId = NOBODY
    """The snapshot's `source`, copied from the request, or `NOBODY` if the download from it failed."""


class TimeoutNow(_Message, frozen=True, tag=13):
    """Tells the target of a leadership transfer to campaign immediately.

    The member skips the PreVote (dissertation 3.10).
    """


class ChangeMembership(_Message, frozen=True, tag=14):
    """Forwards a membership change to the leader, which appends the new configuration to the log."""

    number: int
    """The sender's number for this request, which the reply echoes."""
    change: Change


class ChangeMembershipReply(_Message, frozen=True, tag=15):
    """Returns the index of the new configuration, or the reason why `ChangeMembership` was rejected."""

    number: int
    index: Index
    """Index of the new configuration, or 0 if the change was rejected. The change succeeds if the
    configuration entry commits in the term of this reply."""
    reason: int = 0
    """A `ChangeReason`. If both `reason` and `index` are 0, the request did not reach a leader."""
    text: str = ""
    """The human-readable reason for a rejection."""


class SnapshotPermit(_Message, frozen=True, tag=16):
    """Asks the leader for a permit to write a snapshot, or releases the permit after the write.

    At most a minority of the voters may write snapshots at the same time (dissertation 5.1.2).
    """

    done: bool = False
    """Whether the sender has finished writing its snapshot, and releases the permit."""
    newest: StoredSnapshot | None = None
    """The sender's newest snapshot, which other followers can fetch.

    This field is only set together with `done`.
    """
    in_doubt: bool = False
    """Whether the sender's state machine may be corrupt, in which case it serves no snapshots."""


class SnapshotPermitReply(_Message, frozen=True, tag=17):
    """Grants or denies a follower's request for permission to write a snapshot.

    The leader also sends this message unprompted, with `needed` set, to obtain a snapshot for another
    follower.
    """

    granted: bool
    needed: Index = 0
    """If not 0, the leader needs a snapshot that covers at least this index. The receiver should report an
    existing snapshot, or request permission to write a new one."""


class Heartbeat(_Message, frozen=True, tag=18):
    """Overtakes the `AppendEntries` that are backlogged on a slow link: see `oarlock.raft.backlog`.

    It names no preceding entry, so the follower never rejects it.
    """

    commit_index: Index
    round: int
    """As in `AppendEntries`; 0 if this message only reports that the follower's message is arriving."""


class HeartbeatReply(_Message, frozen=True, tag=19):
    """Confirms the leader's term, and says nothing about the follower's log."""

    round: int
    """Copied from the request; 0 if this message only reports that the leader's message is arriving."""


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
    | Heartbeat
    | HeartbeatReply
)
