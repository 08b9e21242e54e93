"""Attributes that no command changes come from `__init__`."""

import logging
import random
import sys
import textwrap
import threading
from collections import defaultdict
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from types import ModuleType
from typing import Any, ClassVar

import pytest

from oarlock import IncompatibleCode, StateMachine, command
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.replay_check import state_sums
from oarlock.library.versions.code_identity import survey_code
from oarlock.machine import CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.snapshots.state_sums import LIVE, comparable, parse_sums
from oarlock.machine.snapshots.writer import WALKED_BYTES_MAX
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


@pytest.mark.slow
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
        ("prices", "prices = self.prices\nprices[k] = 1"),
        ("prices", "prices = self.prices\nsame = prices\nk, prices = k, same\nprices.clear()"),
        ("prices", "prices = self.prices\nreturn lambda: prices.clear()"),
        ("prices", "(prices := self.prices).clear()"),
        ("products", "product = self.products[k]\nproduct.cents = len(k)"),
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
        "raise KeyError(f'{self.prices!r} {self.limit:>5}')",
        "prices = self.prices\nself.sold.append(str(prices[k] * len(prices)))",
        "self.sold.append(str(self.prices[k.lower()] * self.limit))",
        "self.sold += [each for each in self.prices]",
        "self.sold.extend(each for each in self.prices)",
        "self.sold.extend(each + k for each in self.prices)",
        "self.sold += sorted(self.prices)[: len(self.prices)]",
        "if self.products and self.products[k].cents > 1: raise ValueError",
    ],
)
def test_reading_makes_no_state(body: str) -> None:
    cls = with_command(body)
    copied(member(cls(1)), member(shop := cls(2)))
    assert vars(shop) == vars(Shop(2))


class Tariff:
    def __init__(self, fee: int) -> None:
        self.fee = fee


@pytest.mark.parametrize(
    "make", [lambda fee: {"oar": fee}, lambda fee: dict.fromkeys(map(str, range(12_000)), fee), Tariff]
)
def test_another_setting_is_other_code_for_a_replay(make: Any) -> None:
    class Charging(StateMachine):
        total: int = 0

        def __init__(self, fee: int) -> None:
            self.fees = make(fee)

        @command
        def is_free(self) -> bool:
            return not self.fees

    same, also, other = (survey_code(member(Charging(fee))).code.whole for fee in (1, 1, 2))
    assert same == also != other


def test_a_setting_with_another_value_than_at_the_snapshot_is_logged(caplog: Any) -> None:
    with closing(member(Shop(1)).capture()) as capture:
        chunks = [*capture.chunks()]
    for limit in (1, 2):
        (shop := Shop(1)).limit = limit
        checked = CheckedMachine(member(shop), None)
        with caplog.at_level(logging.INFO, "oarlock"):
            checked.install(checked.prepare(chunks), 1)
        assert caplog.text.count("has changed since") == caplog.text.count("setting limit") == limit - 1


CHANCE = """
import dataclasses, random, secrets, time, uuid
from random import choice as pick
from oarlock import StateMachine

def new_key(): return secrets.token_hex()

class Key:
    def __init__(self): self.text = new_key()

class Vault(StateMachine):
    salt: str | list[int]
    limit: int

    def __init__(self, limit):
        self.limit = limit
        self.users = None
        {}

    def _new_salt(self): return new_key()
    def _set_up(self): self.salt = str(time.time_ns())

@dataclasses.dataclass
class Generated(StateMachine):
    limit: int
    salt: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
"""


@pytest.mark.parametrize(
    ("name", "statement"),
    [
        ("Vault", "self.salt = uuid.uuid4().hex"),
        ("Vault", "self.users, self.salt = None, new_key()"),
        ("Vault", "text = new_key(); self.other = None; self.salt = text"),
        ("Vault", "self.salt = ''.join(pick('abcdef') for _ in range(30))"),
        ("Vault", "self.salt = [*range(50)]; random.shuffle(self.salt)"),
        ("Vault", "self.salt = self._new_salt()"),
        ("Vault", "self.salt = Key().text"),
        ("Vault", "self._set_up()"),
        ("Generated", "pass"),
    ],
)
def test_what_init_draws_by_chance_or_from_the_clock_is_state(
    monkeypatch: pytest.MonkeyPatch, name: str, statement: str
) -> None:
    monkeypatch.setitem(sys.modules, "vault", module := ModuleType("vault"))
    exec(compile(CHANCE.format(statement), "vault.py", "exec", dont_inherit=True), vars(module))
    first, second = (getattr(module, name)(limit) for limit in (1, 2))
    copied(member(first), member(second))
    assert (second.salt, second.limit) == (first.salt, 2)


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


def test_a_constant_that_the_program_has_changed_keeps_the_log_and_its_value() -> None:
    class Notifying(Shop):
        def __init__(self) -> None:
            super().__init__()
            self.on_sale: Any = None

    adapter = member(shop := Notifying())
    shop.on_sale = print
    with pytest.raises(CaptureFailed, match="on_sale"):
        adapter.capture()
    call(adapter, "sell", "oar")
    copied(member(Notifying()), adapter)
    assert (shop.on_sale, shop.sold) == (print, [])


class Passing(Equipped):
    @command
    def show(self) -> None:
        print(self.report, self.actions)
        self.report.host = "elsewhere"


class Waiting(Equipped):
    def __init__(self) -> None:
        super().__init__()
        self.ready = threading.Event()


class Replacing(Equipped):
    @command
    def renew(self) -> None:
        self.lock = threading.Lock()


class Locking(Equipped):
    @command
    def close(self) -> bool:
        return self.lock.acquire(blocking=False)


class Sharing(Equipped):
    notes: ClassVar[list[str]] = []

    @command
    def note(self) -> None:
        self.notes.append("")


@pytest.mark.parametrize("deployed", [Passing, Waiting, Replacing, Locking, Sharing])
def test_doubt_about_new_code_keeps_the_log_but_lets_a_snapshot_load(deployed: Any) -> None:
    call(source := member(Equipped()), "act", "sell")
    copied(source, target := member(deployed()))
    assert call(target, "act", "sell") == (2, 2)
    assert target.backend.no_snapshots
    assert not target.can_snapshot


def test_a_cached_property_that_commands_fill_keeps_the_log() -> None:
    class Remembering(Equipped):
        @cached_property
        def seen(self) -> set[str]:
            return set(self.sold)

        @command
        def see(self, item: str) -> None:
            self.seen.add(item)

    call(adapter := member(Remembering()), "sell", "oar")
    call(adapter, "see", "oar")
    adapter.capture().close()
    call(adapter, "see", "sail")
    with pytest.raises(CaptureFailed, match="attribute seen"):
        adapter.capture()


def test_a_class_that_0_3_cannot_snapshot_has_none_before_level_3_unless_it_had_one() -> None:
    adapter = member(Equipped(), level=2)
    assert LIVE in state_sums(adapter)
    with pytest.raises(CaptureFailed, match="needs a higher feature level"):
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


def test_annotations_that_python_computes_lazily_are_no_code_of_a_command() -> None:
    source = "class Lazy(Shop):\n    rate: int\n    def __init__(self, n): Shop.__init__(self); self.rate = n"
    scope = {"Shop": Shop, "__name__": __name__}
    exec(compile(source, "lazy.py", "exec", dont_inherit=True), scope)
    copied(member(scope["Lazy"](1)), member(shop := scope["Lazy"](2)))
    assert shop.rate == 2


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


class Iterating(Written):
    def __init__(self) -> None:
        self.counts, self.changed = {}, iter([1])


class PartlyTyped(Written):
    later: Undefined  # noqa: F821


class Underivable(Written):
    counts: ClassVar[Any]


def test_a_new_restore_does_not_take_the_attributes_for_its_own_data() -> None:
    (source := member(Tally())).machine.counts["a"] = 1
    for cls, counts in (
        (Written, {"a": 1}),
        (PartlyTyped, {"a": 1}),
        (Iterating, {"a": 1}),
        (Migrating, {"A": 1}),
    ):
        copied(source, member(tally := cls()))
        assert tally.counts == counts
    with pytest.raises(IncompatibleCode, match="accept a dictionary of attributes"):
        copied(source, member(Underivable()))
