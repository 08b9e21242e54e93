"""Calls that change their arguments, fail late, hang or end their process, in the production set-up."""

import asyncio
import os
import signal
import socket
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until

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


class Shops:
    """Three members with `build=` and `shared=True`."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        ports = stack.enter_context(closing(PortReservation()))
        self.peers, self.serve = ({name: f"http://{HOST}:{ports.take()}" for name in "abc"} for _ in range(2))
        self.directory, self._stack = directory, stack
        self.members: list[Any] = []

    def member(self, kind: type[Shop], name: str, names: str = "abc", **options: Any) -> Any:
        return oarlock.Replica(
            kind(),
            name=name,
            data_dir=self.directory / name,
            initial_cluster={each: self.peers[each] for each in names},
            serve=self.serve[name],
            request_timeout=PATIENCE,
            **{"build": kind.__name__, "shared": True, "election_timeout": 1.0} | options,
        )

    async def start(self, names: str = "abc", **options: Any) -> None:
        self.members = [self.member(Shop, name, names, **options) for name in names]
        self._stack.push_async_callback(lambda: asyncio.gather(*(each.close() for each in self.members)))
        await asyncio.gather(*(each.start() for each in self.members))
        self.client = oarlock.connect(Shop, [self.serve[name] for name in names], request_timeout=PATIENCE)
        await self._stack.enter_async_context(self.client)
        await self.until_healthy()

    async def until_healthy(self) -> None:
        await asyncio.gather(*(each.query(Shop.notes) for each in self.members))
        await until(lambda: all(each.health() for each in self.members))

    async def caller(self, place: str) -> Any:
        await self.until_healthy()
        await until(lambda: any(each.is_leader for each in self.members))
        *followers, leader = sorted(self.members, key=lambda each: each.is_leader)
        return {"leader": leader, "follower": (followers or [leader])[0], "remote": self.client}[place]


@pytest.fixture
async def shops(tmp_path: Path) -> AsyncIterator[Shops]:
    async with AsyncExitStack() as stack:
        yield Shops(tmp_path, stack)


def count_runs(path: Path) -> int:
    return len(path.read_text().split()) if path.exists() else 0


@pytest.mark.parametrize("shared", [True, False])
async def test_a_query_that_runs_again_gets_fresh_arguments(shops: Shops, shared: bool) -> None:
    await shops.start(shared=shared)
    for place in PLACES:
        caller = await shops.caller(place)
        customer, count = await caller.query(Shop.slowly, {"customer": "ann"})
        assert customer == "ann"
        watch = aiter(caller.watch(Shop.slowly, {"customer": "bob"}))
        for more in range(2):
            assert await anext(watch) == ("bob", count + more)
            await caller.submit(Shop.order, place)


async def test_a_late_failure_keeps_its_cause(shops: Shops, tmp_path: Path) -> None:
    await shops.start()
    for place in PLACES:
        with pytest.raises(oarlock.CommandFailed) as raised:
            await (await shops.caller(place)).within(10).submit(Shop.misbehave, "late", str(tmp_path / place))
        assert (type(raised.value.__cause__), raised.value.__cause__.args) == (Refusal, (409,))


@pytest.mark.parametrize(
    ("names", "how", "places"),
    [("abc", "cycle", PLACES), ("abc", "socket", ["leader"]), ("a", "socket", ["remote"])],
)
async def test_a_command_that_never_ends_fails_once_and_writes_go_on(
    shops: Shops, tmp_path: Path, names: str, how: str, places: list[str]
) -> None:
    await shops.start(names, limits=oarlock.RuntimeLimits(command_timeout=0.5))
    for place in places:
        caller, runs = await shops.caller(place), tmp_path / place
        hanging = asyncio.ensure_future(caller.submit(Shop.misbehave, how, str(runs)))
        await until(runs.exists)
        await shops.members[0].submit(Shop.order, place)
        with pytest.raises(oarlock.CommandFailed, match=r"(?s)misbehave was undone.*in misbehave"):
            await hanging
        assert count_runs(runs) == 1
    await shops.until_healthy()
    assert await shops.client.query(Shop.notes) == places


@pytest.mark.parametrize(("names", "place"), [("abc", "follower"), ("a", "remote")])
async def test_a_command_that_ends_its_process_is_retried_ever_more_slowly(
    shops: Shops, tmp_path: Path, names: str, place: str
) -> None:
    await shops.start(names)
    caller, runs = await shops.caller(place), tmp_path / "runs"
    with pytest.raises(oarlock.RequestTimeout):
        await caller.within(10).submit(Shop.misbehave, "fatal", str(runs))
    await shops.client.submit(Shop.order, "after")
    assert 1 <= count_runs(runs) <= 7
    assert await shops.client.query(Shop.notes) == ["after"]


async def test_a_migration_that_ends_its_process_leaves_a_quorum_to_the_old_build(
    shops: Shops, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = tmp_path / "runs"
    monkeypatch.setenv("SHOP_RUNS", str(runs))
    monkeypatch.setenv("SHOP_PORTS", " ".join(url.rpartition(":")[2] for url in shops.peers.values()))
    await shops.start()
    for position, name in enumerate("ab"):
        await shops.until_healthy()
        await shops.members[position].close()
        shops.members[position] = shops.member(FatalShop, name)
        await shops.members[position].start()
    for count in range(1, 4):
        await until(lambda count=count: count_runs(runs) >= count)
        await shops.members[2].submit(Shop.order, "old")
    assert await shops.members[2].query(Shop.notes) == ["old"] * 3
    assert set(runs.read_text().split()) == {"3"}
