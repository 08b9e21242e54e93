"""Finding members by name or ID."""

import pytest

from oarlock.errors import UsageError
from oarlock.library.membership import id_of, ids_of
from oarlock.raft import Configuration, Member

TEAM = Configuration(voters=(1, 2), members=(Member(1, "node1"), Member(2, "n")))


def test_a_single_name_is_accepted_in_place_of_a_list() -> None:
    assert ids_of(TEAM, "node1") == (1,)
    assert ids_of(TEAM, 2) == (2,)
    assert ids_of(TEAM, ["n", 1]) == (1, 2)
    assert ids_of(TEAM, ()) == ()


def test_an_unknown_name_is_refused_with_the_known_ones() -> None:
    with pytest.raises(UsageError, match="there is no member 'x'; the members are n, node1"):
        id_of(TEAM, "x")
