"""Calls that change their arguments, fail late, hang or end their process, in the production set-up."""

import asyncio
import os
import signal
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import HOST
from tests.harness.members import Members
from tests.polling import until

pytestmark = pytest.mark.processes

COUNT = "with n (i) as (select 1 union all select i + 1 from n limit 1000000) select count(*) from n"
CYCLE = "with up (id) as (select 1 union all select id from up) select count(*) from up"
PLACES = ["leader", "follower", "remote"]


class Refusal(Exception):
    pass


def note_run(path: str) -> None:
    with open(path, "a") as file:
        print(os.getpid(), file=file)


class Shop(oarlock.SqliteMachine):
    schema = "create table orders (note text)"

    @oarlock.command
    def order(self, note: str) -> None:
        self.db.execute("insert into orders values (?)", (note,))

    @oarlock.command
    def misbehave(self, how: str, runs: str) -> None:
        self.order(how)
        note_run(runs)
        if how == "late":
            time.sleep(2.2)
            raise Refusal(409)
        if how == "cycle":
            self.db.execute(CYCLE).fetchall()
        if how == "socket":
            ours, _theirs = socket.socketpair()
            ours.recv(1)
        os.kill(os.getpid(), signal.SIGKILL)

    @oarlock.query
    def notes(self) -> list[str]:
        return [note for (note,) in self.db.execute("select note from orders order by rowid")]

    @oarlock.query
    def slowly(self, filters: dict[str, str]) -> tuple[str, int]:
        customer = filters.pop("customer", "everybody")
        self.db.execute(COUNT).fetchall()
        return customer, len(self.notes())


class FatalShop(Shop, version=2):
    @oarlock.upgrade(to=2)
    def end_the_process(self) -> None:
        def is_running(port: str) -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((HOST, int(port))) == 0

        with open(os.environ["SHOP_RUNS"], "a") as file:
            print(sum(map(is_running, os.environ["SHOP_PORTS"].split())), file=file)
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.fixture
async def shops(tmp_path: Path) -> AsyncIterator[Members]:
    options = {"build": "Shop", "shared": True, "election_timeout": 1.0}
    async with Members.at(tmp_path, Shop, serves=True, **options) as shops:
        yield shops


async def start(shops: Members, names: str = "abc", **options: Any) -> Any:
    """Start the members, and return a remote client."""
    await shops.launch(names, **options)
    client = await shops.connect(names)
    await until_serving(shops)
    return client


async def until_serving(shops: Members) -> None:
    await asyncio.gather(*(each.query(Shop.notes) for each in shops.running.values()))
    await shops.until_healthy()


async def caller_at(place: str, shops: Members, client: Any) -> Any:
    await until_serving(shops)
    leader = await shops.leader()
    follower = next((each for each in shops.running.values() if each is not leader), leader)
    return {"leader": leader, "follower": follower, "remote": client}[place]


def count_runs(path: Path) -> int:
    return len(path.read_text().split()) if path.exists() else 0


@pytest.mark.parametrize("shared", [True, False])
async def test_a_query_that_runs_again_gets_fresh_arguments(shops: Members, shared: bool) -> None:
    client = await start(shops, shared=shared)
    for place in PLACES:
        caller = await caller_at(place, shops, client)
        customer, count = await caller.query(Shop.slowly, {"customer": "ann"})
        assert customer == "ann"
        watch = aiter(caller.watch(Shop.slowly, {"customer": "bob"}))
        for more in range(2):
            assert await anext(watch) == ("bob", count + more)
            await caller.submit(Shop.order, place)


async def test_a_late_failure_keeps_its_cause(shops: Members, tmp_path: Path) -> None:
    client = await start(shops)
    for place in PLACES:
        caller = await caller_at(place, shops, client)
        with pytest.raises(oarlock.CommandFailed) as raised:
            await caller.within(10).submit(Shop.misbehave, "late", str(tmp_path / place))
        assert (type(raised.value.__cause__), raised.value.__cause__.args) == (Refusal, (409,))


@pytest.mark.parametrize(
    ("names", "how", "places"),
    [("abc", "cycle", PLACES), ("abc", "socket", ["leader"]), ("a", "socket", ["remote"])],
)
async def test_a_command_that_never_ends_fails_once_and_writes_go_on(
    shops: Members, tmp_path: Path, names: str, how: str, places: list[str]
) -> None:
    client = await start(shops, names, limits=oarlock.RuntimeLimits(command_timeout=0.5))
    for place in places:
        caller, runs = await caller_at(place, shops, client), tmp_path / place
        hanging = asyncio.ensure_future(caller.submit(Shop.misbehave, how, str(runs)))
        await until(runs.exists)
        await shops["a"].submit(Shop.order, place)
        with pytest.raises(oarlock.CommandFailed, match=r"(?s)misbehave was undone.*in misbehave"):
            await hanging
        assert count_runs(runs) == 1
    await until_serving(shops)
    assert await client.query(Shop.notes) == places


@pytest.mark.parametrize(("names", "place"), [("abc", "follower"), ("a", "remote")])
async def test_a_command_that_ends_its_process_is_retried_ever_more_slowly(
    shops: Members, tmp_path: Path, names: str, place: str
) -> None:
    client = await start(shops, names)
    caller, runs = await caller_at(place, shops, client), tmp_path / "runs"
    with pytest.raises(oarlock.RequestTimeout):
        await caller.within(10).submit(Shop.misbehave, "fatal", str(runs))
    await client.submit(Shop.order, "after")
    assert 1 <= count_runs(runs) <= 7
    assert await client.query(Shop.notes) == ["after"]


async def test_a_migration_that_ends_its_process_leaves_a_quorum_to_the_old_build(
    shops: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = tmp_path / "runs"
    monkeypatch.setenv("SHOP_RUNS", str(runs))
    shops.found("abc")
    monkeypatch.setenv("SHOP_PORTS", " ".join(url.rpartition(":")[2] for url in shops.peers.values()))
    await start(shops)
    for name in "ab":
        await until_serving(shops)
        await shops.stop(name)
        await shops.launch(name, FatalShop, build="FatalShop")
    for count in range(1, 4):
        await until(lambda count=count: count_runs(runs) >= count)
        await shops["c"].submit(Shop.order, "old")
    assert await shops["c"].query(Shop.notes) == ["old"] * 3
    assert set(runs.read_text().split()) == {"3"}
