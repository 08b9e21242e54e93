"""Settings and caches of a durable member, across restarts, deployments and backups."""

import logging
import queue
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE


class Ledger:
    def __init__(self, rows: list[str]) -> None:
        self.rows = rows


class Shop(oarlock.StateMachine, caches=["known", "outbox", "ledger"]):
    sold: list[str]

    def __init__(self, price: int = 1) -> None:
        self.sold, self.prices, self.log = [], {"oar": price}, logging.getLogger(__name__)
        self.known, self.outbox = set[str](), queue.Queue[str]()
        self.ledger = Ledger(self.sold)

    @oarlock.after_restore
    def index(self) -> None:
        self.known = set(self.sold)

    @oarlock.command
    def sell(self, customer: str) -> tuple[int, int]:
        self.ledger.rows.append(customer)
        self.known.add(customer)
        self.outbox.put(customer)
        return len(self.known), self.prices["oar"]


class Doubtful(Shop):
    def __init__(self) -> None:
        super().__init__()
        self.ready = threading.Event()


@pytest.fixture
def options() -> Iterator[dict[str, Any]]:
    with closing(PortReservation()) as ports:
        yield {"name": "a", "initial_cluster": {"a": f"http://{HOST}:{ports.take()}"}}


async def sell(shop: Shop, customer: str, data_dir: Path, options: Any) -> tuple[int, int]:
    async with oarlock.Replica(shop, data_dir=data_dir, request_timeout=PATIENCE, **options) as replica:
        return await replica.submit(Shop.sell, customer)


async def test_code_without_snapshots_of_its_own_starts_from_an_earlier_one(
    tmp_path: Path, options: Any
) -> None:
    assert await sell(Shop(), "ann", tmp_path, options) == (1, 1)
    for number, customer in enumerate(["bob", "cid"], 2):
        assert await sell(shop := Doubtful(), customer, tmp_path, options) == (number, 1)
    assert [*shop.outbox.queue] == ["bob", "cid"]  # The snapshot has the first sale, and the log the second.


async def test_a_restored_backup_has_the_new_settings_and_rebuilt_caches(
    tmp_path: Path, options: Any
) -> None:
    backup = tmp_path / "shop.backup"
    async with oarlock.Replica(
        Shop(), data_dir=tmp_path / "old", request_timeout=PATIENCE, **options
    ) as replica:
        await replica.submit(Shop.sell, "ann")
        await replica.backup(backup)
    oarlock.restore(backup, tmp_path / "new", **options)
    assert await sell(shop := Shop(2), "bob", tmp_path / "new", options) == (2, 2)
    assert (shop.sold, [*shop.outbox.queue]) == (["ann", "bob"], ["bob"])
