"""A restored member has an integer, or an enum member, wherever the others have one."""

import enum
from decimal import Decimal
from pathlib import Path
from typing import Any

import pydantic
import pytest

import oarlock
from oarlock.library.versions import features
from oarlock.machine import CaptureFailed
from oarlock.machine.levels import Since
from tests.machine.encoding.test_losses import machine as machine
from tests.machine.evolution.edits import Version, data, model, record
from tests.machine.snapshots.test_streaming import loaded, snapshot_of, started
from tests.unused import unused_url

NUMBERS = "x: Decimal", "y: dict[str, list[Decimal]]", "z: set[Decimal]"


@pytest.mark.parametrize(
    ("source", "build"),
    [(data(*NUMBERS), "Row"), (model(*NUMBERS), "Row.model_construct")],
    ids=["data", "model"],
)
def test_a_number_in_the_place_of_a_decimal_keeps_its_class(source: str, build: str, machine: str) -> None:
    row = build + "(x=0, y={'a': [1, Decimal(2), 0.5], 'b': [sum([])]}, z={1, Decimal(2)})"
    old = Version(source, machine, level=3).fill(*[row] * 5)
    assert repr(Version(source, machine).load(snapshot_of(old.adapter)).rows) == repr(old.rows)


def test_an_integer_becomes_a_decimal_if_a_restore_counts_on_that() -> None:
    class Till(oarlock.StateMachine):
        def __init__(self) -> None:
            self.total = Decimal(5)

        def snapshot(self) -> Any:
            return [int(self.total)]

        def restore(self, state: list[Decimal]) -> None:
            [self.total] = state

    assert type(loaded(Till(), snapshot_of(started(Till()))).machine.total) is Decimal


def orders(kind: str) -> str:
    fields = "x: Status", "y: dict[Status, list[Status]]", "z: set[Status]"
    members = {"NEW": 1, "PAID": 2} if kind == "IntEnum" else {"NEW": "new", "PAID": "paid"}
    return f"Status = enum.{kind}('Status', {members})\n" + record(
        "class Row(BaseModel, use_enum_values=True)", *fields
    )


PAID = "Row.model_construct(x=Status.PAID, y={Status.NEW: [Status.NEW.value, Status.PAID]}, z={Status.NEW})"


@pytest.mark.parametrize("kind", ["Enum", "StrEnum", "IntEnum"])
def test_an_enum_member_in_the_place_of_its_value_stays_a_member(kind: str, machine: str) -> None:
    old = Version(orders(kind), machine).fill(PAID, "Row(x=Status.NEW, y={}, z=[])", PAID)
    assert repr(Version(orders(kind), machine).load(snapshot_of(old.adapter)).rows) == repr(old.rows)


@pytest.mark.parametrize("kind", ["Enum", "StrEnum"])
def test_no_snapshot_at_level_3_has_such_a_member(kind: str) -> None:
    with pytest.raises(CaptureFailed, match="needs a higher feature level") as failure:
        snapshot_of(Version(orders(kind), level=3).fill(PAID).adapter)
    assert "caches" not in str(failure.value)


class Status(enum.Enum):
    NEW = "new"
    PAID = "paid"


class Order(pydantic.BaseModel, use_enum_values=True):
    status: Status


class Shop(oarlock.StateMachine):
    order: Order | None = None
    total: Decimal = 0

    @oarlock.command
    def pay(self) -> None:
        self.order = Order(status=Status.NEW)
        self.order.status = Status.PAID
        self.total += 100


@pytest.mark.slow
async def test_a_member_enables_what_its_first_snapshot_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = {"name": "a", "data_dir": tmp_path, "initial_cluster": f"a={unused_url()}"}
    with monkeypatch.context() as patch:
        patch.setattr(features, "LEVEL", Since.TAGS)
        async with oarlock.Replica(Shop(), **options) as replica:
            await replica.submit(Shop.pay)
            with pytest.raises(oarlock.StorageError, match="needs a higher feature level"):
                await replica.snapshot()
    async with oarlock.Replica(Shop(), auto_upgrade=False, **options) as replica:
        await replica.snapshot()
    async with oarlock.Replica(shop := Shop(), **options) as replica:
        assert replica.status().snapshot.index
        assert (shop.order.status, repr(shop.total)) == (Status.PAID, "100")
