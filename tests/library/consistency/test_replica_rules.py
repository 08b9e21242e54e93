"""The verdicts of the consistency check, for given checksums."""

from collections.abc import Collection
from functools import partial
from itertools import product

import pytest

from oarlock.library.consistency import replica_rules as rules
from oarlock.library.consistency.checksum_messages import Deployed, ResultChecksums, StateChecksums
from oarlock.machine.fingerprints import Fingerprints, shape_bits
from oarlock.machine.snapshots.state_sums import LIVE, SumKey, parse_key, parse_sums
from oarlock.raft import Configuration
from oarlock.runtime.divergence import Verdict
from oarlock.runtime.status import Difference

THREE = Configuration(voters=(1, 2, 3))


@pytest.mark.parametrize(
    ("stored", "key", "path"),
    [
        ("|accounts.balance", SumKey("", "accounts.balance"), "accounts.balance"),
        ("shop.jobs|items#initial", SumKey("shop.jobs", "items#initial"), "shop.jobs.items"),
        ("|#bytes", SumKey("", "#bytes"), ""),
        ("jobs:1f", SumKey("jobs", None, "1f"), "jobs"),
        ("oarlock/locks", SumKey("oarlock/locks"), "oarlock/locks"),
    ],
)
def test_a_stored_key_is_parsed(stored: str, key: SumKey, path: str) -> None:
    assert parse_key(stored) == key
    assert key.path == path


# ---- Results


def results(*values: object, shape: int = 0) -> Fingerprints:
    fingerprints = Fingerprints()
    for index, value in enumerate(values, 1):
        fingerprints.add(index, "command", value, shape_bits(shape))
    return fingerprints


def judge_results(own: Fingerprints, *others: Fingerprints, after: int = 0) -> tuple[Verdict, int] | None:
    received = {
        member: [ResultChecksums(1, each.between(1, each.last))] for member, each in enumerate(others, 2)
    }
    found = rules.judge_results(THREE, 1, own, received, after)
    return found and (found.verdict, found.index)


def test_the_first_result_that_differs_is_judged() -> None:
    right, wrong = results("a", "b", "c"), results("a", "x", "y")
    assert judge_results(right, right, right) is None
    assert judge_results(wrong, right, right) == (Verdict.WRONG, 2)
    assert judge_results(right, wrong, right) == (Verdict.RIGHT, 2)
    assert judge_results(wrong, right, right, after=2) == (Verdict.WRONG, 3)


def test_a_member_that_lags_has_no_say_about_a_result() -> None:
    assert judge_results(results("a", "x"), results("a", "b"), results("a")) == (Verdict.DISPUTED, 2)


def test_a_result_of_another_type_counts_as_equal() -> None:
    assert judge_results(results("a"), results("b", shape=1), results("b", shape=1)) is None
    assert judge_results(results("a"), results("b"), results("b", shape=1)) == (Verdict.RIGHT, 1)


# ---- States


def judge(
    *states: dict[str, int], member: int = 1, among: Configuration = THREE, expects_more: bool = False
) -> rules.StateVerdict:
    stated = dict(enumerate(map(parse_sums, states), 1))
    return rules.judge_state(among, member, stated, expects_more=expects_more)


def test_only_the_outvoted_member_is_wrong() -> None:
    states = {"|a": 1, "|b": 9}, {"|a": 1, "|b": 2}, {"|a": 1, "|b": 2}
    assert judge(*states) == (Verdict.WRONG, [parse_key("|b")], [2, 3], {1: 9, 2: 2, 3: 2})
    assert judge(*states, member=2) == (Verdict.RIGHT, [parse_key("|b")], [], {1: 9, 2: 2, 3: 2})


def test_a_member_alone_is_unconfirmed() -> None:
    assert judge({"|a": 1}) == (Verdict.UNCONFIRMED, [], [], None)


def test_learners_outvote_nobody() -> None:
    among = Configuration(voters=(1,), learners=(2, 3))
    states = {"|a": 1}, {"|a": 2}, {"|a": 2}
    assert judge(*states, among=among).verdict is Verdict.RIGHT
    assert judge(*states, among=among, member=2).sources == [1]


def test_a_dispute_is_reported_once_no_voter_is_expected() -> None:
    assert judge({"|a": 1}, {"|a": 2}, expects_more=True).mismatch is None
    assert judge({"|a": 1}, {"|a": 2}) == (Verdict.DISPUTED, [parse_key("|a")], [], {1: 1, 2: 2})


def test_a_member_that_is_wrong_elsewhere_is_no_source() -> None:
    assert judge({"|a": 9, "|b": 1}, {"|a": 1, "|b": 9}, {"|a": 1, "|b": 1}).sources == [3]


@pytest.mark.slow
def test_no_member_waits_for_one_that_is_wrong_itself() -> None:
    for values in product((0, 1), repeat=9):
        states = [dict(zip(("|a", "|b", "|c"), values[start::3], strict=True)) for start in range(3)]
        verdicts = {member: judge(*states, member=member) for member in THREE.voters}
        for found in verdicts.values():
            assert bool(found.sources) == (found.verdict is Verdict.WRONG)
            assert all(verdicts[source].verdict is Verdict.RIGHT for source in found.sources)


def test_an_attribute_that_only_a_canary_has_is_no_difference() -> None:
    assert judge({"|a": 1, "|new": 5}, {"|a": 1}, {"|a": 1}) == (Verdict.RIGHT, [], [], None)


def test_a_part_without_a_common_checksum_clears_nobody() -> None:
    others = {"|a": 1, "jobs:old": 2}
    assert judge({"|a": 1, "jobs:new": 5}, others, others).verdict is Verdict.UNCONFIRMED


def test_only_columns_and_extensions_of_a_renumbered_member_are_compared() -> None:
    by_name, large = {"|a": 1, "oarlock/locks": 2}, {"jobs:2e": 4}
    sums = parse_sums(by_name | large | {"|#bytes": 5, ":1f": 3})
    found = rules.comparable_sums({1: sums, 2: sums}, renumbered=[2])
    assert found == {1: parse_sums(by_name | large), 2: parse_sums(by_name)}
    assert parse_key("|a") not in rules.comparable_sums({1: sums, 2: sums}, renumbered=[])[1]


@pytest.mark.parametrize(
    ("usable", "running", "sources"),
    [
        ([2, 3], [2, 3], [2]),
        ([3, 4, 5], [3, 4, 5], [3, 4, 5]),
        ([3, 4], [3, 4, 5], []),
        ([3, 4, 5], [3, 4], []),
    ],
)
def test_only_a_quorum_stands_in_for_the_sources_of_a_verdict(
    usable: list[int], running: list[int], sources: list[int]
) -> None:
    assert rules.repair_sources(Configuration(voters=(1, 2, 3, 4, 5)), [2], usable, running) == sources


@pytest.mark.parametrize(
    ("third", "is_lasting"),
    [
        (StateChecksums(9, {}), True),
        (None, False),
        (StateChecksums(9, {}, sources=7), False),
        (StateChecksums(9, {}, deployed=Deployed(0, is_unsettled=True, may_differ=True)), False),
    ],
)
def test_a_dispute_only_lasts_if_all_voters_have_reported_and_none_is_being_deployed(
    third: StateChecksums | None, is_lasting: bool
) -> None:
    latest = {1: StateChecksums(9, {}), 2: StateChecksums(9, {})} | ({} if third is None else {3: third})
    assert rules.is_lasting_dispute(THREE, {each: {} for each in latest}, latest) is is_lasting


def test_checksums_with_caches_count_only_while_a_difference_is_open() -> None:
    def difference(settled: bool) -> Difference:
        return Difference(command="", index=1, state=False, members=(), wrong=True, settled=settled)

    live = [parse_sums({"|a": 1}), parse_sums({"|a": 1, LIVE: 1})]
    assert rules.may_judge(live[:1], None)
    assert not rules.may_judge(live, None)
    assert not rules.may_judge(live, difference(settled=True))
    assert rules.may_judge(live, difference(settled=False))


# ---- Deployments


def follows(
    since: tuple[int, ...],
    *,
    member: int = 3,
    added: Collection[str] = ("total",),
    ran_new_logic: bool = False,
    schemas: tuple[int, ...] = (0, 0, 0),
) -> int | None:
    """Return whom a member follows if all differ in `_total`, and have run new code since these indexes."""
    latest = {
        each: StateChecksums(50, {"|_total": each}, schemas[each - 1], index, 0, ran_new_logic)
        for each, index in enumerate(since, 1)
    }
    stated = {each: parse_sums(message.sums) for each, message in latest.items()}
    return rules.member_to_adopt_from(THREE, member, stated, [parse_key("|_total")], latest, added)


def test_all_follow_the_member_that_has_run_the_new_code_longest() -> None:
    assert [follows((20, 10, 30), member=member) for member in THREE.voters] == [2, None, 2]


def test_the_lowest_id_wins_among_members_of_equal_age() -> None:
    assert [follows((10, 10, 10), member=member) for member in THREE.voters] == [None, 1, 1]


def test_the_deployment_has_to_explain_the_difference() -> None:
    assert follows((10, 20, 30), added=("other",)) is None
    assert follows((10, 20, 30), added=(), ran_new_logic=True) == 1


def test_nobody_follows_while_a_voter_is_silent() -> None:
    assert follows((10, 20), member=2) is None


def test_nobody_follows_if_a_member_of_unknown_age_differs() -> None:
    assert [follows((10, 0, 30), member=member) for member in THREE.voters] == [None, None, None]


def test_a_member_with_another_class_is_not_followed() -> None:
    assert follows((10, 20, 30), schemas=(7, 0, 0)) == 2


def after_deployment(
    rule,
    values: tuple[int, ...],
    since: tuple[int, ...],
    *,
    is_unsettled: bool = True,
    may_differ: bool = True,
) -> list:
    """Return what a rule says about each voter after a deployment."""
    latest = {
        each: StateChecksums(50, {"|total": value}, deployed=Deployed(index, is_unsettled, may_differ))
        for each, (value, index) in enumerate(zip(values, since, strict=True), 1)
    }
    stated = {each: parse_sums(message.sums) for each, message in latest.items()}
    voters = Configuration(voters=tuple(latest))
    return [rule(voters, each, stated, [parse_key("|total")], latest) for each in latest]


final_sources = partial(after_deployment, rules.final_source)
final_states = partial(after_deployment, rules.has_final_state)


def test_after_a_deployment_the_most_voters_win_and_then_the_eldest() -> None:
    assert final_sources((7, 8, 9), (20, 10, 30)) == [2, None, 2]
    assert final_sources((6, 7, 8, 9, 9), (10, 20, 30, 50, 40)) == [5, 5, 5, None, None]


def test_a_deployment_that_is_settled_or_saw_no_command_explains_nothing() -> None:
    assert final_sources((7, 8, 9), (20, 10, 30), is_unsettled=False) == [None] * 3
    assert final_sources((7, 8, 9), (20, 10, 30), may_differ=False) == [None] * 3


def test_a_state_is_final_only_if_another_voter_has_to_take_it() -> None:
    assert final_states((7, 8, 9), (20, 10, 30)) == [False, True, False]
    assert final_states((6, 7, 8, 9, 9), (10, 20, 30, 50, 40)) == [False, False, False, True, True]
    assert not any(final_states((7, 8, 9), (20, 10, 30), is_unsettled=False))
    assert not any(final_states((7, 8, 9), (20, 10, 30), may_differ=False))


@pytest.mark.parametrize(("sources", "is_final"), [((0, 0, 0), True), ((0, 0, 1), False), ((0, 0), False)])
def test_a_state_is_final_only_after_the_deployment(sources: tuple[int, ...], is_final: bool) -> None:
    latest = {
        each: StateChecksums(50, {"|total": each}, sources=code, deployed=Deployed(each, True, True))
        for each, code in enumerate(sources, 1)
    }
    stated = {each: parse_sums(message.sums) for each, message in latest.items()}
    assert rules.has_final_state(THREE, 1, stated, [parse_key("|total")], latest) is is_final


def test_a_deployment_is_not_finished_while_a_voter_is_silent_or_has_other_code() -> None:
    same, other = (StateChecksums(50, {}, sources=each, deployed=Deployed(1, True, True)) for each in (0, 1))
    assert rules.is_deployment_finished(THREE, 1, {1: same, 2: same, 3: same})
    for third in ({}, {3: other}):
        assert not rules.is_deployment_finished(THREE, 1, {1: same, 2: same} | third)
