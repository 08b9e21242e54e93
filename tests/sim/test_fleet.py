"""Equal containers under one DNS name keep one cluster and all its writes, whatever the orchestrator does."""

from __future__ import annotations

import pytest

from oarlock.node import healing, locator
from tests.raft.mutation import Mutation, broken
from tests.settings import scaled
from tests.sim.fleet import Failure, Fleet

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", scaled([3], nightly=range(100)))
def test_the_cluster_heals_and_loses_nothing(seed):
    Fleet(seed).run()


@pytest.mark.parametrize(
    ("function", "clause", "instead", "seed", "failure"),
    [
        (healing.eviction, "len(configuration.voters) > voters", "True", 4, "let the number of voters fall"),
        (locator.Locator._meet, "has_room and", "False and", 3, "knows no leader"),
    ],
)
def test_a_run_fails_without_the_rule(function, clause, instead, seed, failure):
    with broken(Mutation(clause, clause, function, clause, instead)), pytest.raises(Failure, match=failure):
        Fleet(seed).run(steps=2)
