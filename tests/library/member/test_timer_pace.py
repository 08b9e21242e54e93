"""When timers fire, and how they slow down, in scripted runs of three members on virtual time."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import pytest

import oarlock
from oarlock.errors import IncompatibleCode
from oarlock.library.member.components import TimerOptions
from oarlock.monitoring.doctor import diagnose
from oarlock.monitoring.metrics import member_metrics
from oarlock.sim.engine.member import SimMember
from oarlock.sim.plan import Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.library_member import running_host
from tests.deployments.test_repairs import Derived, Scene, until

pytestmark = pytest.mark.slow

NOON = 1.9e9
ASKED: list[str] = []
"""The host of each run of `Kitchen.next_egg`."""


class Kitchen(Derived):
    eggs: list[float]
    calls: list[tuple[float, float]]
    """The argument and the time of each call of `ring`."""
    mode: str
    lunch: datetime | None

    def __init__(self) -> None:
        super().__init__()
        self.eggs, self.calls, self.mode, self.lunch = [], [], "", None

    @oarlock.command
    def boil(self, seconds: list[float], mode: str = "") -> None:
        self.eggs, self.mode = sorted(oarlock.now() + each for each in seconds), mode

    @oarlock.query
    def next_egg(self) -> float | None:
        ASKED.append(running_host())
        if self.mode == "bad query":
            raise KeyError("egg")
        return min(self.eggs, default=None)

    @oarlock.command(at=next_egg)
    def ring(self, now: float) -> None:
        self.calls.append((now, oarlock.now()))
        if self.mode == "raises":
            raise ValueError("too\nhot")
        if self.mode != "stuck" and self.eggs[0] < now:
            del self.eggs[0]

    @oarlock.command
    def invite(self, lunch: datetime) -> None:
        self.lunch = lunch

    @oarlock.query
    def next_lunch(self) -> datetime | None:
        return self.lunch

    @oarlock.command(at=next_lunch)
    def serve(self, now: datetime) -> None:
        self.lunch = None


class KitchenScene(Scene):
    wall_offset = 0.0

    def timer_options(self, member: SimMember) -> TimerOptions:
        return TimerOptions(lambda: NOON + member.world.now + self.wall_offset)

    @property
    def leader(self) -> str:
        return self.cluster.leader().name

    @property
    def kitchen(self) -> Kitchen:
        return self.machines[self.leader]

    async def boil(self, seconds: list[float], mode: str = "") -> list[float]:
        await self.submit(Kitchen.boil, seconds, mode)
        return [*self.kitchen.eggs]

    def warnings(self, name: str) -> tuple[str, ...]:
        machine = self.runtime(name).status().machine
        assert machine is not None
        return machine.warnings

    def lateness(self, name: str) -> dict[str, float]:
        metrics = member_metrics(self.runtime(name).status())
        [late] = (each for each in metrics if each.name == "oarlock_timer_late_seconds")
        return {each.labels["timer"]: each.value for each in late.samples}

    def pauses(self) -> list[float]:
        return [later[1] - earlier[1] for earlier, later in itertools.pairwise(self.kitchen.calls)]


@pytest.fixture
def play() -> Callable[[Callable[[KitchenScene], Awaitable[None]]], None]:
    def play(script: Any) -> None:
        scene = KitchenScene(script, Kitchen)
        parameters = Parameters(workload="safeguards", clients=1, safety_seconds=1.0, election_timeout=1.0)
        failure = Simulation(Plan(seed=1, parameters=parameters), workload=scene).run().failure
        if scene._error is not None:
            raise scene._error
        assert failure is None

    return play


def reports(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each for each in caplog.messages if each.startswith("the timer")]


def test_only_the_leader_asks_and_fires_promptly_and_only_after_changes(play: Any, caplog: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        deadlines = await scene.boil([0.3, 1.0, 2.0005])
        await asyncio.sleep(2.5)
        for deadline, (now, applied) in zip(deadlines, scene.kitchen.calls, strict=True):
            assert deadline < now <= applied < deadline + 0.05
        ASKED.clear()
        await scene.boil([1000.0])
        await asyncio.sleep(3.0)
        assert [scene.leader] == ASKED

    play(script)
    assert not reports(caplog)


def test_a_backlog_is_worked_off_without_pauses(play: Any, caplog: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.boil([-number / 1000 for number in range(100)])
        await until(lambda: not scene.kitchen.eggs)
        assert len(scene.pauses()) == 99
        assert sum(scene.pauses()) < 99 * 0.015
        await scene.boil([0.0] * 40)  # These have one deadline.
        await until(lambda: not scene.kitchen.eggs, 2.0)

    play(script)
    assert not reports(caplog)


def test_a_failing_command_slows_down_and_holds_up_no_other_timer(play: Any, caplog: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.boil([0.0], "raises")
        await asyncio.sleep(7.0)
        assert scene.pauses() == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 3.2], abs=0.04)
        await scene.submit(Kitchen.invite, datetime.fromtimestamp(NOON, UTC))
        await until(lambda: scene.kitchen.lunch is None, 0.15)
        await scene.boil([-0.1])  # Another deadline need not wait for the end of the pause.
        await until(lambda: not scene.kitchen.eggs, 0.25)

    play(script)
    [report] = reports(caplog)
    assert report.endswith(r"its command has failed with CommandFailed: ValueError: too\nhot")


def test_a_deadline_that_stays_due_is_repeated_ever_more_slowly(play: Any, caplog: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.boil([0.0], "stuck")
        await asyncio.sleep(5.0)
        assert 50 < len(scene.pauses()) < 100
        assert scene.pauses()[-1] > 0.07

    play(script)
    [report] = reports(caplog)
    assert "ring has run 50 times, and the same deadline is still due" in report


def test_a_failing_query_is_reported_and_recovers_with_the_next_change(play: Any, caplog: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.boil([0.0], "bad query")
        ASKED.clear()
        await asyncio.sleep(4.0)
        assert len(ASKED) <= 6
        await scene.boil([0.0])
        await until(lambda: not scene.kitchen.eggs, 0.15)
        await scene.boil([NOON])
        await asyncio.sleep(0.1)

    play(script)
    failure, warning = reports(caplog)
    assert "its query next_egg has failed with KeyError: 'egg'" in failure
    assert 'raise KeyError("egg")' in caplog.text
    assert "will not fire for decades" in warning


@pytest.mark.parametrize(
    ("seconds", "mode", "text"),
    [
        (0.0, "raises", r"its command has failed with CommandFailed: ValueError: too\nhot"),
        (0.0, "bad query", "its query next_egg has failed with KeyError: 'egg'"),
        (0.0, "stuck", "the same deadline is still due"),
        (NOON, "", "will not fire for decades"),
    ],
)
def test_the_status_has_a_timers_problem_while_it_lasts(
    play: Any, seconds: float, mode: str, text: str
) -> None:
    async def script(scene: KitchenScene) -> None:
        leader = scene.leader
        for cure in ([], [0.0]):  # The second time, the log is quiet.
            await scene.boil([seconds], mode)
            await until(lambda: bool(scene.warnings(leader)), 5.0)
            [warning] = scene.warnings(leader)
            assert warning.startswith("the timer ring ")
            assert text in warning
            assert any(warning in each.text for each in diagnose({leader: scene.runtime(leader).status()}))
            await scene.boil(cure)
            await until(lambda: not scene.warnings(leader), 2.0)

    play(script)


@pytest.mark.parametrize("mode", ["raises", "bad query", "stuck"])
def test_the_member_in_charge_reports_how_late_a_timer_is(play: Any, mode: str) -> None:
    async def script(scene: KitchenScene) -> None:
        punctual = {"ring": 0.0, "serve": 0.0}
        await scene.boil([0.0], mode)
        await asyncio.sleep(3.0)
        for name in scene.machines:
            late = {"ring": pytest.approx(3.0, abs=0.2)} if name == scene.leader else {}
            assert scene.lateness(name) == punctual | late
        await scene.boil([1000.0])
        await until(lambda: scene.lateness(scene.leader) == punctual, 1.0)

    play(script)


def test_a_timers_problem_leaves_the_status_of_a_member_that_is_no_longer_in_charge(play: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        leader, world = scene.leader, scene.cluster.world
        await scene.boil([0.0], "raises")
        await until(lambda: bool(scene.warnings(leader)), 5.0)
        others = [each for each in scene.cluster.members.values() if each.name != leader]
        for each in others:
            world.soon(each.kill)
        await until(lambda: not scene.warnings(leader), 5.0)
        for each in others:
            world.soon(each.start)
        await asyncio.sleep(5.0)
        await scene.boil([])

    play(script)


def test_a_time_of_day_follows_the_jumps_of_the_wall_clock(play: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.submit(Kitchen.invite, datetime.fromtimestamp(NOON + scene.cluster.world.now + 1, UTC))
        scene.wall_offset = -3600.0
        await asyncio.sleep(3.0)
        assert scene.kitchen.lunch is not None
        scene.wall_offset = 0.0
        await until(lambda: scene.kitchen.lunch is None, 1.4)  # It has to hear the other clocks.

    play(script)


def test_a_leader_without_a_majority_does_not_trust_its_own_reading_of_the_clock(play: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.boil([0.5])
        kitchen, world = scene.kitchen, scene.cluster.world
        log = scene.runtime(scene.leader).raft.log
        committed = log.commit_index
        others = [each for each in scene.cluster.members.values() if each.name != scene.leader]
        for each in others:
            world.soon(each.kill)
        await asyncio.sleep(4.0)
        assert not any(b"ring" in log.entry(each).data for each in range(committed, log.last_index + 1))
        for each in others:
            world.soon(each.start)
        await until(lambda: not kitchen.eggs)
        assert all(now <= applied for now, applied in kitchen.calls)

    play(script)


def test_the_timers_move_on_when_the_leader_halts(play: Any) -> None:
    async def script(scene: KitchenScene) -> None:
        await scene.boil([1.0])
        leader = scene.leader

        async def halt(runtime: Any) -> None:
            runtime.halt(IncompatibleCode("it cannot apply an entry"))

        await scene.runtime_call(leader, halt)
        ASKED.clear()
        await until(lambda: sum(not each.eggs for each in scene.machines.values()) >= 2)
        assert ASKED[0] != leader

        async def resume(runtime: Any) -> None:
            runtime.resume()

        await scene.runtime_call(leader, resume)

    play(script)
