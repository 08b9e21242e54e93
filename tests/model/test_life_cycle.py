"""The life cycle has its properties in each scenario, and the rules of earlier releases do not."""

from __future__ import annotations

import pytest

from tests.model.explorer import explore
from tests.model.life_cycle import SETTLE, LifeCycle, Scenario
from tests.model.properties import (
    CONFINED,
    CONNECTED,
    HEALS,
    KEEPS_ID,
    KEEPS_SERVING,
    KEPT,
    ONE_CLUSTER,
    ONE_LOG,
    PASSES,
    SEPARATE,
    SERVES,
    YIELDS,
)
from tests.model.release_0_1 import OldMembers
from tests.model.release_0_2 import PreviousMembers
from tests.model.scenarios import SCENARIOS


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_no_order_of_steps_violates_a_property(name: str) -> None:
    result = explore(LifeCycle(SCENARIOS[name]))
    print(f"{name}: {result}")
    assert result.complete, str(result)
    for expected in SCENARIOS[name].reaches:
        assert any(expected in step for step in result.taken), f"the bounds do not allow {expected!r}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "waived"), [(name, each) for name, scenario in SCENARIOS.items() for each in scenario.waived]
)
def test_a_scenario_only_waives_what_does_not_hold(name: str, waived: str) -> None:
    assert explore(LifeCycle(SCENARIOS[name], checks=[waived])).violation == waived


_FAULTS = {
    "late volumes erase the real data": (
        SCENARIOS["late volumes, second cluster"],
        KEPT,
        ("mount: ", "is suspect (stale)", "replaces", "replaces", "replaces"),
    ),
    "late volumes splice two logs": (SCENARIOS["late volumes"], SEPARATE, ("unmount: abc", "mount: ")),
    "a sole founder stays apart after its second loss": (
        SCENARIOS["sole founder"],
        ONE_CLUSTER,
        ("wipe: a", "replaces a", "wipe: a"),
    ),
    "an old member disables a restored cluster": (
        SCENARIOS["restore beside an old member"],
        SERVES,
        ("crash: bc",),
    ),
    "late logs keep the cluster down": (
        SCENARIOS["late logs"],
        SERVES,
        ("is suspect (unreadable)", "mount log"),
    ),
    "a bug counts as damage": (
        Scenario({"install bug": 1}, {"install bug": "abc"}),
        SERVES,
        ("install bug", "is suspect (diverged)", "fix bug"),
    ),
    "a copy with a longer tail passes": (
        SCENARIOS["stale tail"],
        ONE_LOG,
        ("copy: a", "b replicates to a", "roll back: a", "elects a in term 4"),
    ),
    "a copy without the vote passes": (
        SCENARIOS["stale vote"],
        ONE_LOG,
        ("a elects b in term 3", "roll back: a", "a elects c in term 3"),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", _FAULTS)
def test_the_faults_of_release_0_1_are_found(fault: str) -> None:
    scenario, violated, story = _FAULTS[fault]
    result = explore(LifeCycle(scenario, OldMembers, checks=[violated]))
    print(result)
    assert result.violation == violated
    steps = iter(result.trace)
    assert all(any(part in step for step in steps) for part in story)


@pytest.mark.parametrize(
    ("name", "violated"),
    [
        ("founder at a new address", YIELDS),
        ("restore with a new token", YIELDS),
        ("restore by 0.1", YIELDS),
        ("recover beside a majority", KEEPS_SERVING),
        ("recover beside a majority", PASSES),
        ("rehearsal", KEEPS_SERVING),
        ("rehearsal beside a sole member", KEEPS_SERVING),
        ("moved cluster", HEALS),
        ("flags list the grown cluster", HEALS),
        ("restore by 0.1", HEALS),
        ("new member without existing", HEALS),
        ("running copy", CONNECTED),
        ("clone", CONFINED),
        ("new member beside a recovery", KEEPS_ID),
        ("forgotten removal", HEALS),
    ],
)
def test_the_faults_of_release_0_2_are_found(name: str, violated: str) -> None:
    result = explore(LifeCycle(SCENARIOS[name], PreviousMembers, checks=[violated]))
    print(result)
    assert result.violation == violated


@pytest.mark.slow
@pytest.mark.parametrize(("terms", "violation"), [(2, ""), (3, ONE_LOG)])
def test_bounds_below_three_terms_miss_the_copy_with_a_longer_tail(terms: int, violation: str) -> None:
    scenario = Scenario(
        {"election": terms - 1, "copy": 1, "roll back": 1},
        {"copy": "a", "roll back": "a", "election": "a b"},
        prelude=(SETTLE, "a appends a write"),  # a leads the first of the terms
        lagging=True,
        lone_terms=True,
    )
    result = explore(LifeCycle(scenario, OldMembers, checks=[ONE_LOG]))
    print(result)
    assert (result.violation, result.complete) == (violation, not violation)
