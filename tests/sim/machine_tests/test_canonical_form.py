"""Equal values have equal portraits, whatever their order and addresses, and differences are located."""

import dataclasses
import datetime
import enum

import msgspec

from oarlock.sim.machine_tests.canonical_form import canonical, differences, digest


class Colour(enum.Enum):
    RED = 1


class Item(msgspec.Struct):
    name: str
    tags: set[str]


@dataclasses.dataclass
class Order:
    item: Item
    colour: Colour


def test_the_order_of_sets_and_dictionaries_does_not_affect_a_portrait() -> None:
    one = {"b": {3, 1, 2}, "a": Item("x", {"p", "q"})}
    other = {"a": Item("x", {"q", "p"}), "b": {2, 3, 1}}
    assert canonical(one) == canonical(other)
    assert digest(canonical(one)) == digest(canonical(other))


def test_the_order_of_a_list_affects_its_portrait() -> None:
    assert digest(canonical([1, 2])) != digest(canonical([2, 1]))


def test_equal_values_of_different_types_have_different_portraits() -> None:
    assert digest(canonical([1])) != digest(canonical([True])) != digest(canonical([1.0]))


def test_a_portrait_of_an_object_has_its_attributes_and_no_address() -> None:
    class Plain:
        def __init__(self) -> None:
            self.inner = object()
            self.order = Order(Item("x", set()), Colour.RED)
            self.day = datetime.date(2024, 1, 2)

    assert canonical(Plain()) == canonical(Plain())
    tree = canonical(Plain())
    assert tree["order"] == {"item": {"name": "x", "tags": []}, "colour": "Colour.RED"}
    assert tree["inner"] == "<object>"
    assert "2024, 1, 2" in tree["day"]


def test_a_value_that_contains_itself_has_a_finite_portrait() -> None:
    endless: list[object] = []
    endless.append(endless)
    assert digest(canonical(endless))


def test_a_difference_is_named_by_its_path() -> None:
    one, other = {"stock": {"oar": [1, 5]}, "n": 1}, {"stock": {"oar": [1, 6]}, "n": 1}
    assert differences(one, other, "state") == [("state['stock']['oar'][1]", "5", "6")]
    assert differences({"a": 1}, {}, "state") == [("state['a']", "1", "nothing")]
    assert differences([1, 2], [2, 1], "result") == [("result", "[1, 2]", "[2, 1]")]
    assert differences(one, one) == []


def test_many_differences_and_long_values_are_shortened() -> None:
    found = differences({str(n): n for n in range(50)}, {}, "state")
    assert len(found) == 3
    [(_, text, _)] = differences("x" * 10_000, "y")
    assert len(text) < 200
