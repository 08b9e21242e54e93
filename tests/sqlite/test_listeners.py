"""`commands()`, `changes()` and watches on a member that applies the statements of another class."""

import asyncio
from typing import Any, NamedTuple

import pytest

import oarlock
from tests.harness.members import Members
from tests.polling import PATIENCE, until, until_started
from tests.sqlite.members import Bank, Follower, IndexedBank, Leader

pytestmark = pytest.mark.slow


class Generous(Bank):
    @oarlock.command
    def give(self, cents: int) -> int:
        self.transfer("ann", "bob", cents)
        return cents


class Stingy(Bank):
    @oarlock.command
    def give(self, cents: int) -> int:
        return 0


async def next_of(events: Any) -> Any:
    return await asyncio.wait_for(anext(events), PATIENCE)


async def start_beside(cluster: Members, of_leader: Any, of_listener: Any) -> tuple[Any, Any]:
    """Return a voter, and a member that runs no commands even if it is elected."""
    voters = [await cluster.launch_one(of_leader, name, "abc") for name in "ab"]
    listener = await cluster.launch_one(of_listener, "c", "abc")
    listener._access.running().sequencer._is_fit = lambda: False
    await until_started([*voters, listener])
    return voters[0], listener


async def test_listeners_get_what_the_leaders_class_has_done(cluster: Members) -> None:
    leader, member = await start_beside(cluster, Generous, Stingy)
    commands, changes, watch = member.commands(), member.changes(), aiter(member.watch(Bank.last_id))
    assert await next_of(watch) == 0
    watching = asyncio.create_task(next_of(watch))
    await leader.submit(Generous.give, 5)
    assert ((await next_of(changes)).commands, await watching) == ({"give"}, 1)
    event = await next_of(commands)
    assert (event.arguments["cents"], event.result) == (5, 5)


def splitter(fields: str, default: int) -> Any:
    shares = NamedTuple("Shares", [(name, int) for name in fields.split()])

    def split(self: Any, cents: int = default) -> Any:
        return shares(fee=1, rest=cents - 1)

    split.__annotations__["return"] = shares
    return type("Splitter", (Bank,), {"split": oarlock.command(split)})


@pytest.mark.parametrize(
    ("cls", "gaps"),
    [
        (splitter("fee rest", 5), [False, False]),
        (splitter("fee rest", 6), [True, False]),
        (splitter("rest fee", 5), [True, True]),
        (Bank, [True, True]),
    ],
)
def test_a_command_that_the_class_would_misread_is_a_gap(cls: Any, gaps: list[bool]) -> None:
    leader, follower = Leader((theirs := splitter("fee rest", 5))()), Follower(cls())
    recent = follower.adapter.record_commands()
    leader.submit(theirs.split)
    leader.submit(theirs.split, 9)
    follower.follow(leader)
    assert [bool(each.failure) for each in recent.after(0)] == gaps


async def test_a_watch_outlasts_a_repair(cluster: Members) -> None:
    assert (await event_after_repair(cluster, lambda member: member.watch(Bank.balances), 1))["ann"] == 998


async def test_listeners_outlast_a_switch_to_another_build(cluster: Members) -> None:
    old, *others = await cluster.start_three(Bank, build="old")
    commands, changes, watch = old.commands(), old.changes(), aiter(old.watch(Bank.last_id))
    assert await next_of(watch) == 0
    waiting = asyncio.gather(*map(next_of, (commands, changes, watch)))
    for name, each in zip("bc", others, strict=True):
        await each.close()
        new = await cluster.launch_one(IndexedBank, name, "abc", build="new")
    await until(lambda: old.status().machine.version == 2)
    await new.submit(Bank.transfer, "ann", "bob", 5)
    event, _, last_id = await waiting
    assert (event.arguments["cents"], last_id) == (5, 1)
    await new.submit(Bank.transfer, "ann", "bob", 5)
    assert (await next_of(commands)).index > event.index
    assert "transfer" in (await next_of(changes)).commands
    assert await next_of(watch) == 2


async def event_after_repair(cluster: Members, listen: Any, skipped: int = 0) -> Any:
    """Return what a listener gets if its member diverges while it waits."""
    leader, member = await start_beside(cluster, Bank, Bank)
    await member.submit(Bank.transfer, "ann", "bob", 1)
    events = aiter(listen(member))
    for _ in range(skipped):
        await next_of(events)
    waiting = asyncio.create_task(next_of(events))
    member._adapter.backend.store.copy.writer.run("delete from audit")
    await leader.submit(Bank.transfer, "ann", "bob", 1)
    return await waiting


async def test_a_repair_is_a_gap(cluster: Members) -> None:
    assert isinstance(await event_after_repair(cluster, oarlock.Replica.commands), oarlock.Gap)


async def test_a_repair_is_a_change(cluster: Members) -> None:
    assert (await event_after_repair(cluster, oarlock.Replica.changes)).replaced
