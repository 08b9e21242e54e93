"""What the successor of a member that has lost its data asks for."""

import pytest

from oarlock.raft.types import Change, Configuration, Member
from oarlock.runtime.replacement import add_replacement, complete_replacement

MEMBERS = tuple(Member(number, f"n{number}", (f"http://n{number}:2380",)) for number in (1, 2, 3))


@pytest.mark.parametrize(
    ("voters", "learners", "expected"),
    [((1, 2, 3), (4,), Change(promote=(4,), remove=(3,))), ((1, 2), (3, 4), Change(remove=(3,)))],
    ids=["voter", "demoted meanwhile"],
)
def test_a_successor_takes_the_place_that_its_predecessor_has_now(
    voters: tuple[int, ...], learners: tuple[int, ...], expected: Change
) -> None:
    change = add_replacement(Configuration((1, 2, 3), members=MEMBERS), MEMBERS[2], 4)
    now = Configuration(voters, learners=learners, members=(*MEMBERS[:2], *change.update, *change.add))
    assert complete_replacement(now, 4) == expected
    assert complete_replacement(now, 1) is None
