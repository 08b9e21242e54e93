"""The `timers` workload: alarms on both clocks, while the members are deployed with other builds.

No alarm may ring early, and each has to ring in the end. The hosts' wall clocks differ, so an alarm at a time
of day is early if it rings before the fastest of them has reached it. In most runs, the clock of the first
leader is wrong by a year whenever that member knows enough other clocks to tell.
"""

import asyncio
from datetime import UTC, datetime
from functools import partial
from typing import Any, cast

from oarlock.library.member.components import TimerOptions
from oarlock.library.member.time_of_day import CLOCKS_MIN, TOLERANCE_SECONDS
from oarlock.machine import Command, StateMachine, command, now, query
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.builds.members import BuildMember, BuildMembers
from oarlock.sim.workloads.workload import Client

YEAR = 365 * 24 * 3600.0
_FIRST_DAY = 1.8e9
_SKEW_SECONDS = 0.5
"""By how much a host's wall clock may be behind. Each process gets another offset."""
_DELAY_SECONDS_MAX = 2.0
_BATCH = 3
"""How many alarms one command rings, so that an outage leaves a backlog."""
_POLL_SECONDS = 0.2


class Alarms(StateMachine):
    """It trusts the time that its timers get, and records what would prove that time wrong."""

    delays: dict[int, float]
    dates: dict[int, datetime]
    rung: set[int]
    latest_date: datetime
    is_ahead: bool

    def __init__(self) -> None:
        self.delays, self.dates, self.rung = {}, {}, set()
        self.latest_date, self.is_ahead = datetime.fromtimestamp(0, UTC), False

    @command
    def ring_after(self, alarm: int, seconds: float) -> None:
        self.delays[alarm] = now() + seconds

    @command
    def ring_on(self, alarm: int, date: datetime) -> None:
        self.dates[alarm] = date

    @query
    def next_delay(self) -> float | None:
        return min(self.delays.values(), default=None)

    @query
    def next_date(self) -> datetime | None:
        return min(self.dates.values(), default=None)

    @query
    def count_pending(self) -> int:
        return len(self.delays) + len(self.dates)

    @command(at=next_delay)
    def ring_delays(self, time: float) -> None:
        self.is_ahead |= time > now()
        self._ring(self.delays, time)

    @command(at=next_date)
    def ring_dates(self, time: datetime) -> None:
        self.latest_date = max(self.latest_date, time)
        self._ring(self.dates, time)

    def _ring(self, alarms: dict[int, Any], time: Any) -> None:
        for _, alarm in sorted((due, alarm) for alarm, due in alarms.items() if due < time)[:_BATCH]:
            del alarms[alarm]
            self.rung.add(alarm)


class TimersWorkload(BuildMembers):
    """Implements `oarlock.sim.workloads.workload.Workload`.

    Args:
        clock_error: By how many seconds one member's clock is ahead. By default, the seed decides.

    Attributes:
        acknowledged: The alarms that have to ring.
    """

    def __init__(self, clock_error: float | None = None) -> None:
        super().__init__({"first": Alarms, "second": Alarms})
        self.acknowledged: set[int] = set()
        self._alarms = 0
        self._clock_error, self._wrong_member = clock_error, 0

    def timer_options(self, member: SimMember) -> TimerOptions:
        world = member.world
        skew = world.stream(f"wall clock/{member.name}/{member.starts}").uniform(0.0, _SKEW_SECONDS)
        if self._clock_error is None:
            self._clock_error = world.stream("wrong clock").choice((0.0, YEAR, -YEAR))
        process = self.processes[member.name]
        return TimerOptions(lambda: _FIRST_DAY + world.now - skew + self._error_of(process))

    def _error_of(self, process: BuildMember) -> float:
        if (runtime := process.runtime) is None or process.components.time_of_day.clock_count < CLOCKS_MIN:
            return 0.0
        self._wrong_member = self._wrong_member or runtime.leader_id
        return (self._clock_error or 0.0) if runtime.node_id == self._wrong_member else 0.0

    def refused(self, process: BuildMember, why: str) -> None:
        raise AssertionError(f"the build {process.build} cannot load the state: {why}")

    def check(self, process: BuildMember, command: Command) -> None:
        alarms, member = cast(Alarms, process.machine), getattr(process, "member", None)
        if alarms.is_ahead:
            raise AssertionError(f"a timer was early: index {command.index} got a time after its own")
        # The median is carried forward on a monotonic clock, which the faults let drift and jump.
        margin = TOLERANCE_SECONDS if self._clock_error else 0.0
        if member is not None and alarms.latest_date.timestamp() > _FIRST_DAY + member.world.now + margin:
            raise AssertionError(f"a timer was early: no right clock has reached {alarms.latest_date}")

    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        method, *arguments = request
        return await process.call(method, tuple(arguments), timeout)

    async def client(self, client: Client) -> None:
        self.deployer.begin(client.cluster)
        while not client.stopping:
            await client.think()
            self._alarms = alarm = self._alarms + 1
            seconds = client.random.uniform(0.0, _DELAY_SECONDS_MAX)
            date = datetime.fromtimestamp(_FIRST_DAY + client.now + seconds, UTC)
            method, due = client.random.choice([(Alarms.ring_after, seconds), (Alarms.ring_on, date)])
            with client.calling(text := f"{method.__name__}({alarm})", text, (alarm,)) as call:
                await client.ask((method, alarm, due))
                self.acknowledged.add(alarm)
                client.returned(call, None, text)

    async def final(self, client: Client) -> None:
        """Wait until all alarms have rung. The simulation fails if that takes too long."""
        while not self.deployer.is_done:
            await client.think()
        for member in client.cluster.participants():
            await client.insist(member, partial(self._has_rung_all, client, member.name))

    async def _has_rung_all(self, client: Client, target: str) -> bool:
        await asyncio.sleep(_POLL_SECONDS)
        with client.calling("count_pending()", "count_pending", (), reads=True) as call:
            count = await client.ask((Alarms.count_pending,), target=target)
            client.returned(call, count, f"count_pending(): {count}")
        return call.returned is not None and call.result == 0

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        for member in cluster.participants():
            if silent := self.acknowledged - cast(Alarms, self.processes[member.name].machine).rung:
                return HistoryVerdict(f"the alarm {min(silent)} has not rung on {member.name}")
        return HistoryVerdict(self.reported_difference(cluster))
