"""`Parts`, type arguments, and values that are kept exactly."""

from collections import deque
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, Generic, TypeVar
from uuid import UUID

import msgspec
import pytest

import oarlock
from oarlock.batteries import Counter, Dict, List, Locks, Parts, Queue, Set
from oarlock.errors import UsageError
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import Command, at
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.parts import name_of_part
from oarlock.machine.values.calls import encode_call, run_query
from tests.batteries.restoring import restored
from tests.machine.snapshots.test_snapshot import apply as apply_calls
from tests.machine.snapshots.test_snapshot import copied
from tests.machine.snapshots.test_streaming import started
from tests.polling import PATIENCE
from tests.unused import unused_url

T = TypeVar("T")
PARTY = datetime(2026, 12, 31, 23, 30, tzinfo=timezone(timedelta(hours=5)))


@dataclass(frozen=True)
class Price:
    amount: Decimal
    since: datetime


class Item(msgspec.Struct):
    id: UUID
    prices: list[Price]


class Shop(Parts):
    def __init__(self) -> None:
        self.items = Dict[UUID, Item]()
        self.orders = Queue[Price]()
        self.anything = Dict[str, Any]()
        self.locks = Locks()

    @oarlock.command
    def offer(self, item: Item) -> None:
        self.items[item.id] = item
        self.orders.put(item.prices[0])


ITEM = Item(UUID(int=7), [Price(Decimal("1.50"), PARTY)])


def test_objects_are_kept_exactly_as_arguments_in_snapshots_and_as_results() -> None:
    shop = Shop()
    adapter = MachineAdapter(shop)
    adapter.apply([Command(1, 1, encode_call(Shop.offer, (ITEM,), {}, shop))], 1)
    copy = restored(shop)
    for each in (shop, copy):
        assert run_query(each.items, Dict.get, (ITEM.id,), {}) == ITEM
        assert str(each.items[ITEM.id].prices[0]) == str(ITEM.prices[0])  # also the time zone
        with at(0):
            assert str(each.orders.get().item) == str(ITEM.prices[0])


@pytest.mark.slow
@pytest.mark.parametrize("key", [Price(Decimal(1), PARTY), (1, "a"), PARTY, UUID(int=1)], ids=repr)
def test_keys_can_be_objects(key: Any) -> None:
    kind = tuple[int, str] if type(key) is tuple else type(key)
    for battery in (Dict[kind, int](), Set[kind](), Counter[kind]()):
        battery.set(key, 1) if isinstance(battery, Dict) else battery.add(key)
        assert [*map(str, restored(battery))] == [str(key)]


def test_values_that_would_change_are_refused_with_a_way_out() -> None:
    class Plain:
        """Its objects cannot be encoded."""

    for battery, value, message in (
        (Dict[str, Any](), Decimal(1), "Decimal would become str: annotate it as Decimal"),
        (Dict[str, Any](), PARTY, "annotate it as datetime, or pass it in UTC"),
        (Dict[str, list[object]](), [Decimal(1)], "Decimal would become str"),
        (Dict[str, int](), "5", "Expected `int`, got `str`"),
        (
            Dict[str, Any](),
            Plain(),
            "Plain cannot be stored: use plain data, a dataclass, .* or a Pydantic model",
        ),
    ):
        with pytest.raises(UsageError, match=message):
            battery["a"] = value
        assert not len(battery)


def test_methods_can_be_named_with_the_types_of_their_values() -> None:
    stock = Dict[str, int]()
    MachineAdapter(stock).apply([Command(1, 1, encode_call(Dict[str, int].set, ("oar", 5), {}, stock))], 1)
    assert run_query(stock, Dict[str, int].get, ("oar",), {}) == 5


def test_a_battery_keeps_a_copy() -> None:
    tags = ["a"]
    stock = Dict[str, list[str]]()
    stock["oar"] = tags
    tags.append("b")
    assert stock["oar"] == ["a"]


def test_a_subclass_can_determine_the_types() -> None:
    class Named(Dict[str, T], Generic[T]):
        pass

    class Prices(Named[Decimal]):
        pass

    for prices in (Prices(), Named[Decimal]()):
        prices["a"] = Decimal("1.50")
        assert restored(prices)["a"] == Decimal("1.50")
        with pytest.raises(UsageError):
            prices["a"] = PARTY


def test_state_outside_the_parts_is_refused() -> None:
    class Wrong(Parts):
        def __init__(self) -> None:
            self.total = 0

    with pytest.raises(UsageError, match=r"Wrong\.total cannot be of type int, because a snapshot"):
        Wrong()
    with pytest.raises(UsageError, match="cannot be replaced"):
        Shop().locks = Locks()


def test_a_new_version_can_add_and_retire_parts() -> None:
    class Old(Parts):
        def __init__(self) -> None:
            self.names = List[str]()
            self.gone = List[str]()

    class New(Parts, retired={"gone": 1}):
        def __init__(self) -> None:
            self.added = List[str]()
            self.names = List[str]()

    old, new = Old(), New()
    old.names.append("ann")
    target = MachineAdapter(new)
    target.install(target.prepare(MachineAdapter(old).capture().chunks()), 1)
    assert (new.names.copy(), new.added.copy()) == (["ann"], [])


def test_only_a_part_of_the_same_machine_can_be_addressed() -> None:
    shop = Shop()
    assert name_of_part(shop, shop.orders) == "orders"
    with pytest.raises(UsageError, match=r"this Queue is not a part of the Shop .* items, orders"):
        name_of_part(shop, Shop().orders)


def test_time_counts_in_parts_as_in_the_whole_machine() -> None:
    shop = Shop()
    adapter = MachineAdapter(shop)
    for index, (owner, time) in enumerate((("ann", 1000), ("bob", 5999), ("bob", 6000)), 1):
        data = encode_call(Locks.acquire, ("a", owner, 5.0), {}, shop.locks, prefix="locks.")
        adapter.apply([Command(index, 1, data, time=time)], index)
        assert shop.locks.holder("a").owner == ("ann" if time < 6000 else "bob")
    assert shop.locks.holder("a").until == 11.0


class Inventory(oarlock.StateMachine):
    stock: dict[str, int]
    sold: deque[str]

    def __init__(self) -> None:
        self.stock, self.sold = {}, deque(maxlen=2)

    @oarlock.command
    def add(self, item: str) -> int:
        self.stock[item] = self.stock.get(item, 0) + 1
        self.sold.append(item)
        return self.stock[item]


class ComposedStore(Parts):
    def __init__(self) -> None:
        self.inventory, self.prices = Inventory(), Dict[str, int]()


class AnnotatedStore(oarlock.StateMachine):
    inventory: Inventory
    prices: Dict[str, int]

    def __init__(self) -> None:
        self.inventory, self.prices = Inventory(), Dict[str, int]()


class Chain(Parts):
    def __init__(self) -> None:
        self.store = ComposedStore()


@pytest.mark.parametrize("owner", [ComposedStore, AnnotatedStore, Chain])
def test_an_annotated_class_is_a_part(owner: Any) -> None:
    first, second = started(owner()), started(owner())
    parts = [getattr(each.machine, "store", each.machine).inventory for each in (first, second)]
    prefix = f"{name_of_part(first.machine, parts[0])}."
    calls = [encode_call(Inventory.add, (item,), {}, prefix=prefix) for item in ("oar", "oar", "rope")]
    assert apply_calls(first, *calls) == [1, 2, 1]
    apply_calls(second, encode_call(Inventory.add, ("lost",), {}, prefix=prefix))
    copied(first, second)
    assert (parts[1].stock, repr(parts[1].sold)) == (
        {"oar": 2, "rope": 1},
        "deque(['oar', 'rope'], maxlen=2)",
    )
    assert state_sums(first) == state_sums(second)
    assert apply_calls(second, calls[0]) == [3]
    second.reset()
    assert parts[1].stock == {}


def test_a_part_with_state_that_it_does_not_annotate_prevents_snapshots() -> None:
    class Counted(Inventory):
        def __init__(self) -> None:
            super().__init__()
            self.calls = 0

        @oarlock.command
        def count(self) -> None:
            self.calls += 1

    store = Parts()
    store.inventory = Counted()
    assert "add `calls: int` to the body of Counted" in MachineAdapter(store).backend.no_snapshots


def test_a_part_without_annotations_is_told_what_it_lacks() -> None:
    with pytest.raises(
        UsageError, match="annotate the attributes of StateMachine, or give it both `snapshot`"
    ):
        Parts().empty = oarlock.StateMachine()


def test_a_part_can_be_retired_with_the_name_of_its_owner() -> None:
    class Before(Parts):
        def __init__(self) -> None:
            self.stock, self.prices = Dict[str, int](), Dict[str, int]()

    class After(Parts, retired={"After.stock": 1}):
        def __init__(self) -> None:
            self.prices = Dict[str, int]()

    before, after = Before(), After()
    before.stock["oar"], before.prices["oar"] = 1, 2
    copied(started(before), started(after))
    assert after.prices.copy() == {"oar": 2}


def test_an_object_that_a_command_replaces_is_no_part() -> None:
    class Replacing(AnnotatedStore):
        @oarlock.command
        def reset(self) -> None:
            self.inventory, self.prices = Inventory(), Dict[str, int]()

    adapter = MachineAdapter(store := Replacing())
    with pytest.raises(UsageError, match="not a part"):  # Its commands would change the first object.
        name_of_part(store, store.inventory)
    assert "inventory.add" not in adapter.commands.by_name
    assert "`reset` assigns it" in adapter.backend.no_snapshots
    [warning] = adapter.backend.surprises.values()
    assert warning.startswith("`reset` assigns the attribute prices")


def test_a_command_that_calls_the_constructor_replaces_what_that_assigns() -> None:
    class Resetting(AnnotatedStore):
        @oarlock.command
        def reset(self) -> None:
            self.__init__()

    class InPlace(AnnotatedStore):
        @oarlock.command
        def reset(self) -> None:
            self.inventory.__init__()

        def __setstate__(self, state: Any) -> None:
            self.__init__()
            vars(self).update(state)

    assert "inventory.add" not in MachineAdapter(Resetting()).commands.by_name
    assert "inventory.add" in MachineAdapter(InPlace()).commands.by_name


class Renewing(AnnotatedStore):
    """Replaces a part in a way that its bytecode does not show."""

    @oarlock.command
    def renew(self, name: str) -> None:
        setattr(self, name, getattr(AnnotatedStore(), name))


@pytest.mark.slow
@pytest.mark.parametrize("in_session", [False, True])
async def test_the_commands_of_a_replaced_part_are_refused(in_session: bool) -> None:
    place = {"name": "a", "data_dir": None, "initial_cluster": {"a": unused_url()}}
    async with oarlock.Replica(store := Renewing(), **place, request_timeout=PATIENCE) as replica:
        caller = await replica.session() if in_session else replica
        for name, call in (("inventory", (Inventory.add, "oar")), ("prices", (Dict.set, "oar", 2))):
            part = caller.part(getattr(store, name))
            await part.submit(*call)
            await caller.submit(Renewing.renew, name)
            with pytest.raises(UsageError, match=f"has replaced the part {name}"):
                await part.submit(*call)


def test_a_command_in_flight_for_a_replaced_part_changes_the_new_part_as_after_a_restart() -> None:
    def apply(adapter: MachineAdapter, data: bytes) -> Any:
        index = adapter.applied_index + 1
        return adapter.apply([Command(index, 1, data, True)], index)[0]

    running, restarted = started(Renewing()), started(Renewing())
    apply(running, encode_enable(4))
    apply(running, msgspec.msgpack.encode(("renew", ["prices"])))
    copied(running, restarted)
    set_price = msgspec.msgpack.encode(("prices.set", ["oar", 2]))
    for each in (running, restarted):
        assert apply(each, set_price) is None
        assert each.machine.prices.copy() == {"oar": 2}
    running.machine.prices = None
    assert "was not run" in str(apply(running, set_price))


def test_a_battery_that_a_hook_rebuilds_keeps_its_commands() -> None:
    class Rebuilding(AnnotatedStore):
        @oarlock.after_restore
        def rebuild(self) -> None:
            before, self.prices = self.prices, Dict[str, int]()
            self.prices.update(before.copy())

    first, second = started(Rebuilding()), started(Rebuilding())
    first.machine.prices["oar"] = 1
    copied(first, second)
    second.commands.find("prices.set").method("rope", 2)
    assert second.machine.prices.copy() == {"oar": 1, "rope": 2}
