"""After a deployment with all members stopped, one that has missed some statements gets them from the log."""

from typing import Any

import pytest

import oarlock
from oarlock.library.member import snapshot_timing
from oarlock.library.versions import features
from oarlock.machine.levels import Since
from tests.harness.members import Members
from tests.polling import until

pytestmark = pytest.mark.slow

COPIED = "installed a snapshot"


class Shop(oarlock.SqliteMachine):
    schema = "create table orders (cents integer)"

    @oarlock.command
    def order(self) -> None:
        self.db.execute("insert into orders values (3)")

    @oarlock.query
    def orders(self) -> list[int]:
        return [cents for (cents,) in self.db.execute("select cents from orders order by rowid")]


class DearShop(Shop):
    @oarlock.command
    def order(self) -> None:
        self.db.execute("insert into orders values (200)")


@pytest.fixture(autouse=True)
def only_last_snapshots(monkeypatch: pytest.MonkeyPatch, caplog: Any) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    caplog.set_level("INFO", "oarlock.runtime")


async def leave_first_behind(replicas: list[Any]) -> None:
    """Stop all members, with one order before the first stop, and five after it."""
    first, *others = replicas
    await first.submit(Shop.order)
    await first.close()
    for _ in range(5):
        await others[0].submit(Shop.order)
    await others[1].query(Shop.orders)
    for each in others:
        await each.close()


async def orders_after_deployment(cluster: Members, **options: Any) -> list[int]:
    """Start all members with an edited command, and return the orders that the first one has."""
    other, _, first = [await cluster.launch_one(DearShop, name, "abc", **options) for name in "bca"]
    await other.submit(DearShop.order)
    index = other.status().applied_index
    await until(lambda: first.status().applied_index >= index)  # Until then, it may forward its calls.
    return await first.query(DearShop.orders)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("builds", [(None, None), ("1", "2")], ids=["plain", "builds"])
@pytest.mark.parametrize("has_other_sqlite", [False, True])
async def test_only_another_sqlite_makes_it_copy_the_database(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, caplog: Any, builds: tuple, has_other_sqlite: bool
) -> None:
    await leave_first_behind(await cluster.start_three(Shop, build=builds[0]))
    if has_other_sqlite:
        monkeypatch.setattr("sqlite3.sqlite_version", "3.99.0")
    caplog.clear()
    assert await orders_after_deployment(cluster, build=builds[1]) == [3] * 6 + [200]
    assert (COPIED in caplog.text) == has_other_sqlite


async def test_another_python_copies_nothing(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    await leave_first_behind(await cluster.start_three(Shop))
    monkeypatch.setattr("platform.python_version_tuple", lambda: ("3", "99", "0"))
    caplog.clear()
    assert await orders_after_deployment(cluster) == [3] * 6 + [200]
    assert COPIED not in caplog.text


@pytest.mark.parametrize("is_converted", [False, True])
async def test_in_a_cluster_from_0_7_it_gets_statements_but_no_calls(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, caplog: Any, is_converted: bool
) -> None:
    monkeypatch.setattr(features, "LEVEL", Since.BUILDS)
    replicas = await cluster.start_three(Shop)
    await replicas[0].submit(Shop.order)
    if is_converted:
        monkeypatch.setattr(features, "LEVEL", Since.STATEMENTS)
        await replicas[0].upgrade()
    await leave_first_behind(replicas)
    caplog.clear()
    assert await orders_after_deployment(cluster) == [3] * 7 + [200]
    assert (COPIED not in caplog.text) == is_converted


async def test_calls_from_before_the_statements_stay_withheld(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(features, "LEVEL", Since.BUILDS)
        replica = await cluster.launch_one(Shop)
        await replica.submit(Shop.order)
    last_call = replica._adapter.last_run["order"]
    await replica.upgrade()
    await replica.submit(Shop.order)
    first_statement = replica._adapter.last_run["order"]
    await replica.close()
    log = (await cluster.launch_one(DearShop))._access.running().raft.log
    assert last_call < log.base_index == first_statement - 1
