"""Each rule upholds a property, which is violated if and only if the rule is disabled."""

import subprocess
import sys

import pytest

import oarlock.lab.advance as advance_module
from oarlock.errors import UsageError
from oarlock.lab.advance import advance
from oarlock.lab.examples import EXAMPLES
from oarlock.lab.rules import RULES
from oarlock.lab.run import Run
from oarlock.lab.safety import PROPERTIES


def broken(run: Run) -> set[str]:
    return {event[2] for event in run["events"] if event[1] == "broken"}


@pytest.mark.processes
@pytest.mark.parametrize("name", RULES)
def test_without_the_rule_its_property_is_violated(name: str) -> None:
    example = EXAMPLES[name]
    assert broken(advance(example.commands, example.until)) == set()
    run = advance([*example.commands, (0, f"without {name}")], example.until)
    assert RULES[name].promise in broken(run)
    assert broken(run) <= {*PROPERTIES}
    assert run["settings"]["without"] == [name]


@pytest.mark.processes
def test_a_rule_that_is_disabled_is_still_in_force_here() -> None:
    example = EXAMPLES["no_pre_vote"]
    before = advance(example.commands, example.until)
    advance([*example.commands, (0, "without no_pre_vote")], example.until)
    assert advance(example.commands, example.until)["digest"] == before["digest"]


@pytest.mark.processes
def test_all_rules_can_be_disabled_at_once() -> None:
    """Some are in the same function. To name a rule twice changes nothing."""
    commands = [(0, "cluster 3"), *((0, f"without {name}") for name in [*RULES, *RULES])]
    assert advance(commands, 1)["settings"]["without"] == [*RULES]


def test_an_unknown_rule_is_refused_with_the_names_of_all() -> None:
    with pytest.raises(UsageError, match="there is no rule 'gravity'; there are: vote_granted_twice, "):
        advance([(0, "cluster 3"), (0, "without gravity")], 1)


@pytest.mark.slow
def test_nothing_but_the_worker_process_can_change_the_core() -> None:
    """What the lab's page asks for imports the data about rules, and not what takes them away."""
    program = (
        "import sys, oarlock.lab.advance, oarlock.lab.examples; "
        "sys.exit('oarlock.lab.without' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


@pytest.mark.slow
def test_a_run_without_a_rule_has_a_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(advance_module, "SECONDS_MAX", 0.001)
    with pytest.raises(UsageError, match="play a shorter one"):
        advance([(0, "cluster 3"), (0, "without no_pre_vote")], 1)
