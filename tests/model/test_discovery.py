"""Empty members found two clusters only without one of the rules, or without the guarantee of DNS."""

import pytest

from oarlock.node import discovery
from tests.model.discovery import ONE_CLUSTER, Discovery
from tests.model.explorer import explore
from tests.raft.mutation import Mutation, broken
from tests.settings import scaled

pytestmark = pytest.mark.slow

SMALL = [((20, 10), 1, 2, 2), ((20, 10), 2, 1, 1), ((30, 20, 10), 2, 0, 0)]
LARGE = [((30, 20, 10), 1, 0, 1), ((30, 20, 10), 2, 1, 0), ((10, 30, 20), 3, 1, 0)]


@pytest.mark.parametrize(
    ("ids", "expected", "crashes", "timeouts"),
    scaled(SMALL, nightly=SMALL + LARGE),
)
def test_no_order_of_steps_founds_two_clusters(ids, expected, crashes, timeouts):
    result = explore(Discovery(ids, expected, crashes, timeouts))
    print(result)
    assert result.complete, str(result)
    assert {"founds", "joins"} <= {step.split()[1] for step in result.taken}


@pytest.mark.parametrize(
    ("function", "clause"),
    [
        (discovery.decide, "each.agreed != digest"),
        (discovery.decide, "voters[0].id != own.member.id"),
        (discovery._join_or_wait, "survey.silent:"),
    ],
)
def test_there_are_two_clusters_without_the_rule(function, clause):
    with broken(Mutation(clause, clause, function, clause, "False:" if clause.endswith(":") else "False")):
        assert explore(Discovery((20, 10), 1, timeouts=2)).violation == ONE_CLUSTER


def test_members_that_dns_hides_from_each_other_found_two_clusters():
    assert explore(Discovery((20, 10), 1, views=[(0,), (1,)])).violation == ONE_CLUSTER
