"""What a program can do on a member that stands by, and across a switch."""

import asyncio
from collections.abc import AsyncIterator
from importlib import import_module
from pathlib import Path
from typing import Any

import msgspec
import pytest

import oarlock
import oarlock.sync
from oarlock.batteries import Queue
from oarlock.library.deployment import deployment, peer_link
from oarlock.library.member.admin_requests import send_request
from oarlock.monitoring.doctor import diagnose
from oarlock.runtime.status import Status
from oarlock.server.processes import HOST
from tests.harness.members import Members
from tests.polling import PATIENCE, until
from tests.shared_member import member_in

pytestmark = pytest.mark.slow


class SoldOut(Exception):
    pass


class Shop(oarlock.StateMachine):
    sales: list[tuple[int, str]]
    mail: Queue[int]

    def __init__(self) -> None:
        self.sales, self.mail = [], Queue[int]()

    @oarlock.command
    def sell(self, item: int) -> str:
        if item < 0:
            raise SoldOut(item)
        self.sales.append((item, type(self).__name__))
        return type(self).__name__

    @oarlock.query
    def sold(self) -> list[tuple[int, str]]:
        return self.sales


class NewShop(Shop):
    @oarlock.command
    def clear(self) -> None:
        self.sales.clear()

    @oarlock.query
    def count(self) -> int:
        return len(self.sales)


class MigratedShop(Shop, version=2):
    @oarlock.upgrade(to=2)
    def mark(self) -> None:
        self.sales.append((0, "migrated"))


class Shops(Members):
    """Members whose build is the name of their class."""

    async def start(self, names: str, kind: type[Shop], *, waits: bool = True, **options: Any) -> None:
        launched = await self.launch(names, kind, **{"build": kind.__name__} | options)
        await until(lambda: not waits or all(each.health() for each in launched))

    async def deploy(self, names: str, kind: type[Shop], **options: Any) -> None:
        for name in names:
            await self.stop(name)
            await self.start(name, kind, **options)

    async def with_canary(self) -> Any:
        await self.start("abc", Shop)
        await self.deploy("a", NewShop)
        return self["a"]


@pytest.fixture
async def shops(tmp_path: Path) -> AsyncIterator[Shops]:
    async with Shops.at(tmp_path, serves=True) as shops:
        yield shops
    await until(lambda: member_in(tmp_path / "a") is None)


async def test_a_snapshot_of_a_new_cluster_waits_for_the_first_build(shops: Shops) -> None:
    await shops.start("abc", Shop, waits=False)
    await asyncio.gather(*(each.snapshot() for each in shops.running.values()))
    assert {each.status().machine.build.in_force for each in shops.running.values()} == {"Shop"}


async def test_a_canary_serves_with_the_logic_of_the_build_in_force(shops: Shops) -> None:
    canary = await shops.with_canary()
    changes, commands = canary.changes(), canary.commands()
    await canary.wait_for_leader()
    assert await asyncio.gather(*(canary.submit(Shop.sell, item) for item in range(50))) == ["Shop"] * 50
    assert await canary.query(Shop.sold) == [(item, "Shop") for item in range(50)]
    assert "sell" in (await anext(changes)).commands
    assert isinstance(await anext(commands), oarlock.Gap)
    with pytest.raises(oarlock.CommandFailed) as failed:
        await canary.submit(Shop.sell, -1)
    assert isinstance(failed.value.__cause__, SoldOut)
    for call in (canary.submit(NewShop.clear), canary.query(NewShop.count)):
        with pytest.raises(oarlock.WrongVersion, match="the build 'Shop' is in force"):
            await call
    with pytest.raises(oarlock.Busy, match="stands by"):
        await canary.backup(shops.directory / "backup")
    assert canary.machine.sales == []
    build = canary.status().machine.build
    assert (build.own, build.in_force, build.stands_by) == ("NewShop", "Shop", True)


async def test_sessions_locks_workers_watches_and_clients_carry_on_across_the_switch(shops: Shops) -> None:
    await shops.with_canary()
    async with oarlock.connect(Shop(), shops.urls["a"], request_timeout=PATIENCE) as client:
        callers = shops["a"], shops["c"], client
        ready, switched = asyncio.Barrier(len(callers) + 1), asyncio.Event()

        async def take(caller: Any) -> int:
            async with caller.part(caller.machine.mail).take(ttl=PATIENCE) as job:
                return int(job.item)

        async def use(number: int, caller: Any) -> int:
            async with await caller.session() as session, caller.lock(str(number), ttl=PATIENCE):
                assert await session.submit(Shop.sell, number) == "Shop"
                await ready.wait()
                watch = caller.watch(Shop.sold)
                await anext(watch)
                changed, taken = asyncio.ensure_future(anext(watch)), asyncio.create_task(take(caller))
                await ready.wait()
                await switched.wait()
                assert await session.submit(Shop.sell, number) == "NewShop"
                assert (await changed)[-1][1] == "NewShop"
                await caller.part(caller.machine.mail).submit(Queue.put, number)
                return await taken

        async with asyncio.timeout(PATIENCE), asyncio.TaskGroup() as group:
            users = [group.create_task(use(*each)) for each in enumerate(callers)]
            await ready.wait()
            await ready.wait()
            await shops.deploy("b", NewShop)
            switched.set()
    assert sorted(each.result() for each in users) == [0, 1, 2]
    await shops["a"].submit(NewShop.clear)  # The member that still has the old build cannot object.


async def test_a_blocking_member_forwards_and_keeps_its_lock_across_the_switch(shops: Shops) -> None:
    await shops.start("abc", Shop)
    await shops.stop("a")
    loop = asyncio.get_running_loop()
    place = {"name": "a", "data_dir": shops.directory / "a", "initial_cluster": shops.peers}

    def use() -> list[tuple[int, str]]:
        replica = oarlock.sync.Replica(NewShop(), **place, build="NewShop", request_timeout=PATIENCE)
        with replica, replica.lock("till", ttl=PATIENCE):
            replica.submit(Shop.sell, 1)
            asyncio.run_coroutine_threadsafe(shops.deploy("b", NewShop), loop).result()
            replica.submit(Shop.sell, 2)
            return replica.query(Shop.sold)

    assert await asyncio.to_thread(use) == [(1, "Shop"), (2, "NewShop")]


async def keep_selling(replica: Any, first: int, answers: dict[int, str], stop: asyncio.Event) -> None:
    async def sell(item: int) -> None:
        answers[item] = await replica.submit(Shop.sell, item)

    while not stop.is_set():
        await asyncio.gather(*map(sell, range(first, first := first + 10)))


async def test_commands_in_flight_during_the_switch_run_once(shops: Shops) -> None:
    await shops.with_canary()
    answers, stop = dict[int, str](), asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for first, name in ((0, "a"), (10**9, "c")):
            group.create_task(keep_selling(shops[name], first, answers, stop))
        await shops.deploy("b", NewShop)
        await until(lambda: "NewShop" in answers.values())
        stop.set()
    assert sorted(await shops["b"].query(Shop.sold)) == sorted(answers.items())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("order", [["a"], ["abc"], ["a", "b", "c"]], ids=" ".join)
async def test_any_build_can_follow_a_clean_stop_under_load(shops: Shops, order: list[str]) -> None:
    names, answers = "".join(order), dict[int, str]()
    await shops.start(names, Shop)
    selling = asyncio.create_task(keep_selling(shops[names[-1]], 0, answers, asyncio.Event()))
    await until(lambda: answers)
    for each in order:
        await shops.stop(each)
    with pytest.raises(oarlock.Stopped):
        await selling
    await shops.start(names, NewShop)
    sold = dict(await shops["a"].query(Shop.sold))
    assert sold.items() >= answers.items()
    assert {*sold.values()} == {"Shop"}
    assert await shops["a"].submit(Shop.sell, 0) == "NewShop"


async def test_removing_all_members_with_the_state_first_hands_it_over(shops: Shops) -> None:
    canary = await shops.with_canary()
    await canary.submit(Shop.sell, 1)
    await canary.change_members(remove=["b", "c"])
    await canary.submit(Shop.sell, 2)
    assert await canary.query(Shop.sold) == [(1, "Shop"), (2, "NewShop")]


async def test_errors_health_and_doctor_name_the_build_that_has_to_run_once_more(shops: Shops) -> None:
    await shops.start("a", Shop)
    await shops["a"].snapshot()
    await shops["a"].submit(Shop.sell, 1)
    shops["a"]._access.running().fail(oarlock.StorageError("the disk has failed"))
    await shops.deploy("a", NewShop, waits=False)
    stuck, advice = shops["a"], "the build 'Shop' has to run once more"
    await until(lambda: advice in stuck.health().reason and stuck.status().machine.build.outage)
    assert advice in str(diagnose({"a": stuck.status()})[0])
    early = msgspec.to_builtins(stuck.status())
    early["machine"]["build"]["outage"] = ""  # A member reports the outage only after a few seconds.
    assert "no running member has the build 'Shop'" in str(diagnose({"a": msgspec.convert(early, Status)}))
    for call in (stuck.within(0.1).submit(Shop.sell, 2), stuck.within(0.1).query(Shop.sold)):
        with pytest.raises(oarlock.RequestTimeout, match=f"nothing was done.*{advice}"):
            await call
    await shops.deploy("a", Shop)
    await shops.deploy("a", NewShop)
    assert await shops["a"].query(Shop.sold) == [(1, "Shop")]


async def call_without_greeting(shops: Shops, monkeypatch, call) -> tuple[asyncio.Future[Any], str]:
    """Start a call of a canary, and return it with the name of a server that will never greet its link."""
    canary, dialed = await shops.with_canary(), []
    monkeypatch.setattr(peer_link, "_GREETING_SECONDS", 10 * PATIENCE)
    monkeypatch.setattr(peer_link, "_DRAIN_SECONDS", 10 * PATIENCE)
    await canary.submit(Shop.sell, 1)
    tunnels = canary._access._components.builds._tunnels
    with monkeypatch.context() as patched:
        patched.setattr(tunnels, "open", lambda peer, protocol: dialed.append(peer))
        for each in tunnels._ends.values():
            each.abort()
        started = asyncio.ensure_future(call(canary))
        await until(lambda: dialed)
    return started, next(name for name in "bc" if shops[name]._access.running().node_id == dialed[-1])


async def test_a_call_does_not_wait_for_the_greeting_of_a_stopped_member(shops: Shops, monkeypatch) -> None:
    sold, server = await call_without_greeting(shops, monkeypatch, lambda canary: canary.query(Shop.sold))
    await shops.stop(server)
    assert await sold == [(1, "Shop")]


async def test_a_command_turns_from_a_leaving_member_that_has_not_greeted(shops: Shops, monkeypatch) -> None:
    opening, server = await call_without_greeting(shops, monkeypatch, lambda canary: canary.session())
    access = shops[server]._access
    async with (
        access._components.builds.removing([access.running().node_id], PATIENCE),
        await opening as session,
    ):
        assert await session.submit(Shop.sell, 2) == "Shop"


async def test_a_member_that_is_only_silent_is_named_and_not_overruled(shops: Shops, monkeypatch) -> None:
    canary = await shops.with_canary()
    await shops.stop("b")
    await canary.submit(Shop.sell, 1)
    channel = shops["c"]._access.running().out_of_band
    with monkeypatch.context() as patched:
        patched.setattr(channel, "send", lambda payload, to: None)
        await shops.start("b", NewShop, waits=False)
        await until(lambda: "the state may be on c, which is silent" in canary.health().reason)
        with pytest.raises(oarlock.OarlockError, match="c may have the state"):
            await asyncio.to_thread(send_request, shops.directory / "a", "accept", PATIENCE)
    assert await canary.submit(Shop.sell, 2) == "NewShop"


class RetypedShop(Shop):
    sales: list[tuple[int, int]]  # type: ignore[assignment]


async def test_a_build_that_cannot_read_the_handed_over_state_is_rolled_back(shops: Shops) -> None:
    await shops.start("abc", Shop)
    await shops.deploy("a", RetypedShop)
    await shops.stop("b")
    await shops["a"].submit(Shop.sell, 1)
    await shops.start("b", RetypedShop, waits=False)
    await until(lambda: "cannot load the state" in shops["b"].health().reason)
    await shops.stop("ab")
    await shops.start("ab", Shop)
    await shops["a"].submit(Shop.sell, 2)
    assert await shops["b"].query(Shop.sold) == [(1, "Shop"), (2, "Shop")]


async def test_a_member_that_fails_while_it_stops_waits_no_longer(shops: Shops, monkeypatch, caplog) -> None:
    await shops.start("abc", Shop)
    runtime = shops["a"]._access.running()
    attempts = []

    def fail_and_refuse(configuration: Any, reports: Any) -> bool:
        attempts.append(reports)
        runtime.fail(oarlock.StorageError("the disk has failed"))
        return len(attempts) > 1

    with monkeypatch.context() as patched:
        patched.setattr(deployment.rules, "may_leave", fail_and_refuse)
        await shops.stop("a")
    assert len(attempts) == 1
    assert "may have to run once more" not in caplog.text


async def test_three_builds_without_a_majority_are_named(shops: Shops) -> None:
    canary = await shops.with_canary()
    await shops.deploy("b", NewShop, build="second")
    assert await canary.submit(Shop.sell, 1) == "Shop"
    await shops.deploy("c", NewShop, build="third", waits=False)
    await until(lambda: "b runs the build 'second', c runs the build 'third'" in canary.health().reason)
    await shops.deploy("b", NewShop)
    assert await canary.submit(Shop.sell, 2) == "NewShop"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("only_locks", [False, True])
async def test_a_canary_does_not_keep_the_whole_log(shops: Shops, monkeypatch, only_locks: bool) -> None:
    canary = await shops.with_canary()
    monkeypatch.setattr(deployment, "BACKLOG_BYTES_MAX", 2000)
    snapshots = canary._access.running().raft.snapshots
    before = snapshots.newest
    for item in range(20):
        async with canary.lock("lock"):
            if not only_locks:
                await canary.submit(Shop.sell, item)
    await until(lambda: snapshots.newest != before)
    assert await canary.submit(Shop.sell, 0) == "Shop"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("options", [{}, {"data_dir": None}], ids=["disk", "memory"])
async def test_a_declared_version_migrates_once_after_the_switch(shops: Shops, options) -> None:
    await shops.start("abc", Shop, **options)
    await shops["a"].submit(Shop.sell, 1)
    await shops.deploy("abc", MigratedShop, **options)
    await until(lambda: all(each.status().machine.version == 2 for each in shops.running.values()))
    assert [await each.query(Shop.sold) for each in shops.running.values()] == [
        [(1, "Shop"), (0, "migrated")]
    ] * 3


async def test_a_log_with_builds_can_be_replayed_but_not_silently_with_other_effects(shops: Shops) -> None:
    canary = await shops.with_canary()
    await canary.submit(Shop.sell, 1)
    await shops["b"].wait_for_leader()
    index = shops["b"].status().applied_index
    await canary.submit(Shop.sell, 2)
    await shops.stop("a")
    await shops.stop("b")
    oarlock.replay(latest := Shop(), shops.directory / "b")
    oarlock.replay(earlier := Shop(), shops.directory / "b", until=index)
    assert (earlier.sales, latest.sales) == ([(1, "Shop")], [(1, "Shop"), (2, "Shop")])
    for name in "ba":
        with pytest.raises(oarlock.IncompatibleCode):
            oarlock.replay(NewShop(), shops.directory / name, until=index)


async def test_another_build_restores_a_backup(shops: Shops) -> None:
    await shops.start("a", Shop)
    await shops["a"].submit(Shop.sell, 1)
    await shops["a"].backup(backup := shops.directory / "backup")
    await shops.stop("a")
    oarlock.restore(backup, shops.directory / "restored", name="a", initial_cluster={"a": shops.url("a")})
    await shops.start("a", NewShop, data_dir=shops.directory / "restored")
    await shops["a"].submit(Shop.sell, 2)
    assert await shops["a"].query(Shop.sold) == [(1, "Shop"), (2, "NewShop")]


async def test_a_cluster_adopts_a_build_even_without_automatic_upgrades(shops: Shops) -> None:
    await shops.start("a", Shop, build=False)
    await shops["a"].submit(Shop.sell, 1)
    assert shops["a"].status().machine.build is None
    await shops.deploy("a", Shop, auto_upgrade=False)
    await shops["a"].submit(Shop.sell, 2)
    await until(lambda: shops["a"].status().machine.build.in_force == "Shop")


@pytest.mark.processes
async def test_a_shared_member_restarts_with_the_build_of_its_workers_and_forwards(shops: Shops) -> None:
    shops.found("abc")
    await asyncio.gather(shops.start("a", Shop, shared=True), shops.start("bc", Shop))
    old_worker = shops["a"]
    await shops.start("a", Shop, shared=True, build="next")
    await old_worker.close()
    worker = shops["a"]
    await until(lambda: worker.status().machine.build.own == "next" and worker.health())
    commands, watch = worker.commands(), worker.watch(Shop.sold)
    assert await anext(watch) == []
    await worker.submit(Shop.sell, 1)
    assert await worker.query(Shop.sold) == await anext(watch) == [(1, "Shop")]
    assert isinstance(await anext(commands), oarlock.Gap)
    await shops.deploy("b", Shop, build="next")
    await worker.submit(Shop.sell, 2)
    assert len(await anext(watch)) == 2


PRICED = """
import oarlock
from shop_prices import PRICE

class Priced(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def sell(self) -> int:
        self.total += PRICE
        return self.total
"""


@pytest.mark.processes
async def test_a_shared_member_does_not_run_changed_files_as_its_workers_build(
    shops: Shops, monkeypatch
) -> None:
    (shops.directory / "priced_shop.py").write_text(PRICED)
    (prices := shops.directory / "shop_prices.py").write_text("PRICE = 1")
    monkeypatch.syspath_prepend(shops.directory)
    priced = import_module("priced_shop").Priced
    await shops.start("abc", priced)
    await shops.stop("a")
    prices.write_text("PRICE = 1000")
    await shops.start("a", priced, shared=True)
    assert await shops["a"].submit(priced.sell) == 1
    assert shops["a"].status().machine.build.members["a"] == "Priced with other source files"


class Unannotated(oarlock.StateMachine):
    def __init__(self) -> None:
        self.count = 0

    @oarlock.command
    def add(self) -> None:
        self.count += 1


@pytest.mark.parametrize(
    ("kind", "build", "why"),
    [(Shop, "", "must be"), (Shop, 7, "must be"), (Shop, "a\nb", "must be"), (Unannotated, "a", "has none")],
)
def test_an_unusable_build_is_refused(kind, build, why) -> None:
    with pytest.raises(oarlock.UsageError, match=why):
        oarlock.Replica(kind(), name="a", data_dir=None, initial_cluster=f"a=http://{HOST}:1", build=build)
