"""`Timers`: submits the command of each timer once its deadline has passed.

One member is *in charge* of all timers: the leader, or another member while the leader does not execute.
Two members may both believe so for a moment, which only repeats a command.

A member's reading of the cluster clock is an estimate, which runs on after the leader has lost its majority.
So a deadline only counts as passed once a committed entry has a later timestamp, and the command gets that
timestamp. No later entry can have an earlier one.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Literal, Protocol

from oarlock.errors import CommandFailed, RequestError, Stopped, WrongVersion
from oarlock.host.escaping import one_line
from oarlock.library.member.timer_waker import BATCH_SECONDS, State, TimerWaker
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.timers import Deadline, Timer
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

QUERY_SHARE = 0.1
"""The queries of all timers together take at most this share of a member's time."""
PAUSE_SECONDS_MAX = 30.0
"""The longest pause before a command or a query is repeated."""
_FAILURE_SECONDS = 0.1
"""The pause after a first failure. It doubles with each further one."""
_OUTAGE_SECONDS_MAX = 1.0
"""The longest pause after a request that the cluster could not serve, which is not the timer's fault."""
_STALL_SECONDS = 0.001
"""By how much the pause grows while a deadline stays due. It does not double, because a command that handles
a limited number of items may be working through many that have the same deadline."""
_STALLS_TOLERATED = 50
_FAILURES_TOLERATED = 2
"""So many failures in a row may be a passing matter, such as a failover."""
_OUTLIER_SECONDS, _DURATIONS_KEPT = 0.01, 8
"""A query that takes longer than this and than its predecessors has probably met a pause of the process."""
_QUIET_SECONDS = 60.0
"""How long a timer does not repeat a message."""
_TEXT_MAX = 500
_LATE_SECONDS_MAX = 1e10
"""A deadline can be `-math.inf`, which JSON lacks."""
_UNIX_TIMES = 1e9, 1e10
"""A deadline that is so many seconds ahead on the cluster clock has probably come from `time.time`."""


class TimerHost(Protocol):
    """What a timer needs from its member. The coroutines may raise `RequestError`."""

    runtime: Runtime
    machine: MachineAdapter
    wall_clock: Callable[[], float]

    def is_in_charge(self) -> bool:
        """Whether this member has to fire the timers now."""

    async def barrier(self) -> None:
        """Wait until the state includes all commands that have been acknowledged."""

    async def compare_clocks(self) -> None:
        """Wait until `wall_clock` is as certain as the other members can make it."""

    async def tick(self) -> None:
        """Log the cluster time, and wait until this member has applied that entry."""

    async def ask(self, timer: Timer) -> object:
        """Run a timer's query on the local state."""

    async def submit(self, command: bytes) -> None:
        """Replicate a command, and wait until this member has applied it."""


class Timers:
    """Fires the timers of one member."""

    def __init__(self, host: TimerHost) -> None:
        self._host, timers = host, host.machine.commands.timers
        self._waker = TimerWaker(host.runtime, self._state, len(timers))
        self._tasks = {timer.name: TimerTask(timer, host, self._waker) for timer in timers}

    def findings(self) -> list[str]:
        """Return what keeps the timers from working, if this member is in charge of them."""
        return [text for task in self._tasks.values() for text in task.findings()]

    def lateness(self) -> dict[str, float]:
        """Return `TimerTask.lateness` by the name of each timer."""
        return {name: task.lateness() for name, task in self._tasks.items()}

    async def run(self) -> None:
        """Fire the timers whenever this member is in charge. Runs until it is cancelled or stops."""
        with suppress(Stopped):
            async with asyncio.TaskGroup() as group:
                for task in self._tasks.values():
                    group.create_task(task.run())
                await self._waker.run()

    def _state(self) -> State:
        return self._host.machine.changed_at if self._host.is_in_charge() else None


class TimerTask:
    """Fires one timer on one member."""

    def __init__(self, timer: Timer, host: TimerHost, waker: TimerWaker) -> None:
        self._timer, self._host, self._waker = timer, host, waker
        self._runtime, self._machine = host.runtime, host.machine
        self._clock = asyncio.get_running_loop().time
        self._deadline: Deadline | None = None
        self._last_deadline: Deadline | None = None
        """The latest result of the query. Unlike `_deadline`, it stays while the query runs or fails."""
        self._unreadable_since = math.inf
        """When the query began to fail."""
        self._read_at: int | None = None
        """The index of the latest change that `_deadline` reflects. None: the query has to run."""
        self._durations = deque[float](maxlen=_DURATIONS_KEPT)
        self._rested_at = -math.inf
        """When the query's share of the time allows it to run again."""
        self._fired: tuple[Deadline, float] | None = None
        """The deadline and the argument of a command whose effect has yet to be judged."""
        self._is_in_doubt = False
        """Whether the latest command has ended without an outcome, and may still be on its way."""
        self._not_before = -math.inf
        """When the command may be submitted again."""
        self._command_failures = self._query_failures = self._stalls = 0
        self._quiet_until: dict[str, float] = {}
        self._problems: dict[str, str] = {}
        """What is wrong at present, by subject."""

    def findings(self) -> tuple[str, ...]:
        """Return what keeps the timer from working, if this member is in charge of it."""
        return tuple(self._problems.values()) if self._problems and self._is_active() else ()

    def lateness(self) -> float:
        """Return for how many seconds the timer has been due or its query has failed, if it is active."""
        if not self._is_active():
            return 0.0
        overdue = 0.0 if (last := self._last_deadline) is None else self._now(last) - last.seconds
        return min(max(0.0, overdue, self._clock() - self._unreadable_since), _LATE_SECONDS_MAX)

    async def run(self) -> None:
        """Fire the timer whenever this member is in charge. Runs until it is cancelled."""
        while True:
            while not self._is_active():
                await self._waker.sleep(self._waker.state())
            try:
                await self._take_turn()
            except RequestError:  # This member could not learn the present state.
                await asyncio.sleep(_FAILURE_SECONDS)

    def _is_active(self) -> bool:
        """Whether this member is in charge, and the cluster's version allows the command."""
        if not self._host.is_in_charge():
            return False
        version, timer, declared = self._machine.version, self._timer, self._machine.commands.declared
        return version >= timer.command.since[1] and not declared.is_retired(timer.name, version)

    async def _take_turn(self) -> None:
        self._problems.clear()
        self._last_deadline, self._unreadable_since = None, math.inf
        await self._host.barrier()
        self._read_at = self._fired = None
        self._durations.clear()  # The last one may have included the outage that ended the previous turn.
        self._rested_at = -math.inf
        self._reset_pause()
        while self._is_active():
            if await self._read() and self._seconds_left() < 0:
                await self._fire()
            elif self._read_at is not None:
                await self._waker.sleep(self._read_at, self._seconds_left)
            if self._read_at != self._machine.changed_at and self._rested_at > self._clock():
                await asyncio.sleep(self._rested_at - self._clock())

    # ---- The query

    async def _read(self) -> bool:
        """Bring an active timer's `_deadline` up to date, and return whether there is one."""
        changed_at = self._machine.changed_at
        if self._read_at != changed_at:
            before, self._read_at, self._deadline = self._deadline, changed_at, None
            try:
                self._deadline = self._timer.deadline_in(await self._ask())
            except (Exception, SystemExit) as error:
                self._read_at = None
                self._query_failures += 1
                self._unreadable_since = min(self._unreadable_since, self._clock())
                retry_at = self._clock() + self._report("query", error, self._query_failures)
                await self._waker.sleep(changed_at, lambda: retry_at - self._clock())
            else:
                self._last_deadline, self._unreadable_since = self._deadline, math.inf
                self._query_failures = 0
                self._forget("query", "clock")
                self._judge(self._deadline, before)
        return self._deadline is not None

    async def _ask(self) -> object:
        clock = self._runtime.pace.clock  # The loop's clock may stand still during a callback.
        began = clock()
        try:
            return await self._host.ask(self._timer)
        finally:
            seconds = clock() - began
            charged = min(seconds, max([_OUTLIER_SECONDS, *self._durations]))
            self._durations.append(seconds)
            share = QUERY_SHARE / len(self._machine.commands.timers)
            self._rested_at = max(self._rested_at, self._clock() - seconds) + charged / share

    def _judge(self, deadline: Deadline | None, before: Deadline | None) -> None:
        """Decide from a new result of the query how soon the command may run."""
        fired, self._fired = self._fired, None
        if deadline is None or self._now(deadline) <= deadline.seconds:
            self._reset_pause()
        elif before is not None and deadline > before:  # Perhaps an operator has removed what was stuck.
            self._not_before = min(self._not_before, self._clock() + _FAILURE_SECONDS)
        if deadline is None:
            return
        if not deadline.is_time_of_day:
            self._check_clock(deadline)
        if fired is None or fired[0].is_time_of_day != deadline.is_time_of_day:
            return
        if deadline.seconds <= fired[0].seconds:
            self._note_stall()
        else:
            is_backlog, self._stalls = deadline.seconds < fired[1], 0
            self._forget("stall")
            self._not_before = self._clock() + (0.0 if is_backlog else BATCH_SECONDS)

    def _check_clock(self, deadline: Deadline) -> None:
        if _UNIX_TIMES[0] < deadline.seconds - self._machine.time < _UNIX_TIMES[1]:
            self._warn(
                "clock",
                f"the timer {self._timer.name} will not fire for decades, because "
                f"{self._timer.query.__name__} has returned {deadline.seconds:.0f}, and a number is a time "
                "on the clock of oarlock.now(). For a time of day, return a datetime with a time zone",
            )

    # ---- Waiting

    def _now(self, deadline: Deadline) -> float:
        """Estimate the present time on a deadline's clock."""
        return self._host.wall_clock() if deadline.is_time_of_day else self._runtime.cluster_time / 1000

    def _seconds_left(self) -> float:
        if (deadline := self._deadline) is None:
            return math.inf
        return max(deadline.seconds - self._now(deadline), self._not_before - self._clock())

    # ---- The command

    async def _fire(self) -> None:
        try:
            if self._is_in_doubt:
                # A member's entries keep their order. After this one, the command is applied or lost.
                await self._host.tick()
                self._is_in_doubt = False
            if (due := await self._confirm()) is not None:
                deadline, now = due
                await self._host.submit(
                    self._timer.encode(datetime.fromtimestamp(now, UTC) if deadline.is_time_of_day else now)
                )
                self._fired, self._read_at, self._command_failures = due, None, 0
                self._forget("command")
        except Exception as error:  # A validator of the argument can raise anything.
            self._is_in_doubt |= isinstance(error, RequestError) and error.outcome_unknown
            self._command_failures += 1
            self._not_before = self._clock() + self._report("command", error, self._command_failures)

    async def _confirm(self) -> tuple[Deadline, float] | None:
        """Return the deadline and the present time, if the deadline has certainly passed."""
        if self._deadline is not None and self._deadline.is_time_of_day:
            await self._host.barrier()
            await self._host.compare_clocks()
        elif self._deadline is not None:
            logged = self._machine.time
            if logged <= self._deadline.seconds or self._now(self._deadline) - logged > BATCH_SECONDS:
                await self._host.tick()
        # A command may have moved the deadline meanwhile.
        if self._is_active():
            await self._read()
        if (deadline := self._deadline) is None or not self._is_active():
            return None
        now = self._host.wall_clock() if deadline.is_time_of_day else self._machine.time
        if now > deadline.seconds:  # Not at the deadline itself, so that the command may compare with `<`.
            return deadline, now
        self._not_before = self._clock() + BATCH_SECONDS
        return None

    # ---- Pauses and reports

    def _reset_pause(self) -> None:
        self._command_failures, self._stalls, self._not_before = 0, 0, -math.inf
        self._forget("command", "stall")

    def _note_stall(self) -> None:
        self._stalls += 1
        self._not_before = self._clock() + min(self._stalls * _STALL_SECONDS, PAUSE_SECONDS_MAX)
        if self._stalls >= _STALLS_TOLERATED:
            self._warn(
                "stall",
                f"the timer {self._timer.name} has run {self._stalls} times, and the same deadline is still "
                "due, so it is repeated ever more slowly. Its command has to remove or move the deadline "
                f"that {self._timer.query.__name__} returns",
            )

    def _warn(self, subject: str, problem: str) -> None:
        self._problems[subject] = problem
        if self._may_log(subject):
            _log.warning("%s", problem)

    def _forget(self, *subjects: str) -> None:
        for subject in subjects:
            self._problems.pop(subject, None)

    def _report(self, subject: Literal["query", "command"], error: BaseException, failures: int) -> float:
        """Report the latest of a number of consecutive failures, and return the pause that has to follow."""
        is_outage = isinstance(error, RequestError) and not isinstance(error, CommandFailed | WrongVersion)
        is_passing = is_outage and (failures <= _FAILURES_TOLERATED or not self._is_active())
        what = f"query {self._timer.query.__name__}" if subject == "query" else subject
        text = one_line(f"{type(error).__name__}: {error}"[:_TEXT_MAX])
        problem = (
            f"the timer {self._timer.name} is delayed, and is tried again ever more slowly, because its "
            f"{what} has failed with {text}"
        )
        if not is_outage and failures > _FAILURES_TOLERATED:  # An outage is no fault of the class.
            self._problems[subject] = problem
        if not is_passing and self._may_log(subject):
            # A handler would print the original message with its line breaks.
            shown = CommandFailed(text).with_traceback(error.__traceback__)
            _log.error("%s", problem, exc_info=None if isinstance(error, RequestError) else shown)
        longest = _OUTAGE_SECONDS_MAX if is_outage else PAUSE_SECONDS_MAX
        return min(_FAILURE_SECONDS * 2.0 ** min(failures - 1, 20), longest)

    def _may_log(self, subject: str) -> bool:
        if (now := self._clock()) < self._quiet_until.get(subject, now):
            return False
        self._quiet_until[subject] = now + _QUIET_SECONDS
        return True
