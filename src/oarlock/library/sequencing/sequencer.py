"""`Sequencer`: holds calls back on the leader until it has applied its whole log, and then has them run.

Between that moment and the batch's entries, nothing is logged that changes what the calls have read. See
`oarlock.machine.execution.on_leader` for the rules.

Held calls count as sent. If the leader steps down, it drops them, and their members send them again as they
would for lost entries.
"""

import asyncio
import logging
import sys
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, islice, takewhile

from oarlock.errors import Busy, OarlockError
from oarlock.library.sequencing.command_thread import CommandThread
from oarlock.library.sequencing.command_watch import UNHEALTHY_SECONDS, WARNING_SECONDS, CommandWatch
from oarlock.library.sequencing.drain import Drain
from oarlock.library.sequencing.interruptions import Interruptions
from oarlock.machine.execution.on_leader.executor import (
    Batch,
    Executor,
    RunningCommand,
    Sender,
    SenderGuard,
    keepalives_for,
    may_overtake,
)
from oarlock.machine.ports import BATCH_SECONDS
from oarlock.raft import NodeId, Raft, Term
from oarlock.raft.leader_state import LeaderState
from oarlock.runtime.applier import REST_SECONDS, Applier
from oarlock.runtime.apply_pace import SLICE_SECONDS
from oarlock.runtime.out_of_band import OutOfBandChannel
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.settings import Host

_log = logging.getLogger("oarlock.runtime")

_BATCH_CALLS_MAX = 512
_CALL_BYTES = 200
"""Approximate memory overhead of a held call."""
_FRAGMENTS_BYTES_MAX = 2 << 20
"""How many bytes of a large transaction may be in the log but not yet committed. The limit is low, because
the renewal of a session or a lease has to wait behind them."""
_TURN_SECONDS = 0.01
"""A slow command and the event loop take turns of this length, because `sqlite3` gives up the GIL for every
row, and would crawl beside a busy loop."""
_KEEPALIVE_SECONDS = 10.0
"""How often the sessions of held calls are renewed during a slow batch. The session of a client or a worker
expires after a minute."""
_NO_TAG = bytes(TAG_BYTES)


class Sequencer:
    """Decides when the calls that one member receives as the leader are run and logged.

    It implements `oarlock.runtime.sequencing.Sequencer`.

    Args:
        is_fit, senders: See `SequencedDatabase`.
        command_timeout: See `RuntimeLimits`.
        leave: Stops the member, after it has handed its leadership over.

    Attributes:
        peers_execute: Whether another member has reported that the cluster logs statements. A halted member
            cannot tell from its own state.
        waited_seconds: How long the event loop has waited for commands.
    """

    def __init__(
        self,
        raft: Raft,
        host: Host,
        applier: Applier,
        channel: OutOfBandChannel,
        executor: Executor,
        is_fit: Callable[[], bool],
        senders: SenderGuard,
        command_timeout: float,
        leave: Callable[[OarlockError], None],
    ) -> None:
        self._command_timeout, self._leave = command_timeout, leave
        self._raft, self._host, self._applier, self.executor = raft, host, applier, executor
        self._is_fit, self._sender_guard = is_fit, senders
        self.interruptions = Interruptions(channel)
        self._drain = Drain(raft, host, channel)
        self.peers_execute = self._is_closing = False
        self.waited_seconds = self._starved_seconds = 0.0
        self._starvation_observers: list[Callable[[float], None]] = []
        self._leading: LeaderState | None = None
        self._held: deque[tuple[bytes, NodeId]] = deque()
        """The commands with their tags, each with the member that has sent it."""
        self._renewals: list[tuple[bytes, NodeId]] = []
        """Held renewals only wait until the next batch begins, so that no lease expires behind slow calls."""
        self._held_bytes = 0
        self._batch_end = 0
        """The index of the last entry of the latest batch, or of the no-op that has begun this term."""
        self._thread: CommandThread[Batch] = CommandThread()
        self._slow: asyncio.Task[None] | None = None
        """Waits for a batch that takes long."""
        self._watch: CommandWatch | None = None
        self._batch: list[bytes] = []
        """What has been run, but not logged yet. It replaces the first of the held commands."""
        self._fragments: Iterator[bytes] = iter(())
        raft.intercept_commands(self._hold)

    @property
    def is_active(self) -> bool:
        """Whether the cluster needs a leader that can run commands."""
        return self.executor.is_active or self.peers_execute

    @property
    def can_execute(self) -> bool:
        return self.executor.is_active and self._is_sound and self._is_fit()

    @property
    def is_behind(self) -> bool:
        """Whether this leader has yet to apply its latest batch, or the entries of earlier terms."""
        return self._raft.applied_index < self._batch_end

    @property
    def is_in_command(self) -> bool:
        return self.executor.is_in_command

    @property
    def is_migrating(self) -> bool:
        """Whether this leader runs an upgrade, or has yet to log or apply it."""
        return self.executor.is_upgrading and bool(self._slow or self._batch or self.is_behind)

    def long_command(self) -> tuple[str, float]:
        """Return the name and the seconds of a command that makes this member unhealthy, or "" and 0."""
        seconds = self._watch.seconds if self._watch is not None and self.executor.is_in_command else 0.0
        return (self.executor.running, seconds) if seconds >= UNHEALTHY_SECONDS else ("", 0.0)

    @property
    def running_command(self) -> tuple[bytes, NodeId] | None:
        """The running command, including its tag, and the member that has sent it.

        This is None if no command is running, or if the executor has been told to stop it.
        """
        current = self.executor.current
        return None if current is None or self.executor.should_stop else self._held[current.place]

    @property
    def _is_sound(self) -> bool:
        return self._applier.halted is None and not self._raft.unverified

    @property
    def is_due(self) -> bool:
        """Whether `advance` would run a batch."""
        raft = self._raft
        if not self._held or self._batch or raft.leading is None or raft.transferring:
            return False
        return self._has_applied_log() and not self._applier.is_applying and not self._is_stalled()

    def _has_applied_log(self) -> bool:
        return self._raft.applied_index == self._raft.log.last_index

    def _is_stalled(self) -> bool:
        """Whether the first held call has to wait for another leader."""
        if not self._is_sound:
            return True
        return not self._is_fit() and self.executor.needs_code(self._held[0][0][TAG_BYTES:])

    # ---- Holding

    def _hold(self, commands: Sequence[bytes], sender: NodeId) -> bool:
        """Take commands that the core is about to append, and return whether they were taken."""
        self._follow_leadership()
        if not (self._held or self._must_wait(commands)):
            return False
        overtakes = bool(self._held) and self._may_overtake(commands)
        if overtakes and self._lets_renewals_pass():
            return False
        size = _size_of(commands)
        if self._held and self._held_bytes + size > self._raft.config.uncommitted_bytes_max:
            raise Busy(f"{len(self._held)} commands already wait for the leader to run them: retry later")
        (self._renewals if overtakes else self._held).extend((each, sender) for each in commands)
        self._held_bytes += size
        return True

    def _must_wait(self, commands: Sequence[bytes]) -> bool:
        executor = self.executor
        if not executor.is_active:
            if self._applier.halted is not None:
                return self.peers_execute
            if self.is_behind:
                return True  # Those entries may raise the feature level.
        return any(executor.needs_state(each[TAG_BYTES:]) for each in commands)

    def _may_overtake(self, commands: Sequence[bytes]) -> bool:
        """Whether a message may go ahead of the held calls. Its sender expects it to stay in one piece."""
        is_stalled = self._slow is None and not self._batch and self._is_stalled()
        return all(may_overtake(each[TAG_BYTES:], is_stalled=is_stalled) for each in commands)

    def _lets_renewals_pass(self) -> bool:
        """Whether renewals may be logged now. Between two batches, the leader has to catch up instead."""
        is_applying = self._applier.is_applying and self.is_behind
        return bool(is_applying or self._slow or self._batch or self._is_stalled())

    def _follow_leadership(self) -> None:
        if (leading := self._raft.leading) is not self._leading:
            self._leading, self._batch_end = leading, 0 if leading is None else leading.first_index
            self._held.clear()
            self._renewals.clear()
            self._held_bytes = 0
            self._abandon_batch()

    def _abandon_batch(self) -> None:
        self._batch, self._fragments, self.executor.should_stop = [], iter(()), True

    # ---- Running and logging

    def advance(self, now: float) -> None:
        """Run and log what can be. The ready loop calls this before it asks the core for its work."""
        if self._drain.holds_calls(now):
            return
        self._follow_leadership()
        if not self._held:
            return
        if not self._is_sound:
            self._abandon_batch()
            if not self.is_active:  # compat-data: 0.7. Until the conversion, a halted member can lead.
                self._batch = self._next_calls()
        elif self.is_due:
            self._run(now)
        if (leading := self._leading) is None or leading.transfer is not None:
            return
        if self._renewals and self._lets_renewals_pass():
            renewals, self._renewals = self._renewals, []
            self._release(leading, renewals, [command for command, _ in renewals], now)
        if self._batch:
            self._append(leading, now)

    def _next_calls(self) -> list[bytes]:
        return [command[TAG_BYTES:] for command, _ in islice(self._held, _BATCH_CALLS_MAX)]

    def _run(self, now: float) -> None:
        executor, calls = self.executor, self._next_calls()
        if not self._is_fit():
            calls = [*takewhile(lambda each: not executor.needs_code(each), calls)]
        executor.should_stop = False
        senders = [Sender(member, self._sender_guard) for _, member in islice(self._held, len(calls))]
        time = self._raft.next_timestamp(now)
        self._thread.start(partial(executor.execute, calls, time, senders, self._host.clock, _report_upgrade))
        if self._wait(SLICE_SECONDS):
            self._starved_seconds = 0.0
            return self._take_batch()
        self._applier.pause()
        self._slow = asyncio.get_running_loop().create_task(self._finish_slowly())

    def _wait(self, seconds: float) -> bool:
        """Block the event loop for the batch. On virtual time, that lasts until its end."""
        began = self._host.clock()
        while True:
            is_done, waited = self._thread.wait(seconds), self._host.clock() - began
            if is_done or waited >= seconds / 2:
                self.waited_seconds += min(waited, seconds)
                return is_done

    def _take_batch(self) -> None:
        batch = self._thread.result()
        if not self.executor.should_stop:
            self._batch, self._fragments = batch.commands, iter(batch.fragments)

    async def _finish_slowly(self) -> None:
        self._watch = watch = CommandWatch(
            self._thread, self.executor, self._host.clock, self._command_timeout
        )
        try:
            if not await self._wait_for_batch(watch):
                return self._leave_batch_behind()
            self._take_batch()
            self._note_starvation(self._thread.starved_seconds())
        except Exception as error:
            self._host.fail(error)
        self._slow = self._watch = None
        self._applier.unpause()

    async def _wait_for_batch(self, watch: CommandWatch) -> bool:
        """Return True once the batch has ended, or False if it has to end, and cannot be interrupted."""
        renewed_at = self._host.clock()
        while not await self._take_turns(watch.seconds):
            if self._host.clock() >= renewed_at + _KEEPALIVE_SECONDS:
                renewed_at = self._host.clock()
                self._renew_sessions()
            if watch.is_ending:
                if not watch.insist():
                    return False
            elif self._is_closing:
                watch.end()
            elif (command := watch.overdue_command(self._delays_others)) is not None:
                self._fail_command(command, watch)
            else:
                watch.warn_if_due()
                watch.interrupt_if_abandoned()
        return True

    def _renew_sessions(self) -> None:
        """Keep the sessions of the held calls alive. Their retries would do that, but are held, too."""
        calls = (command[TAG_BYTES:] for command, _ in self._held)
        keepalives = [_NO_TAG + each for each in keepalives_for(calls)]
        self._renewals += [(each, self._raft.id) for each in keepalives]
        self._held_bytes += _size_of(keepalives)
        self._host.wake()

    def _delays_others(self) -> bool:
        if self.executor.should_stop:
            return True  # The batch was abandoned, and this member can apply nothing until it ends.
        # Renewals are logged meanwhile, but not applied here. So this member's callers wait for their own
        # renewals, and their queries wait for everybody's.
        if self._applier.reads.has_blocked_query:
            return True
        waiting = chain((command for command, _ in self._held), self._applier.proposals.urgent_commands())
        return self.executor.delays_others(command[TAG_BYTES:] for command in waiting)

    def _fail_command(self, command: RunningCommand, watch: CommandWatch) -> None:
        """Log the failure at once, so that no other leader runs the command, even if this member stops."""
        error = watch.overdue_error()
        if self.executor.current is not command:
            return  # It has just ended.
        if not self.executor.should_stop:
            self._batch = self.executor.batch_with_failure(command, error, watch.seconds)
            self._fragments = iter(())
            self._host.wake()
        _log.error("%s", error)
        watch.end()

    def _leave_batch_behind(self) -> None:
        """Stop the member. Its applier stays paused, because the thread still has the database."""
        reason, loops = ("", "") if sys._is_gil_enabled() else (" without the GIL", "limit its loops, ")
        why = (
            f"{self.executor.running} cannot be interrupted{reason}, and has changed nothing: {loops}give a "
            "timeout to whatever it waits for, and restart this member"
        )
        _log.error("%s\n%s", why, self._thread.stack())
        self.executor.abandon(why)
        if not self._is_closing:
            self._leave(OarlockError(why))

    async def _take_turns(self, elapsed: float) -> bool:
        """Let the event loop run, and then wait for the batch. Return whether that has ended."""
        # An ordinary full batch gets the loop's time, as the slices of the applier do.
        is_ordinary = elapsed < BATCH_SECONDS
        await asyncio.sleep(REST_SECONDS if is_ordinary else _TURN_SECONDS)
        return self._wait(SLICE_SECONDS if is_ordinary else _TURN_SECONDS)

    def observe_starvation(self, observer: Callable[[float], None]) -> None:
        self._starvation_observers.append(observer)

    def _note_starvation(self, seconds: float) -> None:
        self._starved_seconds = self._starved_seconds + seconds if seconds else 0.0
        if self._starved_seconds >= WARNING_SECONDS:
            for observer in self._starvation_observers:
                observer(self._starved_seconds)
            self._starved_seconds = 0.0

    def _append(self, leading: LeaderState, now: float) -> None:
        raft = self._raft
        while leading.uncommitted_bytes < _FRAGMENTS_BYTES_MAX:
            if (fragment := next(self._fragments, None)) is None:
                break
            raft.append_held([_NO_TAG + fragment], now)
        else:
            return
        batch, self._batch = self._batch, []
        calls = [self._held.popleft() for _ in batch]
        entries = [call[:TAG_BYTES] + each for (call, _), each in zip(calls, batch, strict=True)]
        self._release(leading, calls, entries, now)
        self._batch_end = raft.log.last_index

    def _release(
        self, leading: LeaderState, calls: list[tuple[bytes, NodeId]], entries: list[bytes], now: float
    ) -> None:
        """Log the entries of calls that were held."""
        self._held_bytes -= _size_of([command for command, _ in calls])
        self._raft.append_held(entries, now)
        for sender in dict.fromkeys(sender for _, sender in calls):
            leading.awaited_by(sender, self._raft.log.last_index)

    # ---- Stopping

    def announce_stop(self) -> None:
        if (running := self.running_command) is not None:
            self.interruptions.announce(self._raft, *running)

    def was_interrupted(self, term: Term, command: bytes) -> bool:
        return self.interruptions.includes(term, command)

    async def learn_commits(self, is_sound: Callable[[], bool]) -> None:
        await self._drain.learn_commits(is_sound)

    async def apply_commits(self, is_sound: Callable[[], bool]) -> None:
        await self._drain.apply_commits(is_sound)

    @property
    def has_applied_all(self) -> bool:
        return self._drain.has_applied_all

    async def close(self) -> None:
        """End the running command, and wait for that, unless it cannot be interrupted."""
        self._is_closing = True
        self._abandon_batch()
        if self._slow is not None:
            await asyncio.wait([self._slow])
        self._thread.close()


def _size_of(commands: Sequence[bytes]) -> int:
    return sum(map(len, commands)) + _CALL_BYTES * len(commands)


def _report_upgrade(error: Exception) -> None:
    _log.error("%s. Nothing has changed", error, exc_info=error.__cause__)
