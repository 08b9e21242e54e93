"""The model check notices when a rule or clause is removed from the product's decision functions."""

import pytest

from tests.model.clauses import NEEDED, REACHING, Clause
from tests.model.explorer import explore
from tests.model.life_cycle import LifeCycle
from tests.model.scenarios import SCENARIOS
from tests.raft.mutation import broken


@pytest.mark.slow
@pytest.mark.parametrize("clause", NEEDED, ids=lambda clause: clause.name)
def test_there_is_a_counterexample_without_the_clause(clause: Clause) -> None:
    scenario, violated = NEEDED[clause]
    with broken(clause.removal):
        result = explore(LifeCycle(SCENARIOS[scenario], checks=[violated]))
    print(result)
    assert result.violation == violated


@pytest.mark.slow
@pytest.mark.parametrize("clause", REACHING, ids=lambda clause: clause.name)
def test_a_scenario_misses_a_step_without_the_clause(clause: Clause) -> None:
    scenario, step = REACHING[clause]
    assert step in SCENARIOS[scenario].reaches
    with broken(clause.removal):
        result = explore(LifeCycle(SCENARIOS[scenario], checks=[]))
    assert result.complete
    assert not any(step in each for each in result.taken)
