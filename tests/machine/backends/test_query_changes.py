"""A query leaves no change in the attributes that commands use."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from operator import attrgetter
from typing import Any

import pytest

import oarlock
from oarlock import StateMachine, UsageError, command
from oarlock.batteries import Dict
from oarlock.library.consistency.replay_check import state_sums
from oarlock.library.methods import Methods
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import QueryClock
from oarlock.machine.levels import LEVEL
from oarlock.machine.snapshots.state_sums import SumKey
from oarlock.machine.values.calls import encode_query, prepare_query, run_query


class Bank(StateMachine, caches=["memo"]):
    balances: defaultdict[str, int]
    recent: OrderedDict[str, int]
    log: list[str]
    closed: set[str]
    rate: Decimal
    serial: int = 0
    hits: int = 0

    def __init__(self) -> None:
        self.balances = defaultdict(int, bob=1)
        self.recent = OrderedDict(bob=1, eve=2)
        self.log, self.closed, self.rate = ["opened"], set(), Decimal(1)
        self.memo: dict[str, int] = {}

    @command
    def deposit(self, name: str) -> None:
        self.serial += 1
        self.balances[name] += int(self.rate)
        self.recent[name] = self.serial
        self.closed.discard(name)
        self._note(name)

    def _note(self, name: str) -> None:
        self.log.append(name)
        self.memo.clear()


class Branch(StateMachine):
    bank: Bank

    def __init__(self) -> None:
        self.bank = Bank()


def member(machine: StateMachine) -> MachineAdapter:
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(LEVEL)
    return adapter


def ask(adapter: MachineAdapter, query: Callable[[], Any]) -> Any:
    return adapter.read(query, QueryClock(0))


def add_in_front(bank: Bank) -> None:
    bank.recent["ann"] = 3
    bank.recent.move_to_end("ann", last=False)


@pytest.mark.parametrize("make", [Bank, Branch])
@pytest.mark.parametrize(
    "query",
    [
        lambda bank: bank.balances["ann"] + bank.balances["eve"],
        lambda bank: setattr(bank, "serial", 7),
        lambda bank: setattr(bank, "rate", Decimal(2)),
        lambda bank: setattr(bank, "log", []),
        lambda bank: delattr(bank, "rate"),
        lambda bank: bank.closed.add("ann"),
        add_in_front,
    ],
)
def test_a_change_is_undone_and_the_attribute_is_still_compared(make: type, query: Any) -> None:
    adapter = member(machine := make())
    bank, sums = getattr(machine, "bank", machine), state_sums(adapter)
    ask(adapter, lambda: query(bank))
    assert vars(bank) == vars(Bank())
    assert state_sums(adapter) == sums


def test_only_an_undone_assignment_is_reported() -> None:
    adapter = member(bank := Bank())
    ask(adapter, lambda: bank.balances["ann"])
    assert not adapter.backend.surprises
    ask(adapter, lambda: setattr(bank, "log", []))
    [warning] = adapter.backend.surprises.values()
    assert "a query assigns the attribute log, which commands use" in warning


def test_a_query_keeps_its_result_or_its_exception() -> None:
    adapter = member(bank := Bank())
    assert ask(adapter, lambda: bank.balances["ann"] + 5) == 5
    with pytest.raises(ZeroDivisionError):
        ask(adapter, lambda: 1 / bank.balances["ann"])
    assert bank.balances == {"bob": 1}


@pytest.mark.parametrize("make", [Bank, Branch])
def test_caches_and_attributes_that_no_command_uses_keep_their_changes(make: type) -> None:
    adapter = member(machine := make())
    bank = getattr(machine, "bank", machine)

    def query() -> int:
        bank.hits += 1
        return bank.memo.setdefault("ann", bank.balances.get("ann", 0))

    ask(adapter, query)
    assert (bank.hits, bank.memo, bank.balances) == (1, {"ann": 0}, {"bob": 1})
    [warning] = adapter.backend.surprises.values()
    assert "hits, so the members do not compare it" in warning
    compared = " ".join(state_sums(adapter))
    assert ("hits" in compared, "balances" in compared) == (False, True)


@pytest.mark.parametrize(
    ("name", "query"),
    [("log", lambda bank: bank.log.insert(0, "asked")), ("balances", lambda bank: bank.balances.pop("bob"))],
)
def test_a_query_fails_if_its_change_cannot_be_undone(name: str, query: Any) -> None:
    adapter = member(bank := Bank())
    with pytest.raises(UsageError, match=f"changed {name}, which commands use, and that cannot be undone"):
        ask(adapter, lambda: query(bank))
    assert f"|{name}" in state_sums(adapter), "the majority is to repair this member"


@pytest.mark.parametrize("make", [Bank, Branch])
def test_an_undo_covers_the_flags_and_caches_that_the_query_has_set(make: type) -> None:
    adapter = member(machine := make())
    bank = getattr(machine, "bank", machine)

    def query() -> int:
        if not (bank.hits or bank.memo or hasattr(machine, "is_built")):
            bank.recent["ann"] = 3
            bank.hits = bank.memo["built"] = machine.is_built = 1
        return len(bank.recent)

    assert [ask(adapter, query), ask(adapter, query)] == [3, 3]
    assert vars(bank) == vars(Bank())


def test_nothing_is_undone_if_a_flag_would_stay() -> None:
    adapter = member(bank := Bank())
    bank.built = {"bob"}

    def query() -> int:
        if "ann" not in bank.built:
            bank.recent["ann"] = 3
            bank.built.add("ann")
        return len(bank.recent)

    with pytest.raises(UsageError, match=r"changed recent, which commands use, .* the size of built"):
        ask(adapter, query)
    assert ask(adapter, query) == 3
    assert "|recent" in state_sums(adapter), "the majority is to repair this member"


def test_an_attribute_that_queries_change_has_a_member_repaired_only_once() -> None:
    adapter = member(bank := Bank())
    ask(adapter, lambda: bank.balances["ann"])
    adapter.backend.note_outvoted([SumKey("", "log")])
    assert {"|log", "|balances"} <= state_sums(adapter).keys()
    adapter.backend.note_outvoted([SumKey("", "log"), SumKey("", "balances")])
    assert {"|log", "|balances"} & state_sums(adapter).keys() == {"|log"}


def test_a_command_that_computes_names_makes_no_query_fail() -> None:
    class Generic(StateMachine):
        stock: dict[str, int]
        asked: list[str]

        def __init__(self) -> None:
            self.stock, self.asked = {"oar": 1}, ["sail"]

        @command
        def put(self, table: str, key: str) -> None:
            getattr(self, table)[key] = 1

    adapter = member(machine := Generic())
    ask(adapter, lambda: machine.stock.setdefault("sail", 0))
    ask(adapter, lambda: machine.asked.append("oar"))
    assert (machine.stock, machine.asked) == ({"oar": 1}, ["sail", "oar"])


def test_a_command_that_computes_the_names_of_other_objects_leaves_local_attributes_alone() -> None:
    class Sales(StateMachine):
        def __init__(self) -> None:
            self.orders: list[Any] = []
            self.counted = 0

        @command
        def edit(self, field: str, value: int) -> None:
            setattr(self.orders[0], field, value)
            self.orders.sort(key=attrgetter(field))

    adapter = member(sales := Sales())
    ask(adapter, lambda: setattr(sales, "counted", 1))
    assert sales.counted == 1


def test_the_internals_of_a_battery_are_left_alone() -> None:
    adapter = member(table := Dict[str, int]())
    ask(adapter, lambda: setattr(table, "_replaced_values", []))
    assert not adapter.backend.surprises


@dataclass
class Tally:
    total: int = 0

    def record(self, amount: int) -> None:
        self.total += amount


class Shop(StateMachine):
    """Each query returns how many oars were sold."""

    def __init__(self) -> None:
        self.pending, self.queue, self.unseen = ["oar"], deque(["oar"]), 1
        self.prices = defaultdict(lambda: 1, sail=2)
        self.totals, self.tally, self.total = Counter(oar=0, sail=1), Tally(), 0
        self.index: dict[str, int] | None = None
        self.counted = 0

    @command
    def sell(self, item: str) -> int:
        self.pending.append(item)
        self.queue.append(item)
        self.unseen += 1
        self.index = None
        return self.prices[item] + self.total

    @oarlock.query
    def by_item(self) -> int:
        for item in self.pending:
            self.totals[item] += 1
        self.pending = []
        return self.totals["oar"]

    @oarlock.query
    def with_a_new_key(self) -> int:
        for item in (*self.pending, "mast"):
            self.totals[item] = self.totals.get(item, 0) + 1
        self.pending = []
        return self.totals["oar"]

    @oarlock.query
    def with_an_operator(self) -> int:
        self.totals += Counter(self.pending)
        self.pending = []
        return self.totals["oar"]

    @oarlock.query
    def through_a_variable(self) -> int:
        totals, items, self.pending = self.totals, self.pending, []
        totals.update(items)
        return totals["oar"]

    @oarlock.query
    def through_a_helper(self) -> int:
        self.tally.record(self.unseen)
        self.unseen = 0
        return self.tally.total

    @oarlock.query
    def through_a_new_list(self) -> int:
        tallies = [self.tally]
        tallies[0].total += self.unseen
        self.unseen = 0
        return self.tally.total

    @oarlock.query
    def from_a_deque(self) -> int:
        while self.queue:
            self.total += self.queue.popleft() == "oar"
        return self.total

    @oarlock.query
    def into_a_scalar(self) -> int:
        self.total += len(self.pending)
        self.pending = []
        return self.total

    @oarlock.query
    def from_a_lazy_index(self) -> int:
        if self.index is None:
            self.index = {}
            items = sorted(self.pending)
            items.append("mast")
            for item in items:
                self.index[item] = self.index.get(item, 0) + 1
        return self.index["oar"]

    @oarlock.query
    def with_a_local_cursor(self) -> int:
        for item in self.pending[self.counted :]:
            self.totals[item] += self.prices[item]
        self.counted = len(self.pending)
        return self.totals["oar"]


@pytest.mark.parametrize(
    "method",
    [
        Shop.by_item,
        Shop.with_a_new_key,
        Shop.with_an_operator,
        Shop.through_a_variable,
        Shop.through_a_helper,
        Shop.through_a_new_list,
        Shop.from_a_deque,
    ],
)
def test_a_query_that_drains_a_queue_into_totals_fails_and_counts_nothing_twice(method: Any) -> None:
    adapter, plain = member(shop := Shop()), Shop()
    run = prepare_query(shop, method, (), {})
    with pytest.raises(UsageError, match=r"cannot be undone, because .*: move the change to a command"):
        ask(adapter, run)
    with suppress(UsageError):
        assert ask(adapter, run) == 1
    assert [method(plain), method(plain)] == [1, 1]
    assert (shop.totals, shop.tally, shop.total) == (plain.totals, plain.tally, plain.total)


@pytest.mark.parametrize("method", [Shop.into_a_scalar, Shop.from_a_lazy_index, Shop.with_a_local_cursor])
def test_a_query_is_judged_by_its_own_code_however_it_is_called(method: Any) -> None:
    adapter = member(shop := Shop())
    assert ask(adapter, prepare_query(shop, method, (), {})) == 1
    assert ask(adapter, partial(run_query, shop, method, (), {})) == 1
    assert ask(adapter, Methods(adapter).prepare_query(encode_query(shop, method, (), {})).run) == b"\x01"
    assert (shop.pending, shop.prices, shop.index, shop.total) == (["oar"], {"sail": 2}, None, 0)


def test_the_keys_of_a_lookup_are_removed_even_if_the_other_changes_stay() -> None:
    class Audited(Bank):
        @oarlock.query
        def report(self, name: str) -> dict[str, int]:
            self.hits += 1
            found = self.balances.copy()
            found[name] = self.balances[name]
            return dict(found)

    adapter = member(bank := Audited())
    assert ask(adapter, prepare_query(bank, Audited.report, ("ann",), {})) == {"bob": 1, "ann": 0}
    assert (bank.balances, bank.hits) == ({"bob": 1}, 1)


@pytest.mark.parametrize("attribute", ["index", "memo"])
def test_a_query_may_fill_a_cache_that_commands_only_reset(attribute: str) -> None:
    class Orders(StateMachine):
        orders: list[str]
        memo: dict[str, int]
        index: dict[str, list[int]] | None

        def __init__(self) -> None:
            self.orders, self.memo, self.index = ["oar"], {"sail": 0}, None

        @command
        def add(self, item: str) -> None:
            self.orders.append(item)
            self.index = None
            self.memo.clear()

        def _grouped(self) -> dict[str, list[int]]:
            groups: dict[str, list[int]] = {}
            for place, item in enumerate(self.orders):
                places = groups.setdefault(item, [])
                places.append(place)
            return groups

        @oarlock.query
        def by_index(self) -> int:
            if self.index is None:
                self.index = self._grouped()
            return len(self.index["oar"])

        @oarlock.query
        def by_memo(self) -> int:
            if "oar" not in self.memo:
                self.memo["oar"] = len(self._grouped()["oar"])
            return self.memo["oar"]

    adapter = member(orders := Orders())
    assert ask(adapter, prepare_query(orders, getattr(Orders, f"by_{attribute}"), (), {})) == 1
    [warning] = adapter.backend.surprises.values()
    assert f"{attribute}, so the members do not compare it" in warning
