"""Members that start without data are safe in every order of steps, and not without their rules."""

import pytest

from oarlock.node import rules
from oarlock.node.rules import Facts
from tests.model.explorer import explore
from tests.model.starts import BESIDE_SURVIVOR, ONE_PROCESS, Joins, Restarts
from tests.raft.mutation import Mutation, broken


@pytest.mark.parametrize(
    ("facts", "later", "partitions", "needed"),
    [
        (Facts(initial_members=5, has_disk=False), 0, True, "needs_all"),
        (Facts(initial_members=5, has_disk=False, add_self=True), 0, True, "needs_all"),
        (Facts(initial_members=5, has_disk=False, is_local=True), 0, False, "in_memory"),
        (Facts(initial_members=1, has_disk=False), 2, False, "claim_seconds"),
        (Facts(initial_members=3, has_disk=False, add_self=True, is_local=True), 1, False, "claim_seconds"),
        (Facts(initial_members=1), 2, False, "claim_seconds"),
        (Facts(initial_members=1, has_identity=True), 2, False, "claim_seconds"),
        (Facts(initial_members=1, add_self=True), 2, False, "claim_seconds"),
        (Facts(initial_members=1, add_self=True, has_identity=True), 2, False, "claim_seconds"),
    ],
)
def test_no_member_bootstraps_beside_a_survivor(monkeypatch, facts, later, partitions, needed):
    assert explore(Restarts(facts, later, facts.initial_members, partitions)).complete
    weaker = [row._replace(plan=row.plan._replace(**{needed: 0})) for row in rules.START]
    monkeypatch.setattr(rules, "START", weaker)
    assert explore(Restarts(facts, later, facts.initial_members, partitions)).violation == BESIDE_SURVIVOR


@pytest.mark.parametrize(("losses", "violation"), [(2, ""), (4, BESIDE_SURVIVOR)])
def test_members_with_disks_rely_on_the_disks_of_a_majority(losses, violation):
    assert explore(Restarts(Facts(initial_members=5), 0, losses, True)).violation == violation


def test_no_two_processes_get_the_same_id():
    result = explore(Joins())
    assert result.complete, str(result)
    assert "it becomes a voter" in result.taken


@pytest.mark.parametrize("clause", ["seat.has_added_itself", "seat.replaces_another", "seat.votes"])
def test_an_id_is_reused_without_the_clause(clause):
    with broken(Mutation(clause, clause, rules.answer_join, clause, "False")):
        assert explore(Joins()).violation == ONE_PROCESS
