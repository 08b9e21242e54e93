"""Calls between members whose classes differ: defaults fail none, and no command loses its result."""

from dataclasses import dataclass
from typing import Any

import pydantic
import pytest

import oarlock
from oarlock.machine.execution.on_leader import forwarded
from oarlock.machine.values.calls import Call
from oarlock.runtime.startup import connected
from tests.library.deployment.test_deployment import Shops, shops  # noqa: F401
from tests.polling import PATIENCE, until


class Order(pydantic.BaseModel, extra="forbid"):
    cents: int


class RushOrder(pydantic.BaseModel, extra="forbid"):
    cents: int
    rush: bool = False


@dataclass
class Receipt:
    number: int


@dataclass
class TaxedReceipt:
    number: int
    tax: int


class Objects(oarlock.StateMachine):
    total: int = 0

    def add(self) -> int:
        self.total += 1
        return self.total

    @oarlock.query
    def count(self) -> int:
        return self.total


class Tables(oarlock.SqliteMachine):
    schema = "create table sales (number integer primary key)"

    def add(self) -> int:
        return self.db.execute("insert into sales default values").lastrowid

    @oarlock.query
    def count(self) -> int:
        return self.db.execute("select count(*) from sales").fetchone()[0]


def tills(base: Any, version: int = 1) -> tuple[Any, Any]:
    class Till(base):
        @oarlock.command
        def sell(self, orders: list[Order], note: str = "", *, paid: bool = False) -> Order:
            return Order(cents=self.add())

        @oarlock.query
        def quote(self, order: Order, low: int = 0, high: int = 9) -> Order:
            return order

        @oarlock.command
        def bill(self) -> Receipt:
            return Receipt(self.add())

        @oarlock.command
        def bill_all(self, count: int) -> list[Receipt]:
            return [Receipt(self.add())][:count]

    class NewTill(base, version=version):
        @oarlock.command
        def sell(
            self, orders: list[RushOrder], note: str = "", *, paid: bool = False, tip: int = 0
        ) -> RushOrder:
            return RushOrder(cents=self.add())

        @oarlock.query
        def quote(self, order: RushOrder, low: int = 0, high: int = 9, tip: int = 0) -> RushOrder:
            return order

        @oarlock.command
        def bill(self) -> TaxedReceipt:
            return TaxedReceipt(self.add(), 0)

        @oarlock.command
        def bill_all(self, count: int) -> list[TaxedReceipt]:
            return [TaxedReceipt(self.add(), 0)][:count]

        @oarlock.query
        def takings(self) -> int:
            return 0

    return Till, NewTill


async def use_defaults(caller: Any, kind: Any, order: Any) -> None:
    before = await caller.query(kind.count)
    assert await caller.submit(kind.sell, [order(cents=1)], paid=True) == order(cents=before + 1)
    assert await caller.query(kind.quote, order(cents=1), high=5) == order(cents=1)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("base", "version", "build"),
    [(Objects, 1, None), (Objects, 1, False), (Tables, 1, None), (Tables, 2, None)],
)
async def test_new_defaults_fail_no_call(shops: Shops, base: Any, version: int, build: Any) -> None:  # noqa: F811
    old, new = tills(base, version)
    await shops.start("abc", old, build=build)
    await use_defaults(shops["a"], old, Order)
    await shops.deploy("a", new, build=build)
    for name in "ab":
        async with oarlock.connect(new, shops.urls[name], request_timeout=PATIENCE) as client:
            await use_defaults(client, new, RushOrder)
    await use_defaults(shops["a"], new, RushOrder)
    for orders, tip in ([RushOrder(cents=1, rush=True)], 0), ([], 1):
        with pytest.raises(oarlock.WrongVersion):
            await shops["a"].submit(new.sell, orders, tip=tip)
    await shops.deploy("b", new, build=build)
    if base is Tables and version == 1:
        await shops["c"].transfer_leadership("a")
    await use_defaults(shops["c"], old, Order)
    await use_defaults(shops["a"], new, RushOrder)
    async with oarlock.connect(old, shops.urls["a"], request_timeout=PATIENCE) as client:
        await use_defaults(client, old, Order)


def editors(base: Any) -> tuple[Any, Any]:
    class Editor(base):
        @oarlock.command
        def patch(self, order: Order) -> list[str]:
            return sorted(order.model_fields_set)

    class NewEditor(base):
        @oarlock.command
        def patch(self, order: RushOrder) -> list[str]:
            return sorted(order.model_fields_set)

    return Editor, NewEditor


@pytest.mark.slow
@pytest.mark.parametrize(("base", "build"), [(Objects, False), (Tables, None)])
async def test_a_default_stays_set_if_the_executing_code_has_it(shops: Shops, base: Any, build: Any) -> None:  # noqa: F811
    (old, new), order = editors(base), RushOrder(cents=1, rush=False)
    await shops.start("abc", old, build=build)
    await shops.deploy("ab", new, build=build)
    if base is Tables:
        for leader, fields in ("c", ["cents"]), ("a", ["cents", "rush"]):
            await shops["b"].wait_for_leader()
            if shops["b"].leader != leader:
                await shops[shops["b"].leader].transfer_leadership(leader)
            await until(lambda: shops["b"].leader == leader)  # noqa: B023
            assert await shops["b"].submit(new.patch, order) == fields
    await shops.stop("c")
    await until(lambda: len(connected(shops["b"].status()) - {shops["b"].status().id}) == 1)
    assert await shops["b"].submit(new.patch, order) == ["cents", "rush"]


@pytest.mark.slow
@pytest.mark.parametrize("base", [Objects, Tables])
async def test_a_forwarded_command_whose_result_is_unreadable_has_no_effect(shops: Shops, base: Any) -> None:  # noqa: F811
    old, new = tills(base, 2)
    await shops.start("abc", old, build=None)
    assert await shops["a"].submit(old.bill) == Receipt(1)
    await shops.deploy("a", new, build=None)
    canary = shops["a"]
    await until(lambda: canary.health().refuses)
    assert canary.health() == ({"health": "true", "reason": "", "refuses": "bill, bill_all, takings"}, 200)
    assert shops["b"].health().refuses == ()
    async with oarlock.connect(new, shops.urls["b"], request_timeout=PATIENCE) as client:
        for caller in (canary, client):
            with pytest.raises(oarlock.WrongVersion, match="TaxedReceipt needs a value for 'tax'"):
                await caller.submit(new.bill)
    if base is Tables:
        with pytest.raises(oarlock.WrongVersion, match=r"was undone.*TaxedReceipt needs a value for 'tax'"):
            await canary.submit(new.bill_all, 1)
    assert await canary.query(new.count) == 1
    assert await canary.submit(new.bill_all, 0) == []
    async with oarlock.connect(old, shops.urls["b"], request_timeout=PATIENCE) as client:
        assert await client.submit(old.bill_all, 1) == [Receipt(3)]
    await shops.deploy("b", new, build=None)
    await until(lambda: not canary.health().refuses)
    assert await canary.submit(new.bill) == TaxedReceipt(4, 0)


def test_the_forwarder_follows_the_last_field_of_a_call() -> None:
    assert len(Call.__struct_fields__) == forwarded.PLACE
