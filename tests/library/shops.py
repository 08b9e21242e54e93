"""A shop with bugs, on objects and on SQLite, and a cluster of it that has a remote client."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import Any

import oarlock
from oarlock.batteries import Dict
from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, until_started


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
    async with AsyncExitStack() as stack:
        ports = stack.enter_context(closing(PortReservation()))
        peers, urls = ({name: f"http://127.0.0.1:{ports.take()}" for name in names} for _ in range(2))
        options = {"data_dir": None, "initial_cluster": peers, "request_timeout": PATIENCE}
        options["election_timeout"] = 10.0  # The leader has to stay, even on a busy machine.
        replicas = [oarlock.Replica(kind(), name=name, serve=urls[name], **options) for name in names]
        await asyncio.gather(*map(stack.enter_async_context, replicas))
        await until_started(replicas)
        yield [
            (
                each,
                await stack.enter_async_context(
                    oarlock.connect(kind, urls[each.name], request_timeout=PATIENCE)
                ),
            )
            for each in sorted(replicas, key=lambda each: not each.is_leader)
        ]
