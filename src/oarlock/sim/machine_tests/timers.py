"""Fires the timers of a user's state machine in a storm, with the production `Timers`.

A storm lasts a few simulated seconds, and most deadlines are further away. So the wall clock races through
the month from which random arguments are drawn, and after the faults, both clocks skip to the next deadlines.
"""

import asyncio
import math
from collections.abc import Callable
from datetime import UTC, datetime

from oarlock.errors import CommandFailed, OarlockError, RequestError, UsageError
from oarlock.library.member.timers import TimerHost, Timers
from oarlock.machine.built_in.sessions import encode_close
from oarlock.machine.clock import QueryClock
from oarlock.machine.timers import Deadline, Timer
from oarlock.machine.values.calls import prepare_query
from oarlock.runtime.runtime import Runtime
from oarlock.sim.engine.member import SimMember
from oarlock.sim.machine_tests.execution_history import Finding, describe
from oarlock.sim.machine_tests.replica_under_test import ReplicaUnderTest

_FIRST_DAY = datetime(2030, 1, 1, tzinfo=UTC).timestamp()
_WALL_CLOCK_RATE = 7 * 24 * 60 * 60
"""A week passes in each simulated second."""
_SKIPS_MAX = 20
"""A periodic timer always has a next deadline."""
_SKIP_SECONDS_MAX = 1e9
_FINAL_SECONDS = 1.0
"""For how long the timers fire after the clients have stopped."""
_SUBMIT_SECONDS = 0.02
"""The pause before each command, so that a timer with a backlog does not make the storm slow."""


class StormTimers:
    """The timers of all members in one run.

    Attributes:
        may_fire: Cleared while the simulation waits for the members to agree.
    """

    def __init__(self, report: Callable[[Finding | UsageError], None]) -> None:
        self.report = report
        self.may_fire = True
        self.skips_left, self.skipped_seconds = 0, 0.0
        self._exist = False

    def wall_clock_of(self, member: SimMember) -> Callable[[], float]:
        return lambda: _FIRST_DAY + _WALL_CLOCK_RATE * member.world.now + self.skipped_seconds

    def supervise(self, host: TimerHost) -> TimerHost:
        """Return a host that skips to the deadlines of another, and reports the failures of its timers."""
        self._exist = self._exist or bool(host.machine.commands.timers)
        return _Supervised(self, host)

    def start(
        self, member: SimMember, runtime: Runtime, replica: ReplicaUnderTest, *, has_tables: bool
    ) -> None:
        """Fire the timers of a member that runs none of the library's other tasks."""
        host = self.supervise(_BareHost(runtime, replica, self.wall_clock_of(member), has_tables))
        if replica.adapter.commands.timers:
            member.spawn(Timers(host).run())

    async def finish(self) -> None:
        """Fire the deadlines that lie beyond the end of the run. Clear `may_fire` some time before."""
        if self._exist:
            self.may_fire, self.skips_left = True, _SKIPS_MAX
            await asyncio.sleep(_FINAL_SECONDS)
            self.may_fire = False


class _BareHost:
    """Implements `TimerHost` with a runtime alone."""

    def __init__(
        self, runtime: Runtime, replica: ReplicaUnderTest, wall_clock: Callable[[], float], has_tables: bool
    ) -> None:
        self._replica, self._has_tables = replica, has_tables
        self.runtime, self.machine, self.wall_clock = runtime, replica.adapter, wall_clock

    def is_in_charge(self) -> bool:
        runtime, machine = self.runtime, self.machine
        awaits_tables = self._has_tables and machine.version < machine.code_version
        return runtime.halted is None and not awaits_tables and runtime.leader_id == runtime.node_id

    async def barrier(self) -> None:
        await self.runtime.barrier()

    async def compare_clocks(self) -> None:
        """Return at once, because all members of a storm have one wall clock."""

    async def tick(self) -> None:
        await self.runtime.submit(encode_close(0))

    async def ask(self, timer: Timer) -> object:
        run = prepare_query(timer.machine, timer.query, (), {})
        with self._replica.environment.entered():
            return self.machine.read(run, QueryClock(self.machine.time))

    async def submit(self, command: bytes) -> None:
        await self.runtime.submit(self.machine.commands.admit(command, self.machine.version))


class _Supervised:
    """Implements `TimerHost` around another. No client sees the failure of a timer, so it fails the test."""

    def __init__(self, storm: StormTimers, host: TimerHost) -> None:
        self._storm, self._host = storm, host
        self.runtime, self.machine, self.wall_clock = host.runtime, host.machine, host.wall_clock

    def is_in_charge(self) -> bool:
        return self._storm.may_fire and self._host.is_in_charge()

    async def barrier(self) -> None:
        await self._host.barrier()

    async def compare_clocks(self) -> None:
        """Return at once, because all members of a storm have one wall clock."""

    async def tick(self) -> None:
        await self._host.tick()

    async def ask(self, timer: Timer) -> object:
        try:
            result = await self._host.ask(timer)
            deadline = timer.deadline_in(result)
        except Exception as error:
            if not isinstance(error, RequestError):
                self._fail(f"the query of the timer {timer.name} raised {type(error).__name__}: {error}")
            raise
        if deadline is not None and self._storm.skips_left:
            self._skip_to(deadline)
        return result

    def _skip_to(self, deadline: Deadline) -> None:
        now = self.wall_clock() if deadline.is_time_of_day else self.runtime.cluster_time / 1000
        if not 0 < deadline.seconds - now < _SKIP_SECONDS_MAX:
            return
        self._storm.skips_left -= 1
        if deadline.is_time_of_day:
            self._storm.skipped_seconds += deadline.seconds - now
        else:
            self.runtime.raft.clock.adopt(math.ceil(1000 * deadline.seconds), self.runtime.raft.now)

    async def submit(self, command: bytes) -> None:
        await asyncio.sleep(_SUBMIT_SECONDS)
        try:
            await self._host.submit(command)
        except OarlockError as error:
            if isinstance(error, CommandFailed | UsageError):
                self._fail(f"the timer {describe(command)} raised {error}")
            raise

    def _fail(self, headline: str) -> None:
        advice = "A member would log this and try again, while all later deadlines of the timer wait."
        self._storm.report(Finding(headline, [], advice))
