"""The checksums of recent results."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.machine.encoding import unordered_checksum as module
from oarlock.machine.encoding.pydantic_models import encode_value as encode
from oarlock.machine.encoding.unordered_checksum import unordered
from oarlock.machine.fingerprints import REMEMBERED, Fingerprints, first_conflict
from tests.settings import scaled


@pytest.mark.slow
@given(st.lists(st.integers(1, 5), min_size=1), st.data())
def test_the_first_different_result_is_found(gaps: list[int], data: st.DataObject) -> None:
    """Some entries between the commands execute none."""
    one, other = Fingerprints(), Fingerprints()
    wrong = data.draw(st.integers(0, len(gaps) - 1))
    indexes = [sum(gaps[: position + 1]) for position in range(len(gaps))]
    for position, index in enumerate(indexes):
        one.add(index, "draw", position)
        other.add(index, "draw", position if position < wrong else -1 - position)
    last = indexes[-1]
    sums = [found for each in (one, other) if (found := each.between(1, last)) is not None]
    assert len(sums) == 2
    assert first_conflict(*sums) == indexes[wrong] - 1
    assert one.names(1, last) == ["draw"]


def test_only_the_latest_results_are_kept() -> None:
    known = Fingerprints()
    for index in range(1, REMEMBERED + 10):
        known.add(index, "add", index)
    assert known.first == 10
    assert known.between(9, 20) is None
    assert known.between(10, known.last + 1) is None
    whole = known.between(10, known.last)
    assert whole is not None
    assert len(whole) == 4 * REMEMBERED
    known.restart(2 * REMEMBERED)
    assert known.between(known.last, known.last) is None


def test_neither_the_order_of_sets_nor_the_class_of_a_failure_depends_on_the_process() -> None:
    one, other = Fingerprints(), Fingerprints()
    one.add(1, "members", {"a", "b", "c"})
    other.add(1, "members", {"c", "b", "a"})
    one.add(2, "make", object())
    other.add(2, "make", object())
    assert one.between(1, 2) == other.between(1, 2)


def test_the_order_of_lists_does_not_count_in_a_state_but_their_content_does() -> None:
    state = {"a": [1, [2, 3]], "b": []}
    assert unordered(encode(state)) == unordered(encode({"b": [], "a": [[3, 2], 1]}))
    assert unordered(encode(state)) != unordered(encode({"b": [], "a": [[3, 1], 2]}))
    assert unordered(encode([[], {}])) != unordered(encode([[], []]))


PLAIN = st.recursive(
    st.integers(-5, 5) | st.floats(-2, 2, width=16) | st.text(max_size=3) | st.none(),
    lambda inner: (
        st.lists(inner) | st.dictionaries(st.text(max_size=2) | st.tuples(st.integers(0, 3)), inner)
    ),
    max_leaves=scaled(20, nightly=100),
)


@pytest.mark.slow
@given(PLAIN)
def test_a_large_state_has_the_same_checksum_if_it_is_decoded_in_slices(value: object) -> None:
    whole = unordered(encode(value))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "SLICE_BYTES", 6)
        patch.setattr(module, "_SLICE_ITEMS", 2)
        assert unordered(encode(value)) == whole


def test_results_with_keys_that_are_not_text_are_compared_too() -> None:
    one, other = Fingerprints(), Fingerprints()
    one.add(1, "count", {1: 5})
    other.add(1, "count", {1: 6})
    assert one.between(1, 1) != other.between(1, 1)
