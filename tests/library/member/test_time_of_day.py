"""One wrong wall clock does not reach the timers, in scripted runs of three members on virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import oarlock
from oarlock.library.member.components import TimerOptions
from oarlock.library.member.time_of_day import TimeAnswer, TimeOfDay
from oarlock.raft.types import Change
from oarlock.runtime.peer_messages import send
from oarlock.sim.engine.member import SimMember
from oarlock.sim.plan import Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.library_member import running_host
from tests.deployments.test_repairs import HOSTS, Derived, Scene, until

pytestmark = pytest.mark.slow

DAY = 24 * 3600.0
YEAR = 365 * DAY
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Reports(Derived):
    """The nightly job of the guide, which goes on from the time that it gets."""

    due: datetime
    days: list[int]

    def __init__(self) -> None:
        super().__init__()
        self.due, self.days = NOON + timedelta(hours=15), []

    @oarlock.query
    def next_run(self) -> datetime:
        return self.due

    @oarlock.command(at=next_run)
    def order_report(self, now: datetime) -> None:
        if now >= self.due:
            self.days.append((now - NOON).days)
            self.due = now.replace(hour=3, minute=0, second=0) + timedelta(days=1)


class Clocks(Scene):
    def __init__(self, script: Any, errors: dict[str, float]) -> None:
        super().__init__(script, Reports)
        self.errors, self.skipped = errors, 0.0

    def timer_options(self, member: SimMember) -> TimerOptions:
        return TimerOptions(
            lambda: NOON.timestamp() + member.world.now + self.skipped + self.errors.get(member.name, 0.0)
        )

    @property
    def leader(self) -> str:
        return self.cluster.leader().name

    @property
    def followers(self) -> list[str]:
        return [each for each in HOSTS if each != self.leader]

    @property
    def days(self) -> list[int]:
        return self.machines[self.leader].days

    def warnings(self, host: str) -> tuple[str, ...]:
        return self.runtime(host).status().machine.warnings

    async def let_lead(self, host: str) -> None:
        if self.leader != host:
            target = self.runtime(host).node_id
            await self.runtime_call(self.leader, lambda runtime: runtime.transfer_leadership(target))

    async def stop(self, host: str) -> None:
        self.cluster.world.soon(self.cluster.members[host].kill)
        await asyncio.sleep(0.01)
        await until(self.cluster.leader)

    async def pass_nights(self, count: int) -> None:
        for _ in range(count):
            self.skipped += DAY
            await asyncio.sleep(5.0)


def play(script: Callable[[Clocks], Awaitable[None]], **errors: float) -> None:
    scene = Clocks(script, errors)
    parameters = Parameters(workload="safeguards", clients=1, safety_seconds=1.0, election_timeout=1.0)
    failure = Simulation(Plan(seed=1, parameters=parameters), workload=scene).run().failure
    if scene._error is not None:
        raise scene._error
    assert failure is None


@pytest.mark.parametrize(("error", "word"), [(YEAR, "ahead of"), (-YEAR, "behind")])
def test_three_nights_give_three_reports_under_a_leader_with_a_wrong_clock(
    error: float, word: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def script(scene: Clocks) -> None:
        await scene.let_lead("n2")
        await scene.pass_nights(3)
        assert (scene.leader, scene.days) == ("n2", [1, 2, 3])
        assert scene.runtime("n2").cluster_time / 1000 <= scene.cluster.world.now
        [warning] = scene.warnings("n2")
        assert f"clock is {word} the median of the voters' clocks by 365 days" in warning
        assert not scene.warnings("n1") + scene.warnings("n3")
        scene.errors.clear()
        await until(lambda: not scene.warnings("n2"), 2.0)

    play(script, n2=error)
    assert sum("the median" in each for each in caplog.messages) == 1


def test_a_jump_of_the_leaders_clock_is_outvoted_at_once() -> None:
    async def script(scene: Clocks) -> None:
        scene.errors[scene.leader] = YEAR
        await scene.pass_nights(1)
        assert scene.days == [1]

    play(script)


def test_the_time_of_a_failed_leader_still_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(scene: Clocks) -> None:
        await asyncio.sleep(1.0)
        await scene.stop(failed := scene.leader)
        await asyncio.sleep(6.0)
        scene.errors[scene.leader] = YEAR
        await asyncio.sleep(5.0)
        assert scene.days == []
        await scene.pass_nights(1)  # The stale time is now the earliest of three, and the median is right.
        assert scene.days == [1]
        scene.cluster.world.soon(scene.cluster.members[failed].start)

    monkeypatch.setattr("oarlock.library.member.time_of_day._SILENT_ROUNDS_MAX", 3)
    play(script)


def test_a_new_leader_waits_for_the_clocks_that_it_has_not_heard(monkeypatch: pytest.MonkeyPatch) -> None:
    receive, deaf = TimeOfDay._receive, {"n2"}

    def receive_unless_deaf(self: TimeOfDay, sender: int, message: Any) -> None:
        if not (isinstance(message, TimeAnswer) and running_host() in deaf):
            receive(self, sender, message)

    async def script(scene: Clocks) -> None:
        await scene.let_lead("n1")
        scene.errors["n2"] = YEAR
        await scene.let_lead("n2")
        await asyncio.sleep(2.0)
        deaf.clear()
        await asyncio.sleep(3.0)
        assert (scene.leader, scene.days) == ("n2", [])

    monkeypatch.setattr(TimeOfDay, "_receive", receive_unless_deaf)
    play(script)


def test_old_answers_fire_nothing_after_all_clocks_were_set_back() -> None:
    async def script(scene: Clocks) -> None:
        scene.skipped = 15 * 3600 - scene.cluster.world.now - 5.0
        await asyncio.sleep(4.9)
        for _ in range(10):  # This goes through all phases of the members' rounds.
            scene.skipped -= DAY
            await asyncio.sleep(0.1)
        await asyncio.sleep(4.0)
        assert scene.days == []
        assert not any(map(scene.warnings, HOSTS))

    play(script)


def test_an_answer_that_was_long_on_its_way_is_ignored() -> None:
    async def script(scene: Clocks) -> None:
        await scene.stop(silent := scene.followers[0])
        leader, [other] = scene.runtime(scene.leader), set(scene.followers) - {silent}
        time_of_day = scene.members[scene.leader].components.time_of_day

        async def answer_late(runtime: Any) -> None:
            send(runtime, TimeAnswer(leader.pace.clock() - 100.0, 1.0), [leader.node_id])

        await scene.runtime_call(other, answer_late)
        assert min(time_of_day._times(NOON.timestamp())) >= NOON.timestamp()
        scene.cluster.world.soon(scene.cluster.members[silent].start)

    play(script)


def test_a_learners_clock_does_not_count_and_two_clocks_outvote_nobody() -> None:
    async def script(scene: Clocks) -> None:
        learner = scene.runtime(scene.followers[0]).node_id
        await scene.runtime_call(scene.leader, lambda each: each.change_membership(Change(demote=(learner,))))
        scene.errors |= dict.fromkeys(scene.followers, -YEAR)
        await asyncio.sleep(2.0)
        await scene.pass_nights(1)
        assert scene.days == [1]

    play(script)


def test_a_timer_fires_if_the_other_members_do_not_tell_their_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(scene: Clocks) -> None:
        await scene.pass_nights(1)
        assert scene.days == [1]

    monkeypatch.setattr(TimeOfDay, "_receive", lambda *_: None)
    play(script)
