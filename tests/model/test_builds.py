"""No order of restarts, crashes and partitions lets two builds execute an entry, unless a rule is deleted."""

import pytest

from oarlock.library.builds import rules
from oarlock.machine.built_in.tenure import Build, Tenure
from tests.model.builds import (
    FITS,
    GOES_ON,
    MIGRATED,
    NO_CANARY,
    ONE_BUILD,
    ONE_STATE,
    RECOVERS,
    Budget,
    Deployments,
)
from tests.model.explorer import explore
from tests.raft.mutation import Mutation, broken
from tests.settings import scaled

pytestmark = pytest.mark.slow

SCENARIOS = {
    "faults": ("AABBC", Budget(commands=2, crashes=scaled(1, nightly=2), partitions=1), "returns"),
    "snapshots": ("AABBC", Budget(commands=1, crashes=2, snapshots=1), "compacts"),
    "clean stops": ("AABBC", Budget(commands=1, stops=scaled(2, nightly=3)), "pauses"),
    "operator": ("ABBBC", Budget(commands=1, crashes=1, partitions=1, acceptances=1), "repeats"),
    "new": ("AABBC", Budget(commands=1, crashes=scaled(1, nightly=2), partitions=1), "loads"),
}
MIGRATIONS = {
    "upgrade": ("AUU", "AU", Budget(commands=1, crashes=scaled(1, nightly=2), partitions=1), {"upgrades"}),
    "late duplicate": ("AFF", "AF", Budget(commands=1, crashes=2), {"upgrades", "fails"}),
    "full stop": ("AFF", "AU", Budget(commands=1, stops=scaled(2, nightly=3)), {"upgrades", "fails"}),
    "sole member": ("A", "AUFX", Budget(commands=1, crashes=1, stops=2), {"upgrades", "fails"}),
    "unreadable": ("AXX", "AX", Budget(commands=1, crashes=2), {"loads"}),
    "one name": ("Aaa", "Aa", Budget(commands=2, crashes=scaled(1, nightly=2)), {"loads"}),
}


def model_of(scenario: str) -> Deployments:
    if scenario in MIGRATIONS:
        builds, releases, budget, _ = MIGRATIONS[scenario]
        return Deployments(builds, budget, releases=releases)
    builds, budget, _ = SCENARIOS[scenario]
    return Deployments(builds, budget, is_new=scenario == "new")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_five_members_with_three_builds_keep_one_state_and_go_on(scenario):
    result = explore(model_of(scenario))
    print(scenario, result)
    assert result.complete, str(result)
    assert {"begins", SCENARIOS[scenario][2]} <= {step.split()[1] for step in result.taken}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("scenario", MIGRATIONS)
def test_a_build_only_comes_into_force_with_a_state_that_it_can_use(scenario):
    result = explore(model_of(scenario))
    print(scenario, result)
    assert result.complete, str(result)
    assert {"begins", *MIGRATIONS[scenario][3]} <= {step.split()[1] for step in result.taken}


@pytest.mark.parametrize(
    ("function", "clause", "instead", "scenario", "violation"),
    [
        (rules.may_apply, "tenure.allows(build)", "True", "faults", ONE_BUILD),
        (Tenure.voids, "stamp != self.stamp", "False", "faults", ONE_BUILD),
        (rules.may_enter, "following.accepted_by", "False", "operator", ONE_STATE),
        (rules.may_enter, "following.allows(build)", "True", "new", ONE_STATE),
        (rules.custody_of_snapshot, "tenure.allows(build)", "True", "snapshots", NO_CANARY),
        (rules.custody_in, "following.is_paused", "False", "clean stops", GOES_ON),
        (rules.custody_in, "following.accepted_by", "False", "operator", GOES_ON),
        (rules.next_tenure, "tenure.is_paused and can_go_on", "False", "clean stops", GOES_ON),
        (rules.state_source, "each.tenure.allows(own.identity)", "False", "faults", GOES_ON),
        (rules.state_source, "is_wanted or", "", "upgrade", GOES_ON),
        (rules.may_propose, "not tenure.is_paused", "True", "full stop", GOES_ON),
        (rules.may_serve, "not is_unmigrated", "True", "upgrade", MIGRATED),
        (rules.proposal, "is_rehearsed(tenure, rehearsed_in)", "True", "late duplicate", FITS),
        (rules.is_rehearsed, "rehearsed_in.is_followed_by(tenure)", "True", "late duplicate", FITS),
        (rules.unfit, "each.failure or", "", "late duplicate", RECOVERS),
        (Build.matches, "self.sources == sources", "True", "one name", ONE_BUILD),
    ],
)
def test_a_deleted_rule_is_noticed(function, clause, instead, scenario, violation):
    with broken(Mutation(clause, clause, function, clause, instead)):
        assert explore(model_of(scenario)).violation == violation
