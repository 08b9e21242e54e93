"""`Replica.commands`: a listener gets each successful command, with its arguments and its result."""

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any, cast
from unittest.mock import patch

import pytest

import oarlock
import oarlock.sync
from oarlock import AppliedCommand, Gap
from oarlock.batteries import Dict
from oarlock.library.applied_commands import AppliedCommands
from oarlock.library.remote.messages import Listen
from oarlock.library.serving import feed
from oarlock.machine import Command, recent_commands
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.counters import Ledger, counter_for
from tests.library.shared import test_shared
from tests.library.shared.test_shared import Machine
from tests.library.test_replica import SOON, Counter
from tests.polling import PATIENCE, until
from tests.setups.marks import in_process, plain_only
from tests.setups.setup import Setup

# A member that stands by reports only gaps.
pytestmark = [pytest.mark.setups, pytest.mark.not_with("standby")]

_skip_disk_syncs = test_replica._skip_disk_syncs
team, port, machine = test_replica.team, test_replica.port, test_shared.machine

NOON = datetime(2026, 1, 2, 12, tzinfo=timezone(timedelta(hours=5)))


@dataclass
class Order:
    """A value that a command stores, changes and returns."""

    due: datetime
    items: list[str] = field(default_factory=list)


class Shop(oarlock.StateMachine):
    """A state machine that shares objects between its arguments, its state and its results."""

    orders: list[Order]
    notes: list[list[str]]
    stock: Dict[str, int]

    def __init__(self) -> None:
        self.orders = []
        self.notes = []
        self.stock = Dict[str, int]()

    @oarlock.command
    def place(self, order: Order, notes: list[str] = []) -> Order:  # noqa: B006
        if not order.items:
            raise ValueError("an order needs an item")
        order.items.append("gift")
        self.orders.append(order)
        self.notes.append(notes)
        return order

    @oarlock.command
    def garble(self) -> int:
        return cast(int, object())

    @oarlock.query
    def read(self) -> tuple[list[Order], list[list[str]]]:
        return self.orders, self.notes


@dataclass
class OlderOrder:
    """An `Order` before it had items."""

    due: datetime


class OlderShop(oarlock.StateMachine):
    """The `Shop` of a worker that a deployment has not replaced yet."""

    @oarlock.command
    def place(self, order: OlderOrder, notes: list[str] = []) -> OlderOrder:  # noqa: B006
        return order


@pytest.fixture
async def shop(port: int, setup: Setup) -> AsyncIterator[oarlock.Replica[Shop]]:
    peers = {"a": f"http://127.0.0.1:{port}"}
    async with oarlock.Replica(Shop(), name="a", data_dir=None, initial_cluster=peers) as replica:
        await replica.wait_for_leader(PATIENCE)
        yield replica


async def take(events: AppliedCommands, count: int = 1) -> list[Any]:
    async with asyncio.timeout(PATIENCE):
        return [await anext(events) for _ in range(count)]


async def set_stock(shop: oarlock.Replica[Shop], *values: int) -> None:
    await asyncio.gather(*(shop.part(shop.machine.stock).submit(Dict.set, "oar", each) for each in values))


async def test_a_listener_gets_only_the_successful_commands_of_the_program(
    shop: oarlock.Replica[Shop],
) -> None:
    await set_stock(shop, 1)
    events = shop.commands()
    with pytest.raises(oarlock.CommandFailed):
        await shop.submit(Shop.place, Order(NOON))
    async with shop.lock("door"):
        await shop.submit(Shop.place, Order(NOON, ["oar"]))
    await set_stock(shop, *range(600))
    placed, *stocked = await take(events, 601)
    arguments = {"order": Order(NOON, ["oar"]), "notes": []}
    assert placed == AppliedCommand(placed.index, "place", arguments, Order(NOON, ["oar", "gift"]))
    assert placed.arguments["order"].due.utcoffset() == placed.result.due.utcoffset() == NOON.utcoffset()
    assert [(each.name, each.arguments["value"]) for each in stocked] == [
        ("stock.set", n) for n in range(600)
    ]


async def test_a_listener_changes_neither_the_state_nor_what_others_get(shop: oarlock.Replica[Shop]) -> None:
    one, other = shop.commands(), shop.commands()
    await shop.submit(Shop.place, Order(NOON, ["oar"]))
    [event] = await take(one)
    for each in (event.arguments["order"].items, event.arguments["notes"], event.result.items):
        each.append("changed")
    assert await shop.query(Shop.read) == ([Order(NOON, ["oar", "gift"])], [[]])
    assert "changed" not in repr(await take(other))


async def test_a_retried_command_appears_once(shop: oarlock.Replica[Shop]) -> None:
    events, session = shop.commands(), await shop.session()
    await session.submit(Shop.place, Order(NOON, ["oar"]))
    await session.leave()
    async with shop.resume_session(session.id, session.next_serial - 1) as again:
        await again.submit(Shop.place, Order(NOON, ["oar"]))
    await set_stock(shop, 1)
    assert [each.name for each in await take(events, 2)] == ["place", "stock.set"]


async def test_a_result_that_cannot_be_copied_is_a_gap(shop: oarlock.Replica[Shop]) -> None:
    events = shop.commands()
    with pytest.raises(oarlock.UsageError, match="ran, but"):
        await shop.submit(Shop.garble)
    await set_stock(shop, 1)
    gap, event = await take(events, 2)
    assert "garble" in gap.reason
    assert event.name == "stock.set"


@in_process
async def test_a_slow_listener_gets_a_gap_and_continues_in_the_present(
    shop: oarlock.Replica[Shop], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recent_commands, "BYTES_MAX", 3000)
    events = shop.commands()
    await set_stock(shop, *range(50))
    [gap] = await take(events)
    assert "3,000 bytes" in gap.reason
    await set_stock(shop, 50)
    assert (await take(events))[0].arguments["value"] == 50


@in_process
async def test_a_member_records_only_for_a_while_after_its_last_listener(
    shop: oarlock.Replica[Shop], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert shop._adapter.recent is None
    events = shop.commands(after=0)
    await set_stock(shop, 1)
    [first] = await take(events)
    del events
    await set_stock(shop, 2)
    monkeypatch.setattr(feed, "LINGER_SECONDS", 0.01)
    [second] = await take(shop.commands(after=first.index))
    assert second.arguments["value"] == 2
    await until(lambda: shop._adapter.recent is None)
    await set_stock(shop, 3)
    [gap] = await take(shop.commands(after=second.index))
    assert gap.reason == "this member had no listener at that time"


async def test_an_index_that_the_cluster_has_not_reached_is_a_gap(shop: oarlock.Replica[Shop]) -> None:
    events = shop.commands(after=10**6)
    assert await take(events) == [Gap(0, "this cluster has not reached index 1000000")]
    await set_stock(shop, 1)
    assert (await take(events))[0].name == "stock.set"
    for wrong in (-1, 2**64, "7"):
        with pytest.raises(oarlock.UsageError, match="index of an earlier event"):
            shop.commands(after=cast(int, wrong))


async def test_a_cancelled_wait_loses_nothing_and_a_closed_member_ends_it(
    shop: oarlock.Replica[Shop],
) -> None:
    events = shop.commands()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(events), 0.01)
    waiting = [asyncio.create_task(anext(events)) for _ in range(3)]
    await set_stock(shop, 1, 2)
    await until(lambda: sum(each.done() for each in waiting) == 2)
    await shop.close()
    outcomes: list[Any] = await asyncio.gather(*waiting, return_exceptions=True)
    assert sorted(each.arguments["value"] for each in outcomes if isinstance(each, AppliedCommand)) == [1, 2]
    assert any(isinstance(each, oarlock.Stopped) for each in outcomes)


@pytest.mark.slow
@pytest.mark.setups(sqlite=True)
async def test_a_listener_resumes_on_another_member_even_if_that_is_behind(team: Members) -> None:
    await team.start("abc")
    leader, follower = await team.leader(), await team.follower()
    events = leader.commands()
    follower.commands()
    for amount in range(1, 6):
        await leader.submit(Counter.add, amount)
        [event] = await take(events)
        resumed = asyncio.create_task(take(follower.commands(after=event.index)))
        await leader.submit(Counter.add, 0)
        assert await resumed == await take(events)


def test_a_snapshot_ends_the_recorded_commands() -> None:
    adapter = MachineAdapter(Ledger())
    recent = adapter.record_commands()
    adapter.apply([Command(1, 1, encode_call(Counter.add, (1,), {}))], 1)
    assert (recent.start, recent.last) == (0, 1)
    adapter.install(adapter.prepare(adapter.capture().chunks()), 9)
    assert (recent.start, recent.last, recent.why) == (9, 9, "this member has loaded a snapshot")


@pytest.mark.slow
@pytest.mark.setups(sqlite=True)
async def test_a_snapshot_from_the_leader_is_a_gap(team: Members, setup: Setup) -> None:
    team.machine = counter_for(setup, snapshots=True)
    await team.start("abc", snapshots=SOON)
    await team.running.pop("c").close()
    leader = await team.leader()
    events = leader.commands()
    await leader.submit(Counter.add, 1)
    [seen] = await take(events)
    async with asyncio.timeout(PATIENCE):  # The leader keeps the entries of a follower for a while.
        while any(each.status().first_index <= seen.index + 1 for each in team.running.values()):
            await leader.submit(Counter.add, 1)
    late = team.running["c"] = team.make("c", snapshots=SOON)
    await late.start()
    events = late.commands(after=seen.index)
    [gap] = await take(events)
    assert isinstance(gap, Gap)
    await late.wait_for_leader()
    total = await leader.submit(Counter.add, 1)
    while getattr((await take(events))[0], "result", None) != total:
        pass  # The snapshot may have lacked the last few commands.


@pytest.mark.slow
@pytest.mark.setups(sqlite=True)
async def test_an_index_from_before_a_restore_is_a_gap(team: Members, setup: Setup, tmp_path: Path) -> None:
    team.machine, team.peers = counter_for(setup, snapshots=True), {"a": team.peers["a"]}
    replica = await team.start("a")
    await replica.submit(Counter.add, 1)
    await replica.backup(tmp_path / "backup")
    events = replica.commands()
    await replica.submit(Counter.add, 1)
    [lost] = await take(events)
    await team.close()
    oarlock.restore(tmp_path / "backup", tmp_path / "new", name="a", initial_cluster=team.peers)
    replica = team.running["a"] = team.make("a", data_dir=tmp_path / "new")
    await replica.start()
    replica.commands()
    await asyncio.gather(*(replica.submit(Counter.add, 10) for _ in range(20)))
    assert replica.status().applied_index > lost.index
    [gap] = await take(replica.commands(after=lost.index))
    assert isinstance(gap, Gap)
    assert gap.index > replica.epoch > lost.index


@pytest.mark.slow
async def test_a_worker_of_a_shared_member_follows_it_across_a_crash(machine: Machine) -> None:
    async with machine.replica() as one, machine.replica() as other:
        await one.wait_for_leader()
        events = one.commands()
        await one.submit(test_shared.Shop.run, "first")
        await other.submit(test_shared.Shop.run, "first")
        first, second = await take(events, 2)
        assert (first.name, first.arguments, first.result, second.result) == ("run", {"name": "first"}, 1, 2)
        assert await take(other.commands(after=first.index)) == [second]
        await other.submit(test_shared.Shop.run, "unread")
        machine.kill()
        await other.submit(test_shared.Shop.run, "unread")
        assert isinstance((await take(events))[0], Gap)
        await other.submit(test_shared.Shop.repeat, "last")
        assert (await take(events))[0].result == "last"


@pytest.mark.slow
async def test_a_worker_with_an_older_class_misreads_nothing(
    machine: Machine, caplog: pytest.LogCaptureFixture
) -> None:
    older = type("Shop", (OlderShop,), {"__module__": __name__})()
    options: dict[str, Any] = {"name": "a", "data_dir": machine.directory, "initial_cluster": machine.peers}
    async with oarlock.Replica(Shop(), shared=True, request_timeout=PATIENCE, **options) as new:
        with patch.dict(globals(), Shop=type(older)):
            old = oarlock.Replica(older, shared=True, request_timeout=PATIENCE, **options)
        async with old:
            events = old.commands()
            await old.wait_for_leader()
            await set_stock(new, 1)
            await new.submit(Shop.place, Order(NOON, ["oar"]))
            unknown_command, unknown_field = await take(events, 2)
    assert "no command 'stock.set'" in unknown_command.reason
    assert "unknown field 'items'" in unknown_field.reason
    assert "a result of place has the field 'items'" in caplog.text


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_a_thread_can_poll_without_waiting(machine: Machine, shared: bool) -> None:
    def work() -> None:
        options: dict[str, Any] = {"initial_cluster": machine.peers, "request_timeout": PATIENCE}
        with oarlock.sync.Replica(
            test_shared.Shop(), name="a", data_dir=machine.directory, shared=shared, **options
        ) as replica:
            events = replica.commands()
            assert events.poll(0.01) is None
            replica.submit(test_shared.Shop.repeat, "one")
            assert cast(AppliedCommand, next(events)).result == "one"
            replica.submit(test_shared.Shop.repeat, "two")
            deadline = time.monotonic() + PATIENCE
            while (event := events.poll(0)) is None:
                assert time.monotonic() < deadline
            assert cast(AppliedCommand, event).result == "two"

    await asyncio.to_thread(work)


@pytest.mark.slow
@plain_only
async def test_a_remote_client_cannot_ask_for_the_commands_of_others(team: Members, port: int) -> None:
    team.peers = {"a": team.peers["a"]}
    await team.start("a", serve=(url := f"http://127.0.0.1:{port}"))
    async with oarlock.connect(Counter(), url) as client:
        with pytest.raises(oarlock.UsageError, match="does not send its commands"):
            await client._access.ask(Listen, PATIENCE)
