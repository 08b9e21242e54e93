"""`Dict`, `Set`, `List` and `Counter`: their commands and queries, limits and operators."""

import pytest

import oarlock
from oarlock.batteries import Battery, Counter, Dict, Full, List, Set
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call, run_query
from tests.batteries.restoring import restored


def test_a_dict_works_like_pythons() -> None:
    stock = Dict[str, int]()
    stock["oar"] = 5
    stock["oar"] += 1
    assert (stock["oar"], len(stock), "oar" in stock, list(stock)) == (6, 1, True, ["oar"])
    assert stock.setdefault("oar", 9) == 6
    assert stock.setdefault("net", 9) == 9
    stock.update({"net": 1, "hook": 2})
    assert stock.copy() == {"oar": 6, "net": 1, "hook": 2}
    assert (stock.pop("net"), stock.pop("net"), stock.pop("net", 0)) == (1, None, 0)
    del stock["hook"]
    with pytest.raises(KeyError):
        del stock["hook"]
    with pytest.raises(KeyError):
        _ = stock["hook"]
    assert restored(stock).items() == [("oar", 6)]
    stock.clear()
    assert (stock.size(), stock.keys()) == (0, [])


def test_a_dict_replaces_a_value_only_if_it_is_the_expected_one() -> None:
    stock = Dict[str, int]()
    assert not stock.replace("oar", 1, 2)
    assert stock.replace("oar", None, 1)
    assert not stock.replace("oar", None, 2)
    assert stock.replace("oar", 1, 2)
    assert stock["oar"] == 2
    assert stock.replace("oar", 2, None)
    assert "oar" not in stock


def test_a_set_keeps_the_order_in_which_items_were_added() -> None:
    names = Set[str]()
    assert (names.add("b"), names.add("a"), names.add("b")) == (True, True, False)
    names.update(["c", "a", "c"])
    assert list(restored(names)) == list(names) == ["b", "a", "c"]
    assert (names.discard("b"), names.discard("b")) == (True, False)
    assert (names.contains("b"), "a" in names) == (False, True)
    assert names.copy() == {"a", "c"}
    names.clear()
    assert len(names) == 0


def test_a_list_works_like_pythons() -> None:
    lines = List[str]()
    lines.extend(["a", "b"])
    lines.append("c")
    lines.insert(1, "x")
    lines[0] = "y"
    assert restored(lines).copy() == lines.copy() == ["y", "x", "b", "c"]
    assert (lines.copy(1, 3), lines.get(-1), lines[1], "b" in lines) == (["x", "b"], "c", "x", True)
    assert (lines.pop(), lines.pop(0)) == ("c", "y")
    lines.remove("b")
    del lines[0]
    for change in (lambda: lines.pop(), lambda: lines.set(0, "z"), lambda: lines.get(0)):
        with pytest.raises(IndexError):
            change()
    with pytest.raises(ValueError, match="not in list"):
        lines.remove("b")


def test_a_counter_begins_with_zero_and_forgets_zeros() -> None:
    visits = Counter[str]()
    assert (visits["a"], visits.add("a"), visits.add("b", 5), visits.add("a", -1)) == (0, 1, 5, 0)
    assert visits.copy() == {"b": 5}
    visits.add("c", 7)
    assert visits.most_common(1) == [("c", 7)]
    assert restored(visits).copy() == {"b": 5, "c": 7}
    assert (visits.pop("c"), visits.pop("c")) == (7, 0)
    visits.add("b", 2**63 - 6)
    with pytest.raises(OverflowError, match="64 bits"):
        visits.add("b")
    assert visits["b"] == 2**63 - 1


def two(battery: Battery) -> Battery:
    """Return the battery with two items, a and b, and room for no other."""
    for word in "ab":
        if isinstance(battery, Dict):
            battery[word] = 1
        elif isinstance(battery, List):
            battery.append(word)
        else:
            battery.add(word)
    battery.limit(2)
    return battery


@pytest.mark.parametrize(
    ("battery", "changes"),
    [
        (Dict[str, int](), [lambda it: it.set("c", 1), lambda it: it.update({"a": 2, "c": 1})]),
        (Set[str](), [lambda it: it.add("c"), lambda it: it.update(["a", "c"])]),
        (List[str](), [lambda it: it.append("c"), lambda it: it.insert(0, "c")]),
        (Counter[str](), [lambda it: it.add("c")]),
    ],
    ids=["Dict", "Set", "List", "Counter"],
)
def test_what_does_not_fit_is_refused_and_changes_nothing(battery, changes) -> None:
    before = two(battery).snapshot()
    for change in changes:
        with pytest.raises(Full, match=r"raise the limit with \w+\.limit"):
            change(battery)
    assert battery.snapshot() == before
    assert restored(battery).maxsize() == 2
    battery.limit(3)
    changes[0](battery)
    assert battery.size() == 3


def test_a_running_battery_and_a_running_part_refuse_direct_calls() -> None:
    class Shop(oarlock.StateMachine):
        def __init__(self) -> None:
            self.stock = Dict[str, int]()

        @oarlock.command
        def fill(self) -> None:
            self.stock["oar"] = 5

    stock, shop = Dict[str, int](), Shop()
    adapters = [MachineAdapter(stock), MachineAdapter(shop)]
    for adapter in adapters:
        adapter.guard()
    with pytest.raises(oarlock.UsageError, match=r"await replica\.submit\(Dict\.set, 'oar', 1\)"):
        stock["oar"] = 1
    with pytest.raises(oarlock.UsageError, match="called directly on a part"):
        shop.stock["oar"] = 1
    # Each access builds a bound method, and two are equal only if they wrap the same refusal.
    assert (stock.set, shop.stock.set) == (stock.set, shop.stock.set)
    adapters[1].apply([Command(1, 1, encode_call(Shop.fill, (), {}, shop))], 1)
    assert run_query(shop.stock, Dict.get, ("oar",), {}) == 5
