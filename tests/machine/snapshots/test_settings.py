"""Attributes that no command changes come from `__init__`."""

from __future__ import annotations

import logging
import random
import textwrap
import threading
from collections import defaultdict
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from typing import Any

import pytest

from oarlock import IncompatibleCode, StateMachine, command
from oarlock.library.consistency.code_identity import identify
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed, MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.snapshots.methods import WALKED_BYTES_MAX
from oarlock.machine.snapshots.state_sums import LIVE, comparable, parse_sums
from tests.machine.snapshots.test_caches import call, member
from tests.machine.snapshots.test_snapshot import apply, copied


@dataclass
class Product:
    cents: int


class Shop(StateMachine):
    sold: list[str]
    limit: int
    prices: dict[str, Decimal]
    products: dict[str, Product]

    def __init__(self, number: int = 1) -> None:
        self.sold, self.limit = [], number
        self.prices, self.products = {"oar": Decimal(number)}, {"oar": Product(number)}

    @command
    def sell(self, item: str) -> tuple[int, Decimal, int]:
        self.sold.append(item)
        return self.limit, self.prices.get(item, Decimal(0)), self.products["oar"].cents


def test_a_changed_setting_applies_and_stays_the_same_object() -> None:
    call(source := member(Shop(1)), "sell", "oar")
    prices = (shop := Shop(2)).prices
    copied(source, target := member(shop))
    assert (call(target, "sell", "oar"), shop.sold) == ((2, 2, 2), ["oar", "oar"])
    assert shop.prices is prices
    assert not target.backend.surprises


def with_command(body: str) -> Any:
    scope = {"Shop": Shop, "command": command, "__name__": __name__}
    lines = textwrap.indent(body, " " * 8)
    exec(f"class Changing(Shop):\n    @command\n    def run(self, k: str) -> None:\n{lines}", scope)
    return scope["Changing"]


@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("limit", "self.limit += 1"),
        ("limit", "del self.limit"),
        ("limit", "setattr(self, k, 1)"),
        ("limit", "vars(self)[k] = 1"),
        ("limit", "self.__init__(5)"),
        ("limit", "def inner(shop): shop.limit = 1\ninner(self)"),
        ("prices", "self.prices[k] = 1"),
        ("prices", "self.prices[k] += 1"),
        ("prices", "del self.prices[k]"),
        ("prices", "self.prices.pop(k)"),
        ("prices", "self.prices |= {}"),
        ("prices", "prices = self.prices"),
        ("prices", "print(self.prices)"),
        ("prices", "print(k, self.prices if k else k)"),
        ("prices", "(self.prices or {}).clear()"),
        ("prices", "[self.prices][0].clear()"),
        ("prices", "getattr(self, k).clear()"),
        ("products", "self.products[k].cents = 1"),
        ("products", "self.sold.append(self.products[k])"),
        ("products", "for each in self.products.values(): print(each)"),
    ],
)
def test_what_a_command_could_change_is_state_even_while_it_is_unchanged(name: str, body: str) -> None:
    cls = with_command(body)
    copied(member(cls(1)), member(shop := cls(2)))
    assert getattr(shop, name) == getattr(Shop(1), name)


@pytest.mark.parametrize(
    "body",
    [
        "if k not in self.prices: raise KeyError(k)",
        "self.sold.append(str(self.prices[k.lower()] * self.limit))",
        "self.sold += [each for each in self.prices]",
        "self.sold += sorted(self.prices)[: len(self.prices)]",
        "if self.products and self.products[k].cents > 1: raise ValueError",
    ],
)
def test_reading_makes_no_state(body: str) -> None:
    cls = with_command(body)
    copied(member(cls(1)), member(shop := cls(2)))
    assert vars(shop) == vars(Shop(2))


def test_another_price_list_is_other_code_for_a_replay() -> None:
    same, also, other = Shop(), Shop(), Shop()
    other.prices["oar"] += 1
    assert identify(member(same)).whole == identify(member(also)).whole != identify(member(other)).whole


def test_a_setting_that_has_changed_nevertheless_is_stored() -> None:
    source = member(Shop(1))
    source.machine.prices["oar"] = Decimal(7)
    copied(source, target := member(Shop(2)))
    assert call(target, "sell", "oar") == (2, 7, 2)


def test_a_setting_that_a_snapshot_has_stays_state() -> None:
    copied(member(Shop(1), level=2), upgraded := member(Shop(1)))
    apply(upgraded, encode_enable(3))
    for number in (1, 2):
        copied(upgraded, upgraded := member(Shop(number)))
    assert call(upgraded, "sell", "oar") == (1, 1, 1)


@pytest.mark.parametrize(("earlier", "limit"), [(1, 2), (2, 1)])
def test_the_log_says_whether_other_members_may_have_stored_a_setting(earlier: int, limit: int) -> None:
    apply(replayed := MachineAdapter(Shop(1)), encode_enable(earlier), encode_enable(3))
    copied(replayed, member(shop := Shop(2)))
    assert shop.limit == limit


@pytest.mark.parametrize("size", [1, WALKED_BYTES_MAX])
def test_members_with_other_settings_agree_and_still_compare_their_state(size: int) -> None:
    def differ() -> bool:
        sums = {place: parse_sums(state_sums(each)) for place, each in enumerate(members)}
        ours, theirs = comparable(sums, ordered=False).values()
        return any(theirs.get(key, each) != each for key, each in ours.items())

    members = [member(Shop(1)), member(Shop(2))]
    for each in members:
        call(each, "sell", "x" * size)
    assert not differ()
    call(members[0], "sell", "oar")
    assert differ()


class Report:
    def __init__(self, shop: Shop, sold: list[str], host: str) -> None:
        self.shop, self.sold, self.host = shop, sold, host

    def count(self) -> tuple[int, int]:
        return len(self.shop.sold), len(self.sold)


class Equipped(Shop):
    lock: threading.Lock

    def __init__(self, host: str = "a") -> None:
        super().__init__()
        self.log, self.lock = logging.getLogger(__name__), threading.Lock()
        self.report, self.actions = Report(self, self.sold, host), {"sell": self.sell}

    @command
    def act(self, action: str) -> tuple[int, int]:
        with self.lock:
            self.log.debug("acting")
            self.actions[action]("oar")
            return self.report.count()


def test_loggers_locks_and_helpers_need_no_declaration() -> None:
    one, other = member(Equipped("a")), member(Equipped("b"))
    for count in (1, 2, 3):
        assert call(one, "act", "sell") == (count, count)
        copied(one, other)
        assert state_sums(one) == state_sums(other)
        one, other = other, one


def test_a_constant_that_has_changed_nevertheless_keeps_the_log_and_is_reset_by_a_snapshot() -> None:
    adapter = member(shop := Equipped())
    shop.report.host = "elsewhere"
    with pytest.raises(CaptureFailed, match=r"report\.host"):
        adapter.capture()
    call(adapter, "act", "sell")
    copied(member(Equipped()), adapter)
    assert (shop.report.host, call(adapter, "act", "sell")) == ("a", (1, 1))


def test_a_class_that_0_3_cannot_snapshot_has_none_before_level_3_unless_it_had_one() -> None:
    adapter = member(Equipped(), level=2)
    assert LIVE in state_sums(adapter)
    with pytest.raises(CaptureFailed, match=r"Oarlock 0\.3 cannot read"):
        adapter.capture()
    call(earlier := member(Shop(), level=2), "sell", "oar")
    copied(earlier, adapter)
    assert adapter.snapshots_enabled
    assert call(adapter, "act", "sell") == (2, 2)


class Sequence:
    def __init__(self) -> None:
        self.last = 0

    def get(self, key: str) -> int:
        self.last += 1
        return self.last


class Lazy:
    @cached_property
    def asked(self) -> list[str]:
        return []

    def get(self, key: str) -> None:
        self.asked.append(key)


class Drawing:
    def __init__(self) -> None:
        self.source = random.Random(1)

    def get(self, key: str) -> float:
        return self.source.random()


@pytest.mark.parametrize(
    "make", [Sequence, Lazy, Drawing, threading.Event, lambda: defaultdict(list), lambda: {1: []}]
)
def test_an_undeclared_attribute_that_commands_could_change_keeps_the_log(make: Any) -> None:
    class Doubtful(Shop):
        def __init__(self) -> None:
            super().__init__()
            self.helper = make()

        @command
        def ask(self) -> None:
            self.helper.get("key")

    assert "attribute helper" in member(Doubtful()).backend.no_snapshots


def test_a_pop_from_a_set_is_named() -> None:
    class Pool(StateMachine):
        free: set[int]

        def __init__(self) -> None:
            self.free = {1, 2}

        @command
        def take(self) -> int:
            return self.free.pop()

    assert "`pop` of the set free" in str(member(Pool()).backend.surprises)


class Tally(StateMachine):
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}


class Written(Tally):
    def snapshot(self) -> Any:
        return self.counts

    def restore(self, state: dict[str, Any]) -> None:
        self.counts = state


class Migrating(Written):
    def restore(self, state: dict[str, Any]) -> None:
        self.counts = {key.upper(): each for key, each in state.get("counts", state).items()}


class Underivable(Written):
    def __init__(self) -> None:
        self.counts, self.changed = {}, iter([1])


def test_a_new_restore_does_not_take_the_attributes_for_its_own_data() -> None:
    (source := member(Tally())).machine.counts["a"] = 1
    for cls, counts in ((Written, {"a": 1}), (Migrating, {"A": 1})):
        copied(source, member(tally := cls()))
        assert tally.counts == counts
    with pytest.raises(IncompatibleCode, match="accept a dictionary of attributes"):
        copied(source, member(Underivable()))
