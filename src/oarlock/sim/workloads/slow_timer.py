"""`SlowTimerWorkload`: a timer on SQLite whose command outlasts the request timeout.

No call of the timer may be submitted while another is running or waiting, and none may be waited for in vain.
"""

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, cast
from unittest.mock import patch

from oarlock.library.member.components import TimerOptions
from oarlock.library.sequencing import database
from oarlock.machine import StateMachine, command, query
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.world import World
from oarlock.sim.workloads.builds.members import BuildMember, BuildMembers
from oarlock.sim.workloads.library_member import running_host
from oarlock.sim.workloads.statements.turns import VirtualSequencer, VirtualThread, take_time
from oarlock.sim.workloads.workload import Client
from oarlock.sqlite.machine import SqliteMachine

REQUEST_TIMEOUT = 1.0
"""What the plan of a run should have, so that the command takes longer."""
_RUN_SECONDS = 2.5 * REQUEST_TIMEOUT
_RUNS = 4
_FIRST_DAY = 1.8e9
_POLL_SECONDS = 0.2


class Books(SqliteMachine):
    """Its timer is due until it has run a few times, and records the time that each run has got."""

    schema = "create table runs (submitted real)"

    @query
    def runs(self) -> list[float]:
        return [each for (each,) in self.db.execute("select submitted from runs order by rowid")]

    @query
    def next_run(self) -> datetime | None:
        count = len(self.runs())
        return datetime.fromtimestamp(_FIRST_DAY + count, UTC) if count < _RUNS else None

    @command(at=next_run)
    def close_the_day(self, now: datetime) -> None:
        take_time(_RUN_SECONDS)
        self.db.execute("insert into runs values (?)", (now.timestamp(),))


class _SlowMember(BuildMember):
    def __init__(self, machine: StateMachine, build: str, workload: SlowTimerWorkload) -> None:
        super().__init__(machine, build, workload)
        self.thread = VirtualThread(lambda: workload.world.now, lambda batch, is_slow: None)

    def close(self) -> None:
        self.thread.close()
        super().close()


class SlowTimerWorkload(BuildMembers):
    """Implements `oarlock.sim.workloads.workload.Workload`. Without builds, only a leader fires the timer."""

    world: World

    def __init__(self) -> None:
        super().__init__({"only": Books})
        self.has_builds = False
        self._longest: list[float] = []

    @contextmanager
    def environment(self, world: World, directory: Path) -> Iterator[None]:
        """Let the leader's commands take virtual time."""
        self.world = world
        with (
            patch.object(database, "Sequencer", self._make_sequencer),
            patch.object(tempfile, "tempdir", str(directory)),
        ):
            yield

    def _make_sequencer(self, *arguments: Any) -> VirtualSequencer:
        return VirtualSequencer(*arguments, thread=cast(_SlowMember, self.processes[running_host()]).thread)

    def timer_options(self, member: SimMember) -> TimerOptions:
        return TimerOptions(lambda: _FIRST_DAY + self.world.now)

    def make_process(self, machine: StateMachine, build: str) -> BuildMember:
        return _SlowMember(machine, build, self)

    def refused(self, process: BuildMember, why: str) -> None:
        raise AssertionError(f"a member cannot load the state: {why}")

    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        return await process.call(Books.runs, (), timeout)

    async def client(self, client: Client) -> None:
        while not client.stopping:
            await self._has_finished(client, None)

    async def final(self, client: Client) -> None:
        """Wait for the last run. The simulation fails if that takes too long."""
        for member in client.cluster.participants():
            await client.insist(member, partial(self._has_finished, client, member.name))

    async def _has_finished(self, client: Client, target: str | None) -> bool:
        await asyncio.sleep(_POLL_SECONDS)
        runs: list[float] = []
        with client.calling("runs()", "runs", (), reads=True) as call:
            runs = await client.ask("runs", target=target)
            client.returned(call, len(runs), f"runs(): {len(runs)}")
        self._longest = max(self._longest, runs, key=len)
        return len(runs) >= _RUNS

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        for number, (before, submitted) in enumerate(pairwise(self._longest), 2):
            if submitted < before + _RUN_SECONDS:
                return HistoryVerdict(f"run {number} of the timer was submitted before the last had ended")
        return HistoryVerdict(self.reported_difference(cluster))
