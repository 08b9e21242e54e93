"""A member's view of itself and its peers, for operators, dashboards and `oarlock doctor`.

The status is serializable as JSON. IDs are in hexadecimal, because many tools cannot read 64-bit numbers in
JSON. Times and ages are in seconds.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from math import isfinite
from typing import Any

import msgspec

from oarlock.host.advice import Wording
from oarlock.raft import NodeId, Raft, Role
from oarlock.raft.messages import PreVoteReply
from oarlock.raft.progress import Progress
from oarlock.raft.types import NOBODY
from oarlock.runtime.metrics import Histogram, MethodCalls
from oarlock.runtime.ports import PeerStatus
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.snapshot_fetcher import SnapshotFetcher
from oarlock.runtime.snapshot_writer import SnapshotWriter

HANG_SECONDS = 3.0
"""A disk that finishes no write for this long hangs. A disk that is merely slow must not fail a probe."""
_HANG_STALLS = 3
"""That limit is at least this many stall timeouts, which an operator may have raised for a slow disk."""


class MemberStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One member in the cluster's configuration, as part of a status report."""

    id: str
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    priority: int = 0


class ConfigurationStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's members and which of them vote, as part of a status report."""

    index: int
    committed: bool
    """Whether the configuration is committed, which is required before another change can start."""
    joint: bool
    """Whether a change is in progress that needs majorities of both the old and the new voters."""
    voters: tuple[str, ...]
    outgoing: tuple[str, ...] = ()
    """The old voters, if the configuration is joint."""
    learners: tuple[str, ...] = ()
    joining: tuple[str, ...] = ()
    """Learners that become voters as soon as they have caught up."""
    members: tuple[MemberStatus, ...] = ()


class VoteStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A peer's latest reply to this member's vote request."""

    member: str
    term: int
    granted: bool
    pre: bool
    """Whether this was a pre-vote."""
    reason: str
    """Why the vote was rejected."""
    age: float


class SnapshotStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The newest snapshot of a member, and the one that it is writing or fetching."""

    index: int = 0
    """Index of the newest snapshot; 0 if there is none."""
    size: int = 0
    age: float | None = None
    """Age of the newest snapshot; None if it was written before startup."""
    writing: bool = False
    """Whether a snapshot is being written."""
    fetching_from: str = ""
    """The member from which a snapshot is being fetched; "" if there is none."""
    fetching_index: int = 0
    received: int = 0
    """Bytes that have arrived."""
    to_receive: int = 0
    """Size of the snapshot that is being fetched."""
    problem: str = ""
    """Why snapshots are failing, or why the newest one is unusable; "" if neither is the case."""


class ConnectionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a member's connection to a peer, with traffic and error counters."""

    connected: bool
    address: str = ""
    last_error: str = ""
    dropped: int = 0
    """Number of messages that were dropped."""
    queued_bytes: int = 0
    sent_bytes: int = 0
    """Bytes of Raft messages sent since startup."""
    received_bytes: int = 0
    receive_failures: int = 0
    """Number of connections from the peer that were closed because it sent invalid data."""


class PeerProgress(msgspec.Struct, frozen=True, kw_only=True):
    """A follower's replication progress, as seen by the leader."""

    state: str
    """One of: probe, replicate, snapshot."""
    match_index: int
    next_index: int
    inflight_messages: int
    inflight_bytes: int
    heard_age: float
    snapshot_received: int = 0
    snapshot_size: int = 0
    backlog_seconds: float = 0.0
    """For how long the link to or from this follower has had a backlog; 0 if it has none."""


class PeerReport(msgspec.Struct, frozen=True, kw_only=True):
    """One member's view of a peer: the connection and, on a leader, the replication progress."""

    id: str
    name: str = ""
    connection: ConnectionStatus | None = None
    progress: PeerProgress | None = None
    """The peer's replication progress; None unless this member is the leader."""


class DiskStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a member's disk: free space, and the latency of log writes in seconds."""

    full: bool = False
    """Whether the disk is nearly full. The remaining space is reserved for deletions and compactions."""
    blocked: bool = False
    """Whether the disk is out of space. The member pauses until space is freed."""

    last_write: float | None = None
    median: float | None = None
    p99: float | None = None
    oldest_write_age: float | None = None
    """Age of the oldest write that is not durable yet: to the log, or the probe of an idle disk."""
    stalled: bool = False
    """Whether the oldest write has exceeded `Config.disk_stall_timeout`. If it is a write to the log, the
    member transfers leadership and does not campaign."""
    hangs_for: float = 0.0
    """Seconds without a finished write, if that is long enough to say that the disk hangs; otherwise 0."""


class Pause(msgspec.Struct, frozen=True):
    """A period in which a member's event loop did not run, and that came near the election timeout."""

    cause: str
    """One of: snapshot, checksum, loading, command, garbage_collection, threads or application."""
    seconds: float
    age: float


class Measurements(msgspec.Struct, frozen=True, kw_only=True):
    """A member's counters and histograms since startup, for metrics."""

    leader_changes: int = 0
    """How often the member learned of a new leader."""
    writes: Histogram = msgspec.field(default_factory=Histogram)
    """How long writes to the log took."""
    applies: Histogram = msgspec.field(default_factory=Histogram)
    """How long the state machine took for each batch of entries."""
    slow_applies: int = 0
    snapshots: Histogram = msgspec.field(default_factory=Histogram)
    """How long it took to write each snapshot."""
    round_trips: dict[str, Histogram] = {}
    """How long round trips to each other member took, by member ID."""
    pauses: dict[str, Histogram] = {}
    """How long the pauses took that came near the election timeout, by cause."""
    recent_pauses: tuple[Pause, ...] = ()
    """The latest of these pauses, oldest first."""
    calls: dict[str, MethodCalls] = {}
    """The calls that this member's callers have made, by the name of each method that has had any."""
    methods: dict[str, str] = {}
    """The kind of each method of the class, "command" or "query", whether or not it has been called."""


class AlarmStatus(msgspec.Struct, frozen=True):
    """An alarm: a problem of one member that concerns the whole cluster, such as a full disk."""

    name: str
    """The alarm type, as in etcd: NOSPACE or CORRUPT."""
    member: str


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """A divergence between the replicas of a state machine, caused by a command."""

    command: str
    """The first command whose results differed. If all results matched but the states differ, this field
    lists the commands that ran since the states last matched."""
    index: int
    """The log index of the diverging command, or an index at which the states differ."""
    state: bool
    """Whether the members' states differ, although their commands returned the same results."""
    members: tuple[tuple[str, ...], ...]
    """The member names, grouped by identical data, with the largest group first."""
    wrong: bool
    """Whether this member's data differs from the majority's."""
    settled: bool = False
    """Whether the members' states have since converged again."""

    @property
    def text(self) -> str:
        """Describe the difference in one sentence."""
        what = "left different states" if self.state else "had different results"
        groups = " | ".join(", ".join(group) for group in self.members)
        return f"{self.command or 'a command'} {what} at index {self.index} on these members: {groups}"


class BuildStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Which build executes the commands. A build of "" stands for a program that passes none."""

    own: str
    in_force: str
    members: dict[str, str]
    """The build of each running member, by name."""
    stands_by: bool = False
    """Whether this member forwards its calls."""
    was_ready: bool = False
    """Whether it has been able to serve calls since its start."""
    needed: str = ""
    """The build that has to run once more, because no running member has the state; otherwise ""."""
    outage: str = ""
    """Why no member executes commands, and what to do; otherwise ""."""
    unprotected: str = ""
    """Why different code may execute an entry, although this member has a build; otherwise ""."""
    uncovered: str = ""
    """What the build in force does not cover, because that differs between hosts; otherwise ""."""
    refused: str = ""
    """Why the build of a running member cannot come into force, and what to do; otherwise ""."""
    difference: str = ""
    """The commands or settings in which this member's automatic build differs from the one in force."""
    refuses: tuple[str, ...] = ()
    """The methods that this member cannot forward while it stands by, because their types differ too much."""


class BackupStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The scheduled backups, as one member sees them."""

    location: str
    """Without credentials."""
    newest: str = ""
    """The name of this cluster's newest backup there; "" if none is known."""
    overdue: float = 0.0
    """For how long a restore could not be relied on: a backup is late, the store fails, the members do not
    share the location, or there is a conflict. Otherwise 0."""
    writing: bool = False
    problem: str = ""
    """Why this member cannot list, write or prune the backups, or lacks those of another; otherwise ""."""
    conflict: str = ""
    """Why a restore could not tell which backup is the newest; otherwise ""."""


class MachineStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The versions of a user-defined state machine, and whether this member can apply its commands."""

    version: int
    """The cluster's version, as of this member's applied index."""
    code_version: int
    """The version declared by this member's state machine class."""
    members: dict[str, int]
    """Each member's state machine version, by name; 0 if the member is down."""
    held_back_by: tuple[str, ...] = ()
    """The members whose outdated code blocks the switch to a new version."""
    manual: bool = False
    """Whether a member requires an operator to trigger the version switch."""
    halted: str = ""
    """Why this member has stopped applying entries and serving requests; otherwise ""."""
    snapshot_problem: str = ""
    """The error that prevented capturing the state for the latest snapshot, or ""."""
    omits_state: bool = False
    """Whether that error is that the snapshot would lack part of the state, as the backups then do."""
    quarantined: tuple[str, ...] = ()
    """Backups of this member's earlier states that diverged from the majority."""
    warnings: tuple[str, ...] = ()
    """Problems of the class, such as an attribute that snapshots omit, or a timer that keeps failing."""
    level: int = 0
    """The cluster's feature level, as of this member's applied index; 0 from a member before Oarlock 0.4."""
    build: BuildStatus | None = None
    """None unless the cluster or one of its members has a build."""
    backups: BackupStatus | None = None
    """None unless this member has scheduled backups."""
    long_command: str = ""
    """A command on SQLite that has run on this member for 30 seconds or more, and is still running."""
    long_command_seconds: float = 0.0
    timers: dict[str, float] = {}
    """By how many seconds each timer is late. It is 0 unless this member fires the timer."""
    database_bytes: int | None = None
    """The size of the database of a class on SQLite, including its free pages."""


class HistoryStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the origin of a member's log: how and when the cluster was created, and what is committed."""

    cluster_id: str
    id: str
    """The history ID, a random number that identifies this cluster's log; "" if there is none yet."""
    origin: str
    """One of: bootstrap, restore, recovery, upgrade."""
    began: int
    """Unix time; 0 if unknown."""
    term: int
    index: int
    """The term and the index of the last entry that the member knows to be committed."""
    parent: str = ""
    """After a forced recovery, the ID of the cluster whose data it took."""

    @property
    def text(self) -> str:
        """Describe the origin of the log in a few words."""
        began = f"{self.origin} at {moment(self.began)}" if self.began else "begun before release 0.2"
        if self.parent:
            began = f"forced {began} from cluster {self.parent}"
        return (
            f"history {self.id or 'without an ID'} of cluster {self.cluster_id} ({began}, committed up to "
            f"index {self.index} in term {self.term})"
        )


class HistoryConflict(msgspec.Struct, frozen=True, kw_only=True):
    """A peer that this member rejects, because the two members' logs are incompatible."""

    member: str
    forked: bool
    """Whether the two members' logs have the same origin but different committed entries.

    Committed entries can only differ if a majority of the members was started with stale data.
    """
    own: HistoryStatus
    theirs: HistoryStatus

    @property
    def text(self) -> str:
        """Describe in one sentence how the origin of the peer's log differs from that of the local log."""
        what = "has other committed entries, so acknowledged writes are missing on one side"
        return (
            f"member {self.member} {what if self.forked else 'belongs to another history'}: it has "
            f"{self.theirs.text}, and this member has {self.own.text}"
        )


def history_conflict_advice(words: Wording) -> str:
    """Return what an operator should do about a peer whose log is incompatible with this member's log."""
    return (
        "nothing was changed on either side. If volumes are missing, mount them and restart their members. "
        "If one side is a copy or a leftover, stop it. Otherwise, choose a side: stop all members of the "
        "other one, run `oarlock member replace --data-dir DIR` on each, and start them again. Add those "
        f"that {words.list_members} lacks. Writes that only they have are then lost to clients, and kept in "
        "quarantine"
    )


class QuarantineStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A member's old data, which was quarantined when the member was replaced."""

    path: str
    reason: str
    bytes: int
    since: int
    """Unix time."""
    cause: str = ""
    """The kind of data loss, such as "stale" or "split"."""


class BudgetStatus(msgspec.Struct, frozen=True):
    """The size of a named structure that has a budget of its own, in bytes."""

    name: str
    bytes: int
    budget: int


class QueueStatus(msgspec.Struct, frozen=True):
    """The numbers of items in a named queue."""

    name: str
    waiting: int
    in_progress: int
    dead_letters: int
    oldest: float
    """For how long the oldest waiting item has been available."""


class UsageStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The named structures on one member, against their limits. It is measured in the background."""

    bytes: int
    bytes_max: int
    """The limit on `bytes`. From there on, writes that add data are refused."""
    disk_bytes_max: int | None = None
    """How many bytes the disks of a quorum have room for; None if that is far above `bytes_max`."""
    structures: int
    structures_max: int
    budgets: tuple[BudgetStatus, ...] = ()
    """The structures that have used the largest share of their budgets, the fullest first."""
    queues: tuple[QueueStatus, ...] = ()
    """The queues with the oldest items, and those with the most dead letters."""


class ReadyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What only a ready member reports: the state of its file, and of its structures."""

    rejected_file: str = ""
    """Why the member does not use the file on its disk, but the previous one; otherwise ""."""
    certificate_problem: str = ""
    """Why the certificate in use does not work; otherwise ""."""
    outdated_file: str = ""
    """Why the member cannot update its file, if that names no other current member; otherwise ""."""
    needs_restart: tuple[str, ...] = ()
    """The keys in the file whose new values take effect at the next start."""
    tokens: str = ""
    """A short checksum of all tokens that the member accepts; "" without a file."""
    usage: UsageStatus | None = None
    """None while the state cannot be read, and for a class of your own."""


def moment(seconds: int) -> str:
    """Format a Unix time as a UTC date and time."""
    return f"{datetime.fromtimestamp(min(max(seconds, 0), 1 << 35), UTC):%Y-%m-%d %H:%M:%S} UTC"


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The status of one member: how it sees itself, the cluster and the other members."""

    id: str
    name: str
    role: str
    """One of: leader, follower, pre-candidate, candidate."""
    learner: bool
    term: int
    leader: str
    """ID of the leader; "" if none is known."""
    voted_for: str
    votes: tuple[VoteStatus, ...]
    first_index: int
    last_index: int
    stored_index: int
    commit_index: int
    applied_index: int
    log_bytes: int
    """Size of the entries in memory."""
    uncommitted_bytes: int
    configuration: ConfigurationStatus
    snapshot: SnapshotStatus
    peers: tuple[PeerReport, ...]
    disk: DiskStatus
    proposals: int
    """Number of pending commands on this member."""
    proposals_failed: int = 0
    """Number of commands since the start that failed or whose outcome is unknown."""
    reads: int
    """Number of pending linearizable reads on this member."""
    reads_late: int = 0
    """Number of read index requests since startup that timed out and were retried."""
    reads_failed: int = 0
    """Number of reads since the start that timed out."""
    transferring_to: str
    """The member to which leadership is being transferred; "" if there is none."""
    removed: bool
    failed: str = ""
    """Why this member has stopped while its process is still running; otherwise ""."""
    caught_up: bool = False
    """Whether this member has caught up with the cluster since its start."""
    election_timeout: float
    lease_reads: bool = False
    version: str = ""
    cluster_id: str = ""
    alarms: tuple[AlarmStatus, ...] = ()
    """The active alarms, if the state machine is the key-value store."""
    difference: Difference | None = None
    """The first difference between the replicas of a user-defined state machine, if one was found.

    Once it is settled, the next difference replaces it.
    """
    machine: MachineStatus | None = None
    """The status of a user-defined state machine; None for the key-value store."""
    measured: Measurements = msgspec.field(default_factory=Measurements)
    state: str = "serving"
    """The state in the member's life cycle: starting, bootstrapping, joining, serving, suspect or halted."""
    waiting: str = ""
    """What the member is waiting for before it can participate in its cluster; otherwise ""."""
    starting: tuple[str, ...] = ()
    """The unfinished startup steps: see `oarlock.runtime.startup`."""
    peer_url: str = ""
    """Where this member runs now. The configuration may still have an earlier address."""
    unready: str = ""
    """Why one of those steps keeps a `Replica` from being healthy, or ""."""
    history: HistoryStatus | None = None
    conflicts: tuple[HistoryConflict, ...] = ()
    quarantined: tuple[QuarantineStatus, ...] = ()
    certificate_days: float | None = None
    """Days until the certificate of a ready member expires."""
    ready: ReadyStatus | None = None
    """None unless this is a ready member."""


def hexadecimal(node_id: int) -> str:
    """Format an ID for display; "" for none."""
    return "" if node_id == NOBODY else f"{node_id:x}"


def member_status(
    loop: ReadyLoop, now: float, connections: Mapping[NodeId, PeerStatus], **known: Any
) -> Status:
    """Collect a member's status, which takes microseconds and has no side effects.

    Args:
        known: the fields of `Status` that the caller supplies.
    """
    raft, observations, reads = loop.raft, loop.observations, loop.reads
    configuration = raft.configuration
    own = configuration.member(raft.id)
    peers = sorted({*configuration.ids, *raft.progress} - {raft.id})
    return Status(
        id=hexadecimal(raft.id),
        name="" if own is None else own.name,
        role=raft.role.value,
        learner=raft.id in configuration.learners,
        term=raft.term,
        leader=hexadecimal(raft.leader_id),
        voted_for=hexadecimal(raft.voted_for),
        votes=tuple(
            _copied(VoteStatus, vote, member=hexadecimal(peer), pre=type(vote) is PreVoteReply, age=now - at)
            for peer, (vote, at) in sorted(observations.votes.items())
        ),
        first_index=raft.log.first_index,
        last_index=raft.log.last_index,
        stored_index=raft.log.stored_index,
        commit_index=raft.commit_index,
        applied_index=raft.applied_index,
        log_bytes=raft.log.bytes,
        uncommitted_bytes=0 if raft.leading is None else raft.leading.uncommitted_bytes,
        configuration=_configuration_status(raft),
        snapshot=_snapshot_status(loop.applier.snapshots, loop.applier.fetching, now),
        peers=tuple(_peer_report(raft, peer, connections.get(peer), now) for peer in peers),
        disk=_disk_status(loop, now),
        proposals=loop.proposals.count,
        proposals_failed=loop.proposals.failed,
        reads=reads.count,
        reads_late=reads.late,
        reads_failed=reads.failed,
        transferring_to=hexadecimal(raft.transferring),
        caught_up=isfinite(reads.fresh_at),
        election_timeout=raft.config.election_timeout,
        lease_reads=raft.config.lease_reads,
        version=_version(),
        measured=Measurements(
            leader_changes=observations.leader_changes,
            writes=observations.writes.copy(),
            applies=observations.applies.copy(),
            slow_applies=observations.slow_applies,
            snapshots=observations.snapshots.copy(),
            round_trips={hexadecimal(peer): way.copy() for peer, way in observations.round_trips.items()},
            pauses={cause: each.copy() for cause, each in observations.pauses.items()},
            calls={
                name: each.copy() for name, each in observations.calls.items() if any(each.durations.counts)
            },
            methods={name: each.kind for name, each in observations.calls.items()},
            recent_pauses=tuple(
                Pause(cause, seconds, now - ended) for cause, seconds, ended in observations.recent_pauses
            ),
        ),
        **known,
    )


def status_without_core(member_id: int, cluster_id: int, name: str, election_timeout: float) -> Status:
    """Return the status of a member that has not loaded its log."""
    return Status(
        id=hexadecimal(member_id),
        name=name,
        role=Role.FOLLOWER.value,
        learner=False,
        term=0,
        leader="",
        voted_for="",
        votes=(),
        first_index=1,
        last_index=0,
        stored_index=0,
        commit_index=0,
        applied_index=0,
        log_bytes=0,
        uncommitted_bytes=0,
        configuration=ConfigurationStatus(index=0, committed=False, joint=False, voters=()),
        snapshot=SnapshotStatus(),
        peers=(),
        disk=DiskStatus(),
        proposals=0,
        reads=0,
        transferring_to="",
        removed=False,
        election_timeout=election_timeout,
        version=_version(),
        cluster_id=hexadecimal(cluster_id),
    )


def ended(status: Status, why: str) -> Status:
    """Return a copy of a status that shows the member as stopped: a follower without a leader."""
    return msgspec.structs.replace(status, failed=why, role=Role.FOLLOWER.value, leader="")


@cache
def _version() -> str:
    """Return the version of Oarlock; "" if the package has no installation metadata."""
    try:
        return version("oarlock")
    except PackageNotFoundError:
        return ""


def _copied[T: msgspec.Struct](kind: type[T], source: object, **fields: object) -> T:
    """Return a struct with the given `fields`, and all other fields copied from `source`."""
    names = [name for name in kind.__struct_fields__ if name not in fields]
    return kind(**{name: getattr(source, name) for name in names}, **fields)


def _configuration_status(raft: Raft) -> ConfigurationStatus:
    configuration = raft.configuration
    return ConfigurationStatus(
        index=raft.configuration_index,
        committed=raft.configuration_index <= raft.commit_index,
        joint=configuration.joint,
        voters=tuple(map(hexadecimal, configuration.voters)),
        outgoing=tuple(map(hexadecimal, configuration.outgoing)),
        learners=tuple(map(hexadecimal, configuration.learners)),
        joining=tuple(map(hexadecimal, configuration.joining)),
        members=tuple(
            _copied(MemberStatus, member, id=hexadecimal(member.id)) for member in configuration.members
        ),
    )


def _disk_status(loop: ReadyLoop, now: float) -> DiskStatus:
    storage, observations, stall_timeout = loop.storage, loop.observations, loop.raft.config.stall_timeout
    pending = [began for began in (loop.oldest_write, observations.probe_began) if began is not None]
    age = max(now - min(pending), 0.0) if pending else None
    blocked = storage.blocked or loop.raft.durable.disk_full
    # A write may be old because it waits for space, or behind others that the disk does finish.
    silence = 0.0 if age is None or blocked else min(age, now - observations.written_at)
    return DiskStatus(
        full=storage.full or storage.lacks_snapshot_space,
        blocked=blocked,
        last_write=observations.last_write,
        median=observations.write_quantile(0.5),
        p99=observations.write_quantile(0.99),
        oldest_write_age=age,
        stalled=age is not None and age >= stall_timeout,
        hangs_for=silence if silence >= max(HANG_SECONDS, _HANG_STALLS * stall_timeout) else 0.0,
    )


def _snapshot_status(snapshots: SnapshotWriter, fetching: SnapshotFetcher, now: float) -> SnapshotStatus:
    newest, offer = snapshots.newest, fetching.offer
    return SnapshotStatus(
        index=0 if newest is None else newest.snapshot.index,
        size=0 if newest is None else newest.size,
        age=None if snapshots.taken_at is None else now - snapshots.taken_at,
        writing=snapshots.writing,
        problem=snapshots.problem,
        fetching_from="" if offer is None else hexadecimal(offer.holder),
        fetching_index=0 if offer is None else offer.snapshot.index,
        received=0 if offer is None else fetching.received,
        to_receive=0 if offer is None else offer.size,
    )


def _peer_report(raft: Raft, peer: NodeId, connection: PeerStatus | None, now: float) -> PeerReport:
    member = raft.configuration.member(peer)
    return PeerReport(
        id=hexadecimal(peer),
        name="" if member is None else member.name,
        connection=None if connection is None else _copied(ConnectionStatus, connection),
        progress=_peer_progress(raft.progress[peer], now, raft.config.election_timeout)
        if peer in raft.progress
        else None,
    )


def _peer_progress(progress: Progress, now: float, election_timeout: float) -> PeerProgress:
    transfer, age = progress.snapshot_transfer, now - progress.heard_at
    snapshot = {
        "snapshot_received": transfer.received,
        "snapshot_size": transfer.offered.size if transfer.offered else 0,
    }
    backlog = now - progress.backlog_since if now - progress.backlog_at < election_timeout else 0.0
    return _copied(
        PeerProgress, progress, state=progress.state.value, heard_age=age, backlog_seconds=backlog, **snapshot
    )
