"""Equal rows match a logged checksum, whichever types a version of SQLite gives their whole numbers."""

import pytest

from oarlock.sqlite.recording import checksum_of_rows
from oarlock.sqlite.returned_rows import may_have_checksum

WIDE = (*range(20), *map(float, range(20)))
EQUAL = [
    ([(1, 5)], [(1, 5.0)]),
    ([(1, 5, 6.0, "a", None), (2, 2.5, 7.0, b"b", 3)], [(1, 5.0, 6.0, "a", None), (2, 2.5, 7.0, b"b", 3)]),
    ([(5.0, 1.0, 2.0, 2)], [(5.0, 1, 2, 2)]),
    ([(*range(20), 7, 8)], [(*range(20), 7.0, 8.0)]),
    ([(key, key) for key in range(5000)], [(key, float(key)) for key in range(5000)]),
]


@pytest.mark.parametrize(("old", "new"), EQUAL)
def test_equal_rows_match_in_both_directions(old, new) -> None:
    assert old == new
    assert checksum_of_rows(old) != checksum_of_rows(new)
    assert may_have_checksum(old, checksum_of_rows(new))
    assert may_have_checksum(new, checksum_of_rows(old))


@pytest.mark.parametrize(
    ("own", "logged"),
    [
        ([(1, 2.67)], [(1, 2.68)]),
        ([(1, 2.5)], [(1, 2)]),
        ([(1, 5)], [(1, "5")]),
        ([(2**53 + 1,)], [(float(2**53),)]),
        ([(float("inf"), 1e300)], [(0, 0)]),
        ([], [(1,)]),
        ([(1,), (2,)], [(2,), (1,)]),
    ],
)
def test_other_rows_do_not(own, logged) -> None:
    assert not may_have_checksum(own, checksum_of_rows(logged))


@pytest.mark.slow
def test_the_search_ends_for_a_wide_row() -> None:
    assert not may_have_checksum([WIDE], checksum_of_rows([(*WIDE[:-1], 0.5)]))
