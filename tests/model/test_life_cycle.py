"""The life cycle has its properties in each scenario."""

import pytest

from tests.model.clauses import COMPARES_ENTRIES
from tests.model.explorer import explore
from tests.model.life_cycle import SETTLE, LifeCycle, Scenario
from tests.model.properties import (
    ONE_LOG,
)
from tests.model.scenarios import SCENARIOS
from tests.raft.mutation import broken


@pytest.mark.sampled(20)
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
    with broken(COMPARES_ENTRIES.removal):
        result = explore(LifeCycle(scenario, checks=[ONE_LOG]))
    print(result)
    assert (result.violation, result.complete) == (violation, not violation)
