"""One member of a Raft group: its state, its public methods and its role transitions.

The driver calls the public methods, which update the state and collect work for `ready` to return. `step`
checks the term of every message, and then dispatches the message: votes go to `votes` and `pre_vote`, and the
rest to the module of the current role (`follower`, `candidate` or `leader`).

Most of the state is in separate objects: `log`, `durable`, `configurations`, `clock`, `snapshots` and
`timer`. The leader's volatile state is in `leading`.
"""

import math
import random as random_module
from collections import deque
from collections.abc import Callable, Collection, Sequence

from oarlock.errors import InvariantViolated, NotLeader, invariant
from oarlock.raft import (
    backlog,
    buffered_entries,
    candidate,
    follower,
    leader,
    log_changes,
    pre_vote,
    reads,
    reconfiguration,
    snapshot_sources,
    snapshots,
    term_rule,
    trace,
    transfer,
    votes,
)
from oarlock.raft.apply_policy import ApplyPolicy
from oarlock.raft.cluster_clock import ClusterClock
from oarlock.raft.config import Config
from oarlock.raft.durability import Durability
from oarlock.raft.election_timer import ElectionTimer
from oarlock.raft.leader_state import LeaderState, leading_of, timestamp
from oarlock.raft.log import RaftLog
from oarlock.raft.membership import ConfigurationHistory
from oarlock.raft.messages import (
    ChangeMembership,
    ChangeMembershipReply,
    Message,
    PreVote,
    PreVoteReply,
    Propose,
    ProposeReply,
    RequestVote,
    SnapshotPermitReply,
)
from oarlock.raft.outbox import Outbox
from oarlock.raft.progress import Progress
from oarlock.raft.ready import Ready
from oarlock.raft.reasons import Reason
from oarlock.raft.roles import TRANSITIONS, Role
from oarlock.raft.snapshots import SnapshotState
from oarlock.raft.types import (
    NO_SNAPSHOT,
    NOBODY,
    Change,
    CompactedPrefix,
    Configuration,
    Entry,
    HardState,
    Index,
    NodeId,
    StoredSnapshot,
    Term,
)

_ANY_ROLE = (RequestVote, PreVote, PreVoteReply, ProposeReply, ChangeMembershipReply, SnapshotPermitReply)
_TRANSFERS_KEPT = 8
"""The driver asks about a transfer when it applies the first entry of a later term, so few are needed."""


class Raft:
    """Runs the Raft algorithm for one member of one group, without doing any I/O.

    This class is not thread-safe, and never blocks.

    After each call that may change something, the driver calls `ready` until it returns None, and processes
    each result (see `oarlock.raft.ready`). The driver calls `timeout` when the clock reaches `deadline`.

    Args:
        config: the settings, including this member's ID.
        hard_state: the last stored hard state.
        entries: the stored log after `base`. For a new cluster, `bootstrap` creates the log. A member that
            joins a running cluster starts without entries, and gets them from the leader.
        random: the source of random election timeouts. With the same seed, a run is reproducible.
        now: seconds on any monotonic clock. All later calls must use the same clock.
        applied_index: index of the last entry that the state machine has applied, at least `base.index`.
        base: the last entry before `entries`. Earlier entries are not needed in memory.
        snapshot: the newest durable snapshot. A snapshot is required if the stored log was compacted.
        configurations: the stored configuration entries after the snapshot, up to `base`.
        trace: called with every `oarlock.raft.trace.Event`.
        on_turning_point: called only with cluster events, such as elections and membership changes.
        unrepeatable_index, may_write_snapshot: see the attributes of `snapshots`.

    Raises:
        StorageError: the stored log is inconsistent, or entries are missing at its end.
    """

    def __init__(
        self,
        config: Config,
        hard_state: HardState,
        entries: Sequence[Entry],
        *,
        random: random_module.Random,
        now: float,
        applied_index: Index = 0,
        base: CompactedPrefix | None = None,
        snapshot: StoredSnapshot | None = None,
        configurations: Sequence[Entry] = (),
        trace: Callable[[trace.Event], None] | None = None,
        on_turning_point: Callable[[trace.Event], None] | None = None,
        unrepeatable_index: Callable[[], Index] | None = None,
        may_write_snapshot: Callable[[], bool] | None = None,
    ) -> None:
        covered = NO_SNAPSHOT if snapshot is None else snapshot.snapshot
        self.config = config
        self.id: NodeId = config.id
        self.trace = trace
        self.on_turning_point = on_turning_point
        self.now = now
        """The time that the driver passed in its latest call."""
        self.term: Term = hard_state.term
        self.voted_for: NodeId = hard_state.voted_for
        if covered.term > self.term:
            # The snapshot became durable before the term did, so this member has not voted in that term.
            self.term, self.voted_for = covered.term, NOBODY
        self.log = RaftLog(
            entries, max(hard_state.commit_index, applied_index, covered.index), base, applied_index
        )
        invariant(self.log.base_index <= applied_index, "the log starts at or before the applied index")
        self.applied_index: Index = applied_index
        self.durable = Durability(self.log, hard_state, config.stall_timeout)
        self.snapshots = SnapshotState(self, snapshot, unrepeatable_index, may_write_snapshot)
        self.configurations = ConfigurationHistory(covered)
        for known in (configurations, entries):
            self.configurations.appended(entry for entry in known if entry.index > self.configurations.index)
        self.configurations.compacted(self.log.base_index)
        self.clock = ClusterClock(covered.time, now)
        if entries:
            self.clock.note_timestamp(entries[-1].time, now)
        self.outbox = Outbox()
        self.apply_policy = ApplyPolicy()
        self.role = Role.FOLLOWER
        self.leader_id: NodeId = NOBODY
        self.leaderless_because = ""
        """The human-readable reason why this member last lost its leader.

        The text is empty if the member went directly from one leader to the next.
        """
        self.leader_silence = 0.0
        """Seconds for which the previous leader had been silent when it was lost. The value is 0 if this
        member was the previous leader, and infinity if the leader was reported down."""
        self._last_leader: tuple[Term, NodeId] = (0, NOBODY)
        """The last leader that this member has known, with its term."""
        self.backlog_at = -math.inf
        """When this member last saw that entries or commands are backlogged on a slow link."""
        self.slow_commits = backlog.SlowCommits(config.election_timeout)
        self.slow_forwarding = backlog.SlowPeriod(config.election_timeout, backlog.SLOW_FORWARDING_TIMEOUTS)
        """When the commands that this member forwards to the leader have been slow to arrive."""
        self.handed_over_at = -math.inf
        """When this member last began a leadership transfer because its commits were slow."""
        self._transfers: deque[Term] = deque(maxlen=_TRANSFERS_KEPT)
        """The latest terms that are known to have begun with a leadership transfer."""
        self.follows_priorities = True
        """Whether a leader starts the transfer to a member with a higher priority. A driver that has to
        prepare for transfers turns this off, and calls `transfer.preferred_leader` itself."""
        self.unfit_to_lead: Collection[NodeId] = ()
        """The members that could not serve commands as the leader. Their priorities do not count."""
        self.apply_lag: dict[NodeId, int] = {}
        """The followers that are known to have a backlog to apply, with its number of entries. The driver
        may set this. They are the last choice for a transfer, and their priorities do not count."""
        self.interceptor: Callable[[Sequence[bytes], NodeId], bool] | None = None
        """See `intercept_commands`. Without one, a leader appends each command as it is."""
        self.answered_round = 0
        """The current leader's latest heartbeat round that this member has acknowledged."""
        self.forwarded_reads: dict[int, float] = {}
        """When each pending ReadIndex request was sent to the leader, by request ID, oldest first."""
        self.votes: dict[NodeId, bool] = {}
        """Replies in this member's current election or pre-vote."""
        self.leading: LeaderState | None = None
        """The state that only a leader has; None while the role is not LEADER."""
        self.timer = ElectionTimer(config, random, now)
        self._begin_first_wait()

    # ---- Derived state

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect: the last one in the log, committed or not (dissertation 4.1)."""
        return self.configurations.current

    @property
    def configuration_index(self) -> Index:
        """Index of the configuration in effect."""
        return self.configurations.index

    @property
    def committed_configuration(self) -> Configuration:
        """The last configuration that is known to be committed."""
        return self.configurations.at(self.commit_index)[1]

    @property
    def removed(self) -> bool:
        """Whether this member's removal is committed. A removed ID can never rejoin."""
        return self.id in self.committed_configuration.removed

    @property
    def transferring(self) -> NodeId:
        """The target of the leadership transfer in progress, or `NOBODY`."""
        leading = self.leading
        return NOBODY if leading is None or leading.transfer is None else leading.transfer.target

    @property
    def presumed_leader(self) -> NodeId:
        """The leader of this term, even if it has been silent, or else whom this member voted for."""
        term, leader_id = self._last_leader
        return leader_id if term == self.term else self.voted_for

    @property
    def unverified(self) -> bool:
        """Whether the state machine may be corrupt: see `set_unverified`."""
        return self.snapshots.unverified

    @property
    def alone(self) -> bool:
        """Whether this member is the only voter, and thus a quorum by itself."""
        return self.configuration.voters == (self.id,) and not self.configuration.joint

    @property
    def other_voters(self) -> list[NodeId]:
        """The IDs of all voters except this member, sorted."""
        return [
            peer for peer in self.configuration.ids if peer != self.id and self.configuration.is_voter(peer)
        ]

    @property
    def commit_index(self) -> Index:
        """Index of the last entry that is known to be committed."""
        return self.log.commit_index

    @property
    def deadline(self) -> float:
        """When `timeout` has to be called next; infinity if never."""
        if self.leading is not None:
            return self.leading.deadline
        return min(self.timer.deadline, self.apply_policy.deadline(self))

    @property
    def has_more(self) -> bool:
        """Whether `ready` has more to return, even without new input."""
        may_apply = self.log.has_committed and not self.apply_policy.delays(self)
        return may_apply or self.durable.has_unwritten_entries or not self.outbox.empty()

    @property
    def progress(self) -> dict[NodeId, Progress]:
        """The replication progress of each other member. Empty unless this member is the leader."""
        return self.leading.progress if self.leading is not None else {}

    def may_stand(self) -> bool:
        """Whether this member may campaign: it is a voter, or a voter with an uncommitted removal (4.2.2)."""
        return self.configuration.is_voter(self.id) or self.committed_configuration.is_voter(self.id)

    def ended_with_transfer(self, term: Term) -> bool:
        """Whether the leader of a recent term is known to have transferred its leadership.

        Only the target and the voters that it has reached know that, and only until they restart.
        """
        return term + 1 in self._transfers

    # ---- Input from the driver

    def step(self, message: Message, now: float) -> None:
        """Handle a message from another member.

        Raises:
            WireError: a correct member would not send this message. The message had no effect, except that
                its term may have been adopted.
            LogForked: the leader lacks entries that are committed here. The log is unchanged.
        """
        if message.to != self.id:
            raise InvariantViolated(f"a message for {message.to:x} was delivered to {self.id:x}")
        self.now = now
        if self.trace is not None:
            self.trace(trace.MessageReceived(self.id, message))
        if message.term > self.term:
            if not term_rule.handle_later_term(self, message):
                return
        elif message.term < self.term and not term_rule.handle_earlier_term(self, message):
            return
        if isinstance(message, _ANY_ROLE):
            self._step_in_any_role(message)
        elif self.leading is not None:
            leader.step(self, message)
        elif self.role is Role.FOLLOWER:
            follower.step(self, message)
        else:
            candidate.step(self, message)

    def _step_in_any_role(self, message: Message) -> None:
        match message:
            case RequestVote() if pre_vote.lease_forbids_vote(self, message):
                votes.reject(self, message, Reason.LEASE_HELD)
            case RequestVote():
                if message.transfer:
                    self._transfers.append(message.term)
                votes.request_vote(self, message)
            case PreVote():
                pre_vote.handle_request(self, message)
            case PreVoteReply():
                pre_vote.handle_reply(self, message)
            case ProposeReply():
                self.outbox.rejected_batches.append(message)
            case ChangeMembershipReply():
                self.outbox.changes.append(message)
            case SnapshotPermitReply():
                self.outbox.take_snapshot |= message.granted
                if message.needed:
                    snapshot_sources.provide(self, message.needed)

    def timeout(self, now: float) -> None:
        """Handle the expiry of `deadline`: a leader sends heartbeats, others campaign. No-op before that."""
        self.now = now
        if self.role is Role.LEADER:
            leader.timeout(self)
        else:
            candidate.tick_election(self)

    def hold_back(self) -> None:
        """Suspend the election timer, so that this member does not campaign until `begin` is called."""
        self.timer.deadline = math.inf

    def begin(self, now: float) -> None:
        """Start the election timer, which `hold_back` has suspended."""
        if self.timer.deadline == math.inf:
            self.now = now
            self.clock.resume(now)
            self._begin_first_wait()

    def defer_election(self) -> None:
        """Let the other members campaign first, because this member lacks committed entries."""
        self.timer.deadline = max(self.timer.deadline, self.now + 3 * self.config.election_timeout)

    def _begin_first_wait(self) -> None:
        self.timer.begin(self.now, self.may_stand())
        if self.alone:
            # There is nobody to wait for, except for a previous leader that may still hold a lease.
            self.timer.deadline = max(self.now, self.timer.lease_granted_until)

    def leads(self, now: float) -> bool:
        """Whether this member is the leader, is in contact with a quorum, and has no transfer in progress."""
        self.now = now
        return self.leading is not None and self.leading.transfer is None and leader.quorum_has_replied(self)

    def log_time(self, now: float) -> bool:
        """Before a shutdown, log the cluster time if this is an idle leader. Return whether it was logged."""
        return self.leads(now) and leader.log_time(self, self.config.election_timeout)

    def extend_log(self) -> None:
        """Append a no-op if this is a leader with a quorum. The entry goes out with the next Ready."""
        if self.leads(self.now) and not self.durable.disk_full:
            leader.extend_log(self)

    def gives_up(self, now: float) -> bool:
        """Whether `timeout` would now campaign, step down, or transfer leadership because of a stalled disk.

        If this returns True, the driver should process pending messages before it calls `timeout`. After a
        process pause, pending messages may include the expected heartbeat or reply.
        """
        self.now = now
        if self.role is Role.LEADER:
            return not leader.has_quorum(self) or self.durable.stalled(now)
        return now >= self.timer.deadline

    def propose(self, commands: Sequence[bytes], now: float) -> Index:
        """Append commands to the log and replicate them, if this member is the leader.

        Returns:
            The log index of the first command. The other commands have consecutive indexes. The commands are
            committed once they appear in `Ready.committed` with the current term. If a Ready returns an entry
            of another term at a command's index, the command is lost. It is 0 if `interceptor` took them.

        Raises:
            NotLeader: this member is not the leader, or is transferring leadership. Nothing was appended.
            Busy: there are too many uncommitted entries. Nothing was appended.
        """
        self.now = now
        if self.leading is None:
            raise NotLeader(self.leader_id)
        if self.leading.transfer is not None:
            raise NotLeader  # the driver keeps the commands until a new leader exists, or the transfer fails
        if self.interceptor is not None and self.interceptor(commands, self.id):
            return 0
        return leader.propose(self, commands)

    def intercept_commands(self, interceptor: Callable[[Sequence[bytes], NodeId], bool]) -> None:
        """Offer the driver the commands that this member is about to append as the leader, and their sender.

        If `interceptor` returns True, the driver has taken them, and calls `append_held` in this term or
        never. It may raise `Busy`. Only a member on SQLite has one: see `oarlock.runtime.sequencing`.
        """
        self.interceptor = interceptor

    def append_held(self, commands: Sequence[bytes], now: float) -> None:
        """On a leader without a transfer, append commands for those that `interceptor` has taken."""
        self.now = now
        leading_of(self).uncommitted_bytes += sum(map(len, commands))
        leader.append_commands(self, commands)

    def next_timestamp(self, now: float) -> int:
        """Return the cluster time of the entries that this leader would append now."""
        self.now = now
        return timestamp(self)

    def forward(self, batch: int, commands: Sequence[bytes], now: float) -> None:
        """Forward commands to the leader, at most once. `Ready.rejected_batches` reports a rejection.

        Args:
            batch: a unique number for these commands.

        Raises:
            NotLeader: no leader is known, or this member is the leader. Nothing was sent.
        """
        self.now = now
        to = self._remote_leader()
        self.send(Propose(term=self.term, sender=self.id, to=to, batch=batch, commands=tuple(commands)))

    def change_membership(self, change: Change, now: float) -> Index:
        """Start a membership change (dissertation, chapter 4), if this member is the leader.

        The leader takes all further steps automatically: it leaves the joint phase, and promotes new members
        once they have caught up, unless `Change.learners` is set.

        Returns:
            The index of the new configuration. The first step of the change is complete when the
            configuration entry is committed in the current term. If an entry of another term appears at this
            index, the change is lost.

        Raises:
            NotLeader: this member is not the leader. Nothing was appended.
            ChangeRefused: the change is invalid, or another one is in progress. Nothing was appended.
        """
        self.now = now
        if self.leading is None:
            raise NotLeader(self.leader_id)
        return reconfiguration.change(self, change)

    def forward_change(self, number: int, change: Change, now: float) -> None:
        """Forward a membership change to the leader. Any reply appears in `Ready.changes`.

        Args:
            number: a unique number for this request.

        Raises:
            NotLeader: no leader is known, or this member is the leader. Nothing was sent.
        """
        self.now = now
        to = self._remote_leader()
        self.send(ChangeMembership(term=self.term, sender=self.id, to=to, number=number, change=change))

    def _remote_leader(self) -> NodeId:
        if self.leader_id in (NOBODY, self.id):
            raise NotLeader(self.leader_id)
        return self.leader_id

    def transfer_leadership(self, target: NodeId, now: float, gone: Collection[NodeId] = ()) -> NodeId:
        """Start a leadership transfer (3.10) to `target`; `NOBODY` picks the most up-to-date voter.

        `transferring` names the target until the transfer ends. The transfer succeeds when another leader is
        known, and is aborted after an election timeout.

        Args:
            gone: members that must not be chosen, because the driver has no connection to them.

        Returns:
            The ID of the target.

        Raises:
            NotLeader: this member is not the leader.
            ChangeRefused: no member is suitable, or another transfer is in progress.
        """
        self.now = now
        if self.leading is None:
            raise NotLeader(self.leader_id)
        return transfer.begin(self, target, gone)

    def peer_lost(self, peer: NodeId, now: float) -> None:
        """Report that a peer appears to be down, because its host refuses connections.

        If the peer was the leader or the target of a leadership transfer, this member reacts without waiting
        for a full election timeout. A false report does little harm, because PreVote checks whether the other
        members have also lost contact with the leader. With lease reads, followers still wait for the lease
        to expire.
        """
        self.now = now
        if self.leading is not None:
            transfer.peer_lost(self, peer)
        if peer == self.leader_id and self.role is Role.FOLLOWER and not self.config.lease_reads:
            self.timer.lost_leader(now, self.may_stand())

    def peer_active(self, peer: NodeId, now: float) -> None:
        """Report that more of a peer's message has arrived, but not all: see `oarlock.raft.backlog`."""
        self.now = now
        backlog.receiving(self, peer)

    def has_backlog(self, now: float) -> bool:
        """Whether commits may be waiting for a slow link that is making progress."""
        if now - self.backlog_at >= self.config.election_timeout:
            return False
        return self.leading is None or backlog.delays_quorum(self, self.leading, now)

    def set_disk_full(self, full: bool) -> None:
        """Report whether the disk is full. While the disk is full, the member accepts no new entries."""
        self.durable.disk_full = full

    def set_unverified(self, unverified: bool) -> None:
        """Report whether the state machine may be corrupt, so that peers prefer other members' snapshots."""
        self.snapshots.unverified = unverified

    def expedite(self, peer: NodeId, entries: int) -> None:
        """Make the leader send a follower the next `entries` entries and their commit without delay."""
        if self.leading is not None:
            self.leading.awaited_by(peer, self.log.last_index + entries)

    def adopt_commit(self, index: Index, term: Term, known_in: Term) -> None:
        """Commit what the log shares with an entry that another member knows to be committed.

        This is safe by the Log Matching Property. It is meant for a member that stops: a leader steps down
        first, because its state assumes that only its own quorum advances the commit index.

        Args:
            known_in: a term in which the entry had been committed. The member advances to that term, because
                a leader of an earlier one may lack the entry (Figure 8).
        """
        if (shared := self.log.shared_with(index, term)) > self.commit_index:
            if self.leading is not None or known_in > self.term:
                self.become_follower(max(self.term, known_in), NOBODY, Reason.STOPPING)
            log_changes.commit(self, shared)

    def read(self, context: int, now: float) -> None:
        """Request an index at which a read is linearizable (ReadIndex, dissertation 6.4).

        The result appears in `Ready.reads`. If the leader changes or does not reply within an election
        timeout, the read's `context` appears in `Ready.rejected_reads` instead. The caller should then retry
        with a new `context`.

        Args:
            context: a unique number for this read.

        Raises:
            NotLeader: no leader is known.
            Busy: too many reads are waiting.
        """
        self.now = now
        if self.leading is not None:
            reads.read(self, context, self.id)
        else:
            reads.forward(self, context)

    def stored(self, number: int) -> bool:
        """Report that Ready `number` and all previous ones are durable.

        Returns:
            Whether the driver has to call `ready` and read `deadline` again. After most writes, the core only
            goes on waiting for a peer.
        """
        log = self.log
        commit_index, stored_index = log.commit_index, log.stored_index
        self.durable.stored(number)
        if self.trace is not None:
            self.trace(trace.Stored(self.id, number, log.stored_index))
        if self.role is Role.CANDIDATE:
            candidate.count_own_vote(self)
            return True
        if self.role is Role.LEADER:
            leader.update_commit(self)
        # Committed entries wait for the write before they are applied, and buffered ones before they are
        # appended.
        has_waited = commit_index > stored_index or bool(self.snapshots.buffer.messages)
        return has_waited or log.commit_index > commit_index

    def applied(self, index: Index) -> None:
        """Report that the state machine has applied everything up to `index`."""
        if not self.applied_index <= index < self.log.next_to_apply:
            raise InvariantViolated(f"{index} was applied before it was returned, or after a later index")
        self.applied_index = index
        if index >= self.snapshots.installing:
            self.snapshots.installing = 0
        snapshots.trim(self)

    def ready(self) -> Ready | None:
        """Return what the driver has to do now, or None. `oarlock.raft.ready` defines the order."""
        if self.leading is not None:
            leader.flush(self, self.leading)
        if self.snapshots.buffer.messages:
            for message in buffered_entries.drain(self):
                follower.accept(self, message)
        outbox = self.outbox
        hard_state, entries = self.durable.next_write(outbox.number + 1, self.term, self.voted_for, self.now)
        committed, size = self.apply_policy.take_committed(self)
        if hard_state is None and not committed and outbox.empty():
            return None
        return outbox.take(hard_state, entries, committed, size)

    # ---- Transitions

    def become_follower(self, term: Term, leader_id: NodeId, reason: str, detail: str = "") -> None:
        """Become a follower in `term`, without a known leader if `leader_id` is `NOBODY`.

        Args:
            reason: a `Reason`, or the driver's own text.
            detail: fills the placeholder of a `Reason`.
        """
        invariant(term >= self.term, f"the term would decrease from {self.term} to {term}")
        invariant(
            term > self.term or self.leader_id in (NOBODY, leader_id) or leader_id == NOBODY,
            f"two leaders in term {term}: {self.leader_id:x} and {leader_id:x}",
        )
        changed = self.role is not Role.FOLLOWER or term > self.term or leader_id != self.leader_id
        if term > self.term:
            self.term = term
            self.voted_for = NOBODY
            self._set_leader(NOBODY)  # even if the same member leads again, its rounds start again at 1
        if self.role is not Role.FOLLOWER:
            if self.leading is not None:
                leader.stop(self)
            self._leave_for(Role.FOLLOWER)
            self.rearm_election()
        self._set_leader(leader_id)
        if changed:
            self._trace_role(reason, detail)

    def campaign(self) -> None:
        """Run for leader: hold a pre-vote, which calls `become_candidate` if the election can be won."""
        pre_vote.start(self)

    def become_pre_candidate(self) -> None:
        """Check whether this member could win an election, before a new term disrupts the others (9.6)."""
        self._leave_for(Role.PRE_CANDIDATE)
        self._set_leader(NOBODY)
        self.rearm_election()
        self._trace_role(self.timer.reason(self.now))
        pre_vote.send_requests(self)

    def become_candidate(self, transfer: bool = False) -> None:
        """Become a candidate, after a successful pre-vote or as the target of a leadership transfer.

        Args:
            transfer: whether this is a leadership transfer (3.10), which skips the PreVote.
        """
        reason = Reason.TRANSFER_TARGET if transfer else Reason.PRE_VOTE_WON
        self._start_election(reason, transfer)
        if transfer:
            self._transfers.append(self.term)

    def _start_election(self, reason: Reason, transfer: bool) -> None:
        """Increment the term, vote for this member, restart the timer, and request the other votes (3.4)."""
        self._leave_for(Role.CANDIDATE)
        self.term += 1
        self.voted_for = self.id
        self._set_leader(NOBODY)
        self.rearm_election()
        self._trace_role(reason)
        candidate.request_votes(self, transfer)

    def become_leader(self) -> None:
        """Become the leader of the term in which this member was elected."""
        invariant(self.durable.term == self.term, "a leader's term is durable before it leads")
        invariant(self.durable.voted_for == self.id, "a leader's own vote is durable before it leads")
        self._leave_for(Role.LEADER)
        self._set_leader(self.id)
        self._trace_role(Reason.ELECTED)
        leader.start(self)
        leader.append_noop(self)

    def _leave_for(self, role: Role) -> None:
        invariant(role in TRANSITIONS[self.role], f"no transition from {self.role.value} to {role.value}")
        self.role = role
        self.votes = {}

    def _set_leader(self, leader_id: NodeId) -> None:
        if leader_id == self.leader_id:
            return
        if leader_id == NOBODY:
            self.leaderless_because = ""
            self.leader_silence = 0.0 if self.leader_id == self.id else self.now - self.timer.contact_at
        else:
            self._last_leader = self.term, leader_id
        self.leader_id = leader_id
        self.answered_round = 0
        self.timer.heard_leader_at = self.timer.leader_active_at = self.timer.excused_until = -math.inf
        reads.reject_forwarded(self)

    # ---- Helpers for the roles

    def send(self, message: Message) -> None:
        """Send a message as soon as the current term is durable, which is usually immediately."""
        if self.durable.term == self.term:
            self.outbox.messages.append(message)
            if self.trace is not None:
                self.trace(trace.MessageQueued(self.id, message, False))
        else:
            self.send_after_stored(message)

    def send_after_stored(self, message: Message) -> None:
        """Send a message, such as a vote or an acknowledgement, once all earlier changes are durable."""
        self.outbox.messages_after_stored.append(message)
        if self.trace is not None:
            self.trace(trace.MessageQueued(self.id, message, True))

    def reject_batch(self, request: Propose, busy: bool = False) -> None:
        """Reply that a batch of forwarded commands was not appended."""
        to, batch = request.sender, request.batch
        self.send(ProposeReply(term=self.term, sender=self.id, to=to, batch=batch, busy=busy))

    def rearm_election(self) -> None:
        """Restart the election timer with a randomized timeout (3.4)."""
        self.timer.rearm(self.now, may_stand=self.may_stand(), stands=self.role is not Role.FOLLOWER)

    def configuration_changed(self) -> None:
        """React to a new configuration: a leader may have new followers, or this member may now vote."""
        self.tell(trace.ConfigurationChanged(self.id, self.configurations.index, self.configuration))
        if self.leading is not None:
            reconfiguration.track_new_members(self)
        elif self.timer.deadline == math.inf:
            self.rearm_election()

    def _trace_role(self, reason: str, detail: str = "") -> None:
        cause = reason if isinstance(reason, Reason) else None
        text = reason if cause is None else cause.value.format(detail)
        if self.leader_id == NOBODY and not self.leaderless_because:
            self.leaderless_because = text
        self.tell(trace.RoleChanged(self.id, self.role.value, self.term, self.leader_id, text, cause))

    def tell(self, event: trace.Event) -> None:
        """Emit a trace event for something rare, such as an election or a membership change.

        Per-command events only go to the `trace` callback, so the callback for cluster events
        (`on_turning_point`) does not slow down the hot path.
        """
        if self.trace is not None:
            self.trace(event)
        if self.on_turning_point is not None:
            self.on_turning_point(event)
