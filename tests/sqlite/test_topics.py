"""On SQLite, a command only reruns the watches of its topic, unless this member cannot know its effect."""

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

import oarlock
from oarlock.library.recipes.watch import WAIT_SECONDS
from oarlock.machine import topic
from tests.harness.members import Members
from tests.polling import until
from tests.sqlite.members import Follower, Leader
from tests.sqlite.test_listeners import start_beside

ONE_POLL = WAIT_SECONDS - 1
"""A second poll would run the query anyway, and so hide a change that was missed."""
runs: list[str] = []


@dataclass(eq=False)
class Unequal:
    name: str


@dataclass(frozen=True)
class Touchy:
    name: str

    def __hash__(self) -> int:
        raise RuntimeError("no hash")


class Tables(oarlock.SqliteMachine):
    schema = "create table calls (tenant text not null)"

    @oarlock.command
    def add_anywhere(self, tenant: str) -> None:
        self._add(tenant)

    def _add(self, tenant: str) -> None:
        self.db.execute("insert into calls values (?)", (tenant,))

    def _count(self, tenant: str) -> int:
        runs.append(tenant)
        return int(self.db.execute("select count(*) from calls where tenant = ?", (tenant,)).fetchone()[0])


class Meter(Tables):
    @oarlock.command
    @topic("tenant")
    def add(self, tenant: str = "bob") -> None:
        self._add(tenant)

    @oarlock.command
    @topic("tenant")
    def add_record(self, tenant: Touchy) -> None:
        self._add(tenant.name)

    @oarlock.command
    @topic("tenant")
    def add_unequal(self, tenant: Unequal) -> None:
        self._add(tenant.name)

    @oarlock.query
    @topic("tenant")
    def used(self, tenant: str) -> int:
        return self._count(tenant)


class Edited(Tables):
    @oarlock.command
    def add(self, tenant: str = "bob") -> None:
        self._add(tenant)
        self._add("bob")

    @oarlock.query
    def used(self, tenant: str) -> int:
        return self._count(tenant)


class Reordered(Tables):
    @oarlock.command
    def add(self, payer: str, tenant: str = "bob") -> None:
        self._add(tenant)

    @oarlock.command
    def add_elsewhere(self, tenant: str) -> None:
        self._add(tenant)


async def watching(member: Any, *tenants: str) -> list[asyncio.Task[int]]:
    await member.submit(Meter.add_anywhere, "eve")  # It follows the entries of the cluster's start.
    waits = member._access.frontend.waits
    tasks = [asyncio.create_task(member.watch(Meter.used, each).wait_while(0, ONE_POLL)) for each in tenants]
    await until(lambda: len(waits) == len(tenants))
    runs.clear()
    return tasks


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
async def test_a_command_only_reruns_the_watches_of_its_topic(cluster: Members, size: int) -> None:
    writer, member = (
        await start_beside(cluster, Meter, Meter) if size > 1 else 2 * [await cluster.launch_one(Meter)]
    )
    ann, bob = await watching(member, "ann", "bob")
    await writer.submit(Meter.add, tenant="ann")
    assert (await ann, set(runs)) == (1, {"ann"})
    await writer.submit(Meter.add, "bob")
    assert await bob == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        (Meter.add,),
        (Meter.add_anywhere, "bob"),
        (Meter.add_record, Touchy("bob")),
        (Meter.add_unequal, Unequal("bob")),
    ],
    ids=["omitted", "undeclared", "raises", "equals no copy"],
)
async def test_a_command_without_a_usable_topic_reruns_all_watches(cluster: Members, call: Any) -> None:
    member = await cluster.launch_one(Meter)
    [bob] = await watching(member, "bob")
    await member.submit(*call)
    assert await bob == 1


@pytest.mark.slow
async def test_a_command_of_other_code_reruns_all_watches(cluster: Members) -> None:
    leader, member = await start_beside(cluster, Edited, Meter)
    [bob] = await watching(member, "bob")
    await leader.submit(Edited.add, "ann")
    assert await bob == 1


@pytest.mark.parametrize(
    ("cls", "command", "reported"),
    [(Meter, "add", ("add", ["ann"])), (Reordered, "add", None), (Reordered, "add_elsewhere", None)],
)
def test_only_a_call_that_the_class_can_read_has_topics(cls: Any, command: str, reported: Any) -> None:
    leader, follower, changes = Leader(cls()), Follower(Meter()), []
    follower.follow(leader).adapter.watch(lambda name, arguments: changes.append((name, [*arguments])))
    leader.submit(getattr(cls, command), "ann")
    follower.follow(leader)
    assert changes == [reported or ("any/command", [])]
