"""Members are safe and make progress with a clock that advances in steps, as on Windows."""

import asyncio
import math
from itertools import count, islice
from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.host import clock
from oarlock.library.recipes.lease import trusted_seconds
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.engine.context import SimContext
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.plan import DRAWN_WORKLOADS, draw
from tests.settings import NIGHTLY, scaled, seed_or
from tests.sim.planting import quiet

STEP = 1 / 64


def stepped(time: float) -> float:
    return math.floor(time / STEP) * STEP


@pytest.fixture
def coarse_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Round each simulated process's time down, and let its timers wait for the next step."""
    time, call_at, core_config = ProcessLoop.time, ProcessLoop.call_at, SimContext.core_config

    def at_next_step(loop: ProcessLoop, when: float, *args: Any, **options: Any) -> asyncio.TimerHandle:
        return call_at(loop, -stepped(-when) if math.isfinite(when) else when, *args, **options)

    monkeypatch.setattr(ProcessLoop, "time", lambda loop: stepped(time(loop)))
    monkeypatch.setattr(ProcessLoop, "call_at", at_next_step)
    monkeypatch.setattr(SimContext, "core_config", lambda *args: replace(core_config(*args), clock_step=STEP))


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.usefixtures("coarse_clocks")
@pytest.mark.parametrize("workload", DRAWN_WORKLOADS if NIGHTLY else ("kv", "recipes", "statements"))
def test_the_seeds_pass(workload: str) -> None:
    plans = (draw(seed, workload=workload) for seed in count(seed_or(1)))
    short = (each for each in plans if each.faults and each.parameters.safety_seconds <= 4)
    for plan in islice(short, scaled(1, nightly=10)):
        with quiet():
            outcome = run_plan(plan)
        assert outcome.passed, f"seed {plan.seed}: {outcome.failure}"


@pytest.mark.parametrize("ttl", [0.05, 0.1, 0.2, 1.0])
def test_a_holder_gives_up_its_lock_before_the_leader_lets_it_expire(
    ttl: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock, "_STEP", STEP)
    moments = [STEP * sixteenth / 16 for sixteenth in range(16)]
    for renewed in moments:
        for lead in moments:  # The two clocks do not step at the same moments.
            gives_up = -stepped(-(stepped(renewed) + trusted_seconds(ttl)))
            expires = stepped(renewed + lead) - lead + ttl  # on the precise clock of the next leader
            assert gives_up < expires
