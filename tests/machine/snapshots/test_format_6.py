"""A stored snapshot of format 6, which feature level 4 writes, opens with the exact state of its writer.

Format 7 only differs in its level. The files stand for users' data, and never change.
"""

import enum
from decimal import Decimal
from pathlib import Path

import pydantic
import pytest

import oarlock
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.levels import Since

STORED = Path(__file__).parents[1]


class Status(enum.Enum):
    NEW = "new"
    PAID = "paid"


class Order(pydantic.BaseModel, use_enum_values=True):
    status: Status
    notes: list[str]

    @pydantic.field_validator("notes")
    @classmethod
    def keep_latest(cls, notes: list[str]) -> list[str]:
        return notes[-1:]


class Shop(oarlock.StateMachine):
    order: Order | None = None
    total: Decimal = 0

    @oarlock.command
    def pay(self) -> None:
        """Lead to the stored state."""
        self.order = Order(status=Status.NEW, notes=["ordered"])
        self.order.status = Status.PAID
        self.order.notes.append("paid")
        self.total += 100


@pytest.mark.parametrize(("number", "level"), [(6, Since.EXACT_STATES), (7, Since.STATEMENTS)])
def test_a_snapshot_keeps_an_integer_an_enum_member_and_what_a_validator_would_drop(
    number: int, level: int
) -> None:
    adapter = MachineAdapter(shop := Shop())
    adapter.install(adapter.prepare([(STORED / f"format-{number}.snapshot").read_bytes()]), 100)
    assert adapter.extensions.level == level
    assert repr(shop.total) == "100"
    assert (shop.order.status, shop.order.notes) == (Status.PAID, ["ordered", "paid"])
