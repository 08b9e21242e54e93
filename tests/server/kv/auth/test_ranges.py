"""Merged permissions, compared with a slow and obvious model that checks one key after the other."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.server.kv.auth.ranges import KeyRangeSet, is_valid_range

LETTERS = b"\0ab"
KEYS = [bytes(key) for length in (1, 2, 3) for key in product(LETTERS, repeat=length)]
"""All keys of up to three of these letters: enough to distinguish all ranges used below."""
ends = st.sampled_from([b"", b"\0", *(key for key in KEYS if len(key) < 3)])
permissions = st.tuples(st.sampled_from([key for key in KEYS if len(key) < 3]), ends).filter(
    lambda given: is_valid_range(*given)
)


def keys_of(key: bytes, range_end: bytes) -> set[bytes]:
    """The keys that a request for the range names."""
    if not range_end:
        return {key}
    return {one for one in KEYS if one >= key and (range_end == b"\0" or one < range_end)}


@pytest.mark.slow
@given(st.lists(permissions, max_size=6), permissions)
def test_a_range_is_covered_if_each_of_its_keys_is(
    granted: list[tuple[bytes, bytes]], asked: tuple[bytes, bytes]
) -> None:
    allowed = set().union(*(keys_of(*one) for one in granted))
    # The model's largest keys stand for all keys after them, which only a range without an end covers.
    endless = any(end == b"\0" for _, end in granted)
    expected = keys_of(*asked) <= allowed and (asked[1] != b"\0" or endless)
    assert KeyRangeSet(granted).covers(*asked) is expected


@pytest.mark.slow
@given(st.lists(permissions, max_size=6), st.randoms())
def test_the_order_of_roles_does_not_matter(granted: list[tuple[bytes, bytes]], chance: object) -> None:
    shuffled = list(granted)
    chance.shuffle(shuffled)  # type: ignore[attr-defined]
    assert [KeyRangeSet(granted).covers(key) for key in KEYS] == [
        KeyRangeSet(shuffled).covers(key) for key in KEYS
    ]


def test_a_range_that_ends_before_it_begins_is_checked_by_its_key() -> None:
    ranges = KeyRangeSet([(b"c", b"e")])
    assert ranges.covers(b"d", b"a")
    assert not ranges.covers(b"a", b"\0\0")


def test_a_permission_needs_a_key_and_an_end_after_it() -> None:
    assert is_valid_range(b"a", b"")
    assert is_valid_range(b"a", b"\0")
    assert is_valid_range(b"a", b"a\0")
    assert not is_valid_range(b"", b"b")
    assert not is_valid_range(b"a", b"a")
    assert not is_valid_range(b"b", b"a")
