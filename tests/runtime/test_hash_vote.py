"""The rule that decides whose data are wrong."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.raft.quorum import majority
from oarlock.raft.types import Configuration
from oarlock.runtime.divergence import Verdict, agreed_value, judge
from tests.raft.mutation import Mutation, broken

IDS = range(1, 8)


@st.composite
def configurations(draw: st.DrawFn) -> Configuration:
    """Voters, in half of the cases with a membership change in progress, and learners."""
    voters = draw(st.sets(st.sampled_from(IDS), min_size=1))
    outgoing = draw(st.sets(st.sampled_from(IDS)))
    learners = draw(st.sets(st.sampled_from(IDS))) - voters - outgoing
    return Configuration(tuple(sorted(voters)), tuple(sorted(outgoing)), tuple(sorted(learners)))


VALUES = st.dictionaries(st.sampled_from(IDS), st.sampled_from([b"a", b"b", b"c"]), min_size=1)


@pytest.mark.slow
@given(configurations(), VALUES)
def test_the_members_that_contradict_a_wrong_one_are_a_quorum_without_it(
    configuration: Configuration, values: dict[int, bytes]
) -> None:
    for member in values:
        if judge(configuration, member, values) is Verdict.WRONG:
            right = agreed_value(configuration, values)
            others = {other for other, value in values.items() if value == right}
            assert member not in others
            for half in filter(None, (configuration.voters, configuration.outgoing)):
                assert len(others.intersection(half)) >= majority(len(half))


@pytest.mark.slow
@given(configurations(), VALUES, st.data())
def test_members_that_have_heard_different_parts_never_contradict_each_other(
    configuration: Configuration, values: dict[int, bytes], data: st.DataObject
) -> None:
    """If one member finds itself right, no member with the same value finds itself wrong."""
    verdicts: dict[bytes, set[Verdict]] = {}
    for member, value in values.items():
        heard = {other: values[other] for other in values if other == member or data.draw(st.booleans())}
        verdicts.setdefault(value, set()).add(judge(configuration, member, heard))
    assert not any({Verdict.RIGHT, Verdict.WRONG} <= found for found in verdicts.values())
    assert sum(Verdict.RIGHT in found for found in verdicts.values()) <= 1


def test_one_of_three_is_wrong_if_the_others_agree() -> None:
    three = Configuration((1, 2, 3))
    values = {1: b"a", 2: b"b", 3: b"a"}
    assert [judge(three, member, values) for member in values] == [
        Verdict.RIGHT,
        Verdict.WRONG,
        Verdict.RIGHT,
    ]


def test_a_majority_of_those_that_answer_is_not_enough() -> None:
    five = Configuration((1, 2, 3, 4, 5))
    assert judge(five, 3, {1: b"a", 2: b"a", 3: b"b"}) is Verdict.DISPUTED
    assert judge(five, 1, {1: b"a", 2: b"a"}) is Verdict.UNCONFIRMED


def test_of_two_members_none_is_blamed() -> None:
    two = Configuration((1, 2))
    assert judge(two, 1, {1: b"a", 2: b"b"}) is Verdict.DISPUTED


def test_a_learner_can_be_wrong_but_has_no_vote() -> None:
    configuration = Configuration((1, 2, 3), learners=(4, 5))
    assert judge(configuration, 4, {1: b"a", 2: b"a", 4: b"b"}) is Verdict.WRONG
    assert judge(configuration, 1, {1: b"a", 4: b"b", 5: b"b"}) is Verdict.DISPUTED


def wrongly_blamed() -> list[tuple[int, dict[int, str]]]:
    """Try all ways in which a minority of five voters and two learners are damaged, and any are silent."""
    configuration = Configuration((1, 2, 3, 4, 5), learners=(6, 7))
    found = []
    for states in product(("sound", "damaged", ""), repeat=len(IDS)):
        if states[:5].count("damaged") <= 2:
            values = {member: state for member, state in zip(IDS, states, strict=True) if state}
            blamed = [member for member in values if judge(configuration, member, values) is Verdict.WRONG]
            found += [(member, values) for member in blamed if values[member] == "sound"]
    return found


def test_a_sound_member_is_never_blamed() -> None:
    assert not wrongly_blamed()


WON = "vote_result(configuration, votes) is VoteResult.WON"


@pytest.mark.parametrize(
    ("name", "instead"),
    [
        ("first_answer_is_right", "True"),
        ("majority_of_the_answers", "2 * sum(votes.values()) > len(votes)"),
        ("learners_vote", "2 * sum(votes.values()) > len(configuration.voters)"),
        ("silence_agrees", "vote_result(configuration, votes) is not VoteResult.LOST"),
    ],
)
def test_a_planted_check_that_blames_the_wrong_member_is_found(name: str, instead: str) -> None:
    with broken(Mutation(name, "only a quorum of the voters can blame a member", agreed_value, WON, instead)):
        assert wrongly_blamed()
