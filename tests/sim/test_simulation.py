"""A simulation enforces its requirements: a cluster that only looks alive does not pass."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.runtime.runtime import Runtime
from oarlock.sim.engine.member import SimMember
from oarlock.sim.plan import Parameters, Plan, draw
from oarlock.sim.simulation import LIVENESS_SECONDS, Simulation
from oarlock.sim.workloads.kv import Get, KvWorkload
from oarlock.sim.workloads.workload import Client, MemberResponse

PLAN = Plan(seed=1, parameters=Parameters(safety_seconds=2.0, request_timeout=0.5))


class Deaf(KvWorkload):
    """After a while, members only answer requests that need no other member."""

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        alone = isinstance(request, Get) and request.how != "get"
        if alone or member.world.now < PLAN.parameters.safety_seconds - 0.5:
            super().serve(member, runtime, request, answer)


class SilentAtTheEnd(KvWorkload):
    """The last reads get no answer."""

    ending = False

    async def final(self, client: Client) -> None:
        self.ending = True
        await super().final(client)

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        if not self.ending:
            super().serve(member, runtime, request, answer)


class SlowDrain(KvWorkload):
    """Before its last reads, a client finishes a job every 15 seconds."""

    async def final(self, client: Client) -> None:
        began = client.now
        client.begin_draining(lambda: int((client.now - began) / 15))
        await asyncio.sleep(31)
        await super().final(client)


class Failing(KvWorkload):
    """A client with a bug."""

    async def client(self, client: Client) -> None:
        await client.think()
        raise KeyError("no such thing")


class Careless(KvWorkload):
    """A member keeps a task, but never retrieves its result."""

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        super().serve(member, runtime, request, answer)
        if not hasattr(self, "kept"):
            self.kept = asyncio.get_running_loop().create_task(self.fail())

    async def fail(self) -> None:
        raise KeyError("no such thing")


@pytest.mark.slow
def test_answers_that_need_no_other_member_do_not_count_as_progress() -> None:
    report = Simulation(PLAN, workload=Deaf()).run()
    assert report.failure is not None
    assert report.failure.startswith("only 0 of 9 requests were answered;")


@pytest.mark.slow
def test_a_run_fails_if_the_last_reads_are_not_answered() -> None:
    report = Simulation(PLAN, workload=SilentAtTheEnd()).run()
    assert report.failure is not None
    assert report.failure.startswith("the last reads were not answered")


@pytest.mark.slow
def test_a_drain_that_makes_progress_may_take_longer() -> None:
    assert Simulation(PLAN, workload=SlowDrain()).run().failure is None


def test_a_bug_in_a_client_ends_the_run() -> None:
    report = Simulation(PLAN, workload=Failing()).run()
    assert report.failure == "a client: it fails: KeyError('no such thing')"
    assert report.phase == "safety"


@pytest.mark.slow
def test_a_failed_task_is_noticed_even_if_its_owner_keeps_it() -> None:
    report = Simulation(PLAN, workload=Careless()).run()
    assert report.phase == "verdict"
    assert report.failure is not None
    assert report.failure.endswith("a task failed, but no code noticed: KeyError: 'no such thing'")


@pytest.mark.lengthy
def test_a_member_that_installs_a_snapshot_just_before_the_deadline_may_catch_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Such seeds are rare, and this one only has its timing if no start waits for slow replies.
    monkeypatch.setattr("oarlock.node.vetting.REPLY_SECONDS", 0.0)
    plan = replace(draw(9872227), accident=None)
    simulation = Simulation(plan)
    assert simulation.run().failure is None
    deadline = plan.parameters.safety_seconds + LIVENESS_SECONDS
    assert 0 < deadline - simulation.checkers.snapshot_installed_at < 0.2, "this test needs another seed"


@pytest.mark.slow
def test_repeated_snapshots_delay_the_failure_of_a_stuck_cluster_only_once() -> None:
    class AlwaysInstalling(Deaf):
        def serve(self, member: SimMember, *arguments: Any) -> None:
            simulation.checkers.snapshot_installed_at = member.world.now
            super().serve(member, *arguments)

    simulation = Simulation(PLAN, workload=AlwaysInstalling())
    report = simulation.run()
    assert report.failure is not None
    assert report.failure.startswith("only 0 of 9 requests were answered;")
    delay = report.seconds - Simulation(PLAN, workload=Deaf()).run().seconds
    assert 0 < delay <= 4 * PLAN.parameters.election_timeout
