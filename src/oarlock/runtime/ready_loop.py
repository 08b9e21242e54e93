"""Drives one Raft core: for each `Ready`, stores the state, sends the messages and applies the entries.

Raft's safety depends on the order of the steps in this module. The steps follow the order defined in
`oarlock.raft.ready`:

- A `Ready` has two kinds of messages. `Ready.messages` are sent immediately. `Ready.messages_after_stored`,
  such as votes and acknowledgements, wait until this `Ready` and all earlier ones are durable.
- The state machine gets the committed entries in order, exactly once (`Applier`).
- A snapshot is durable before it is installed.
- After a failure of the disk or of the state machine, nothing more is sent, stored or answered.

An incoming message or command only schedules the ready loop. All input from one event loop iteration is
therefore batched, with one write and one message per follower. While several callers keep a leader busy,
their commands wait longer: see `oarlock.runtime.gathering`.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from oarlock.errors import LogForked, OarlockError, WireError, invariant
from oarlock.raft import Message, Raft, Ready
from oarlock.raft.messages import PreVoteReply, RequestVoteReply
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, CompactedPrefix
from oarlock.runtime.applier import Applier
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.cluster_events import ClusterEvents
from oarlock.runtime.conditions import ConditionWaiters
from oarlock.runtime.gathering import Gathering
from oarlock.runtime.leader_changes import LeaderChangeLogger
from oarlock.runtime.metrics import RuntimeMetrics
from oarlock.runtime.owner import Services
from oarlock.runtime.ports import LogStorage
from oarlock.runtime.proposals import Proposals
from oarlock.runtime.reads import Reads
from oarlock.runtime.sequencing import Sequencer
from oarlock.runtime.settings import Host

_log = logging.getLogger("oarlock.runtime")

_VOTES = (PreVoteReply, RequestVoteReply)
_TIMER_LOST_SECONDS = 0.1
"""A timer is re-armed if it is overdue by this many seconds, as happens when a test changes the clock."""
_TIMER_SECONDS_MIN = 0.001
"""The minimum timer delay.

Under uvloop, a shorter delay is rounded down to zero, which would cause a busy loop.
"""
_ITERATIONS_TO_READ = 4
"""Number of event loop iterations spent reading sockets before the core may treat a peer as unresponsive.
Each iteration reads up to 256 KiB per socket, so this many iterations are enough to read the largest message
from a leader. Idle iterations take well under a millisecond."""


@dataclass(eq=False)
class ReadyLoop:
    """Connects one Raft core to storage, transport and state machine, and processes its output.

    Args:
        send: sends messages to other members: `oarlock.runtime.ports.Transport.send`, for this group.
        on_configuration: called when the configuration in effect changed: `Runtime._on_configuration`.
        on_failure: called with the error if this member cannot continue: `Runtime._on_failure`.
        on_fork: called with the leader's ID and the error if the leader lacks committed entries. Without an
            `on_fork` callback, this member stops when it finds that the leader lacks committed entries.
        sequencer: runs commands before they are logged, if the state is a database.
    """

    raft: Raft
    host: Host
    storage: LogStorage
    send: Callable[[Sequence[Message]], None]
    applier: Applier
    proposals: Proposals
    reads: Reads
    changes: ChangeRequests
    conditions: ConditionWaiters
    observations: RuntimeMetrics
    events: ClusterEvents
    services: Services
    on_configuration: Callable[[], None]
    on_failure: Callable[[BaseException], None]
    on_fork: Callable[[int, LogForked], None] | None = None
    sequencer: Sequencer | None = None

    def __post_init__(self) -> None:
        self._clock = self.host.clock
        self._elections = LeaderChangeLogger(self.raft, self.observations)
        self._loop = asyncio.get_running_loop()
        self._configuration_index = self.raft.configurations.index
        self._now = self._clock()
        """When the current iteration began."""
        self._storing: deque[tuple[int, list[Message], float]] = deque()
        """Readys that are being stored: the number, the messages to send afterwards, and the start time."""
        self._scheduled = False
        self._stopped = False
        self._iterations_read = 0
        """Number of event loop iterations for which an expired timeout was postponed to read the sockets."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf
        self._gathering = Gathering(self.raft, self.proposals)

    def schedule(self) -> None:
        """Handle new input soon, together with everything else that arrives in this iteration."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def receive(self, messages: list[Message]) -> None:
        """Handle messages from the transport."""
        if self._stopped:
            return
        now = self._clock()
        try:
            for message in messages:
                if isinstance(message, _VOTES) and self.raft.configuration.is_voter(message.sender):
                    self.observations.votes[message.sender] = message, now
                try:
                    self.raft.step(message, now)
                except WireError as error:
                    _log.warning("dropped an invalid message: %s", error)
                except LogForked as error:
                    if self.on_fork is None:
                        raise
                    self.raft.become_follower(self.raft.term, NOBODY, Reason.LOG_FORKED)
                    self.on_fork(message.sender, error)
                    break
        except Exception as error:
            self.fail(error)
        self.schedule()

    def stop(self) -> None:
        """Stop processing. Idempotent. The state machine may still finish a batch: see `close`."""
        self._stopped = True
        self.applier.stop()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def close(self) -> None:
        """Stop processing, and wait until the state machine has finished. Idempotent."""
        self.stop()
        if self.sequencer is not None:
            await self.sequencer.close()
        await self.applier.close()

    @property
    def oldest_write(self) -> float | None:
        """When the oldest write that is still in progress began; None if there is none."""
        return self._storing[0][2] if self._storing else None

    def _run(self) -> None:
        self._scheduled = False
        if self._stopped:
            return
        try:
            self._now = now = self._clock()
            if now >= self.raft.deadline:
                if self._must_read_first(now):
                    return
                self.raft.timeout(now)
            self._iterations_read = 0
            has_stragglers = self.sequencer is not None and self._holds_stragglers(self.sequencer, now)
            is_gathering = has_stragglers or self._gathering.holds(now)
            self._propose(now, sends=bool(self.proposals.queued) and not is_gathering)
            if self.reads.queued:
                self.reads.ask(self.raft, now)
            has_callers = self.proposals.count or self.reads.count
            self.raft.apply_policy.unwatched = not (has_callers or self.services.is_watched())
            ready = self.raft.ready()
            if ready is not None:
                self._process(ready)
                if self.raft.has_more or (self.sequencer and self.sequencer.is_due):
                    self.schedule()  # in the next iteration, so that other tasks can run
                if has_stragglers and ready.committed:
                    self.schedule()  # The callers that return join the stragglers, which wakes nobody.
            if self.raft.leader_id != self.observations.leader:
                self.observations.led_by(self.raft.leader_id)
                self._elections.log_change()
            if self.conditions.waiting:
                self.conditions.check()
            if not self._scheduled:
                self._set_timer(self._gathering.deadline if is_gathering else math.inf)
        except Exception as error:
            self.fail(error)

    def _holds_stragglers(self, sequencer: Sequencer, now: float) -> bool:
        return bool(self.proposals.queued) and sequencer.is_active and self._gathering.holds_stragglers(now)

    def _propose(self, now: float, *, sends: bool) -> None:
        if sends:
            self.proposals.send(self.raft, now)
        if self.sequencer is not None:
            self.sequencer.advance(now)
        if sends:
            self._gathering.sent(now)

    def _must_read_first(self, now: float) -> bool:
        """Return whether to postpone an expired timeout, because a peer's message may still be unread.

        When a suspended process resumes, its timers fire before it has read the messages that arrived during
        the pause. While the timeout is postponed, all other work is deferred too, because this member may
        have lost its leadership while the process was suspended.
        """
        if self._iterations_read == _ITERATIONS_TO_READ or not self.raft.gives_up(now):
            return False
        self._iterations_read += 1
        self.schedule()
        return True

    def _process(self, ready: Ready) -> None:
        if ready.messages:
            self.send(ready.messages)
        if ready.must_store:
            self._storing.append((ready.number, list(ready.messages_after_stored), self._now))
            install = ready.install
            base = None if install is None else CompactedPrefix(install.index, install.term)
            self.storage.append(ready.hard_state, ready.entries, self._stored, base)
        elif self._storing:
            self._storing[-1][1].extend(ready.messages_after_stored)
        elif ready.messages_after_stored:
            self.send(ready.messages_after_stored)
        self.observations.committed_bytes += ready.committed_bytes
        self.applier.add(ready)
        for reply in ready.rejected_batches:
            self.proposals.refused(reply.batch, reply.busy)
        for context in ready.rejected_reads:
            self.reads.rejected(context)
        for state in ready.reads:
            self.reads.confirmed(state.context, state.index)
        if ready.reads or ready.committed:
            self.reads.applied(self.raft.applied_index)
            if self.applier.halted is not None:
                self.reads.committed(self.raft.commit_index)
        for answer in ready.changes:
            self.changes.answered(answer)
        if self.raft.configurations.index != self._configuration_index:
            self._configuration_index = self.raft.configurations.index
            self.on_configuration()

    def _stored(self, error: BaseException | None) -> None:
        """Send the messages that waited until the oldest `Ready` was durable."""
        if self._stopped:
            return
        if error is not None:
            self.fail(error)
            return
        invariant(self._storing, "the storage reported more appends than there were")
        number, messages, since = self._storing.popleft()
        try:
            self.observations.written_at = now = self._clock()
            seconds = now - since
            self.observations.written(seconds)
            if seconds >= self.raft.config.stall_timeout:
                self.events.add("disk", f"waited {seconds:.1f} s for its disk")
            has_work = self.raft.stored(number)
            if messages:
                self.send(messages)
            # The last Ready may have requeued requests, and a condition may depend on what is durable.
            has_waiters = self.proposals.queued or self.reads.queued or self.conditions.waiting
            if has_work or has_waiters:
                self.schedule()
        except Exception as failure:
            self.fail(failure)

    def _set_timer(self, latest: float) -> None:
        """Arm the timer unless it fires by `latest` and the core's deadline. Firing early is harmless."""
        due = min(self.raft.deadline, latest)
        if due < self._timer_due or self._now > self._timer_due + _TIMER_LOST_SECONDS:
            if self._timer is not None:
                self._timer.cancel()
            pause = max(due - self._clock(), _TIMER_SECONDS_MIN)
            self._timer = self._loop.call_later(pause, self._on_timer)
            self._timer_due = due

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_due = math.inf
        self.schedule()

    def fail(self, error: BaseException) -> None:
        """Stop this member: the state of its disk or state machine is unknown."""
        if self._stopped:
            return
        self.stop()
        while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]  # The message of a task group does not name the cause.
        if isinstance(error, OarlockError):
            _log.error("this member stops: %s", error)
        else:
            _log.error("this member stops: %r", error, exc_info=error)
        self.on_failure(error)
