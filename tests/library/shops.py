"""A shop with bugs, on objects and on SQLite, and a cluster of it that has a remote client."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import oarlock
from oarlock.batteries import Dict
from tests.harness.members import Members
from tests.polling import until_started


def price_of(article: dict[str, int], depth: int) -> int:
    secret = "hunter2"  # noqa: F841 (no note may have it)
    return price_of(article, depth - 1) if depth else article["price"]


class Methods:
    """What both shops do."""

    @oarlock.command(was="order")
    def place(self, article: dict[str, int], depth: int = 0) -> int:
        return price_of(article, depth)

    @oarlock.command
    def refuse(self) -> None:
        raise ValueError("closed")

    @oarlock.query
    def quote(self, article: dict[str, int]) -> int:
        return price_of(article, 0)

    @oarlock.query
    def missing(self) -> int:
        raise LookupError("no such order")


class ObjectShop(Methods, oarlock.StateMachine):
    stock: Dict[str, int]

    def __init__(self) -> None:
        self.stock = Dict[str, int]()


class TableShop(Methods, oarlock.SqliteMachine):
    schema = "create table orders (total integer)"


@asynccontextmanager
async def shops(kind: Any, names: str = "a") -> AsyncIterator[list[tuple[Any, Any]]]:
    """Start members, and yield each with a remote client that only knows it. The leader is first."""
    # The leader has to stay, even on a busy machine.
    async with Members.at(None, kind, serves=True, election_timeout=10.0) as members:
        await until_started(replicas := await members.launch(names))
        replicas.sort(key=lambda each: not each.is_leader)
        yield [(each, await members.connect(each.name)) for each in replicas]
