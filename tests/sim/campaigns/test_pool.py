import asyncio
import os
import signal
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from itertools import count, islice
from pathlib import Path

import msgspec
import pytest

from oarlock.sim.campaigns.pool import CampaignStats, Pool, fresh_seed, plans_of, run_all
from oarlock.sim.campaigns.worker import Outcome, run_plan
from oarlock.sim.plan import Plan, draw
from tests.polling import eventually
from tests.sim.sample_plans import ENDLESS, HOPELESS, QUIET


@pytest.fixture
async def pool() -> AsyncIterator[Pool]:
    async with Pool(1) as pool:
        yield pool


def started(pool: Pool, number: int) -> Callable[[], Awaitable[bool]]:
    async def ready() -> bool:
        return len(pool.pids) == number

    return ready


@pytest.mark.processes
async def test_a_worker_has_the_same_outcome_as_a_run_in_this_process(pool: Pool) -> None:
    for plan in (QUIET, HOPELESS):
        there, here = await pool.run(plan), run_plan(plan)
        assert there.report is not None
        assert there.report == here.report
        assert there.lines == here.lines
    assert there.failure is not None


@pytest.mark.processes
async def test_a_dead_worker_is_a_failure_of_its_plan_and_is_replaced(pool: Pool) -> None:
    running = asyncio.create_task(pool.run(ENDLESS))
    await eventually(started(pool, 1))
    (pid,) = pool.pids
    os.kill(pid, signal.SIGKILL)
    outcome = await running
    assert outcome.failure == "the process died of SIGKILL"
    assert outcome.report is None
    assert not outcome.passed
    assert not outcome.undecided
    assert (await pool.run(QUIET)).passed
    assert pool.pids != [pid]


@pytest.mark.processes
async def test_a_hanging_run_is_a_failure_with_a_stack_trace() -> None:
    async with Pool(1) as pool:
        assert (await pool.run(QUIET)).passed, "the process has started, however long that took"
        pool._seconds_max = 1.0
        outcome = await pool.run(ENDLESS)
        assert outcome.failure == "the run hangs: still running after 1 s of real time"
        assert any("most recent call first" in line for line in outcome.lines)
        assert any("oarlock/sim/" in line for line in outcome.lines)


@pytest.mark.processes
async def test_an_interrupted_campaign_leaves_nothing_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    async with Pool(2) as pool:
        campaign = asyncio.create_task(run_all([ENDLESS] * 5, pool.run, 2, lambda outcome: True))
        await eventually(started(pool, 2))
        pids = pool.pids
        assert os.listdir(tmp_path)
        campaign.cancel()
        with pytest.raises(asyncio.CancelledError):
            await campaign
    assert os.listdir(tmp_path) == []
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


@pytest.mark.slow
async def test_a_failure_ends_a_campaign_that_does_not_keep_going() -> None:
    """The results of plans in progress are still reported."""
    begun: list[int] = []
    told: list[Outcome] = []

    async def run(plan: Plan) -> Outcome:
        begun.append(plan.seed)
        await asyncio.sleep(0)
        return Outcome(plan=plan, failure="bad" if plan.seed == 5 else None)

    def note(outcome: Outcome) -> bool:
        told.append(outcome)
        return outcome.failure is None

    await run_all(map(draw, count()), run, 3, note)
    assert sorted(outcome.plan.seed for outcome in told) == begun
    assert len(begun) <= 5 + 3


@pytest.mark.slow
async def test_the_tally_counts_each_outcome_once() -> None:
    good, bad = run_plan(QUIET), run_plan(HOPELESS)
    assert good.report is not None
    open_ = Outcome(plan=QUIET, report=msgspec.structs.replace(good.report, undecided=True))
    tally = CampaignStats()
    for outcome in (good, bad, open_, Outcome(plan=QUIET, failure="the process died of SIGKILL")):
        tally.add(outcome)
    assert (tally.passed, tally.failed, tally.undecided, tally.done) == (1, 2, 1, 4)
    assert tally.faults == len(HOPELESS.faults)


@pytest.mark.slow
def test_seeds_are_skipped_and_their_plans_never_changed() -> None:
    """So a seed's number alone is enough to replay it."""
    plans = list(islice(plans_of(count(), workload="kv", members=(5, 7)), 20))
    assert {plan.parameters.workload for plan in plans} == {"kv"}
    assert {plan.parameters.members for plan in plans} == {5, 7}
    assert plans == [draw(plan.seed) for plan in plans]


@pytest.mark.slow
def test_a_new_campaign_begins_at_a_random_seed() -> None:
    assert len({fresh_seed() for _ in range(10)}) == 10
