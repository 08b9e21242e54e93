"""A query stays in the member if it reads a variable that may have another value in a reader."""

import functools
import logging
import re
from dataclasses import dataclass
from typing import ClassVar

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import oarlock
from oarlock.library.shared.readers.variables import ChangingVariables
from oarlock.sqlalchemy import engine


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "item"
    name: Mapped[str] = mapped_column(primary_key=True)


@dataclass
class Line:
    total: int = 0


class Tax:
    percent = 19


class Formatter:
    def __init__(self) -> None:
        self.unit = "kg"

    def show(self, amount: int) -> str:
        return f"{amount} {self.unit}"


COLUMNS, WORD, LOG = ["name"], re.compile(r"\w+"), logging.getLogger(__name__)
SQUARES = {number: number**2 for number in range(2000)}
LIMITS = {"daily": {"orders": 5}}
FORMATTER = Formatter()
rate = 1
prices: dict[str, int] = {}


@functools.cache
def currency() -> str:
    return "EUR"


class Shop(oarlock.SqliteMachine):
    SEEN: ClassVar[set[str]] = set()

    @oarlock.command
    def configure(self, value: int) -> None:
        global rate
        rate = Tax.percent = value
        prices.clear()
        currency.cache_clear()
        self.SEEN.add("a")
        Session(engine(self)).get_one(Item, "a").name = "b"

    @oarlock.query
    def of_global(self) -> int:
        return self._rate()

    def _rate(self) -> int:
        return rate

    @oarlock.query
    def of_class(self) -> int:
        return Tax.percent

    @oarlock.query
    def of_own_class(self) -> int:
        return len(self.SEEN)

    @oarlock.query
    def of_dictionary(self) -> int:
        return prices.setdefault("a", 1)

    @oarlock.query
    def of_function(self) -> str:
        return currency()

    @oarlock.query
    def report(self) -> str:
        LOG.info("%s %s", ", ".join(COLUMNS), WORD.findall("a"))
        line = Line()
        line.total += SQUARES[3] + len(Session(engine(self)).scalars(sa.select(Item.name)).all())
        return FORMATTER.show(min(line.total, LIMITS["daily"]["orders"]))


@pytest.mark.parametrize(
    ("query", "variable"),
    [
        ("of_global", "rate"),
        ("of_class", "percent"),
        ("of_own_class", "SEEN"),
        ("of_dictionary", "prices"),
        ("of_function", "currency"),
    ],
)
def test_a_variable_that_methods_change_keeps_a_query_in_the_member(query: str, variable: str) -> None:
    assert ChangingVariables(Shop()).obstacle_to(query).startswith(f"it uses {variable},")


def test_constants_only_keep_a_query_in_the_member_once_they_have_changed(monkeypatch) -> None:
    variables = ChangingVariables(Shop())
    assert variables.obstacle_to("report") == ""
    with monkeypatch.context() as patch:
        patch.setitem(LIMITS["daily"], "orders", 6)
        assert variables.obstacle_to("report").startswith("it uses LIMITS,")
    monkeypatch.setattr(FORMATTER, "unit", "t")
    assert variables.obstacle_to("report").startswith("it uses FORMATTER,")
