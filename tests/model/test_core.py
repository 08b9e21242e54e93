"""Three real cores are safe in every order of steps, and are not without one of the rules of Raft."""

import pytest

from tests.model.core import SCENARIOS, Core
from tests.model.explorer import explore
from tests.raft.mutation import broken, shared


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_no_order_of_steps_violates_a_property(name: str) -> None:
    model = Core(SCENARIOS[name])
    result = explore(model)
    print(f"{name}: {result}, {model.core_steps:,} steps of a core")
    assert result.complete, str(result)
    assert any("commit_index=2" in step for step in result.taken), "no leader has committed anything"
    assert model.core_steps < result.states


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "name"),
    [
        ("vote_granted_twice", "two elections"),
        ("vote_told_before_durable", "crash of a voter"),
        ("no_log_check_in_votes", "two elections"),
        ("minority_commits", "two elections"),
        ("acknowledged_before_durable", "slow disks"),
        ("uncommitted_entries_applied", "two elections"),
        ("previous_term_not_checked", "three elections"),
    ],
)
def test_there_is_a_counterexample_without_the_rule(rule: str, name: str) -> None:
    with broken(shared(rule)):
        result = explore(Core(SCENARIOS[name]))
    print(result)
    assert result.violation
