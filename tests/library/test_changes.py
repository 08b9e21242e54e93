"""`Replica.changes`: a program reacts to changes of the replicated state."""

import asyncio

import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.counters import counter_for
from tests.library.test_replica import SOON, Counter
from tests.polling import PATIENCE, until
from tests.setups.marks import local_state
from tests.setups.setup import Setup

pytestmark = pytest.mark.setups(sqlite=True)

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team


class Shop(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()
        self.prices = Dict[str, int]()


async def test_every_member_reports_which_commands_ran(team: Members, setup: Setup) -> None:
    await team.start("abc")
    changes = {name: member.changes() for name, member in team.running.items()}
    await team.running["a"].submit(Counter.add, 5)
    for name, member in team.running.items():
        async with asyncio.timeout(PATIENCE):
            change = await anext(changes[name])
        assert (change.commands, change.replaced) == ({"add"}, False)
        assert (member.peek(Counter.read) if setup.has_local_state else await member.query(Counter.read)) == 5


@pytest.mark.not_with("sqlite")
async def test_a_slow_reader_gets_one_event_for_all_changes(team: Members) -> None:
    shop = Shop()
    peers = {"a": team.peers["a"]}
    async with oarlock.Replica(shop, name="a", data_dir=None, initial_cluster=peers) as replica:
        await replica.wait_for_leader(PATIENCE)
        changes = replica.changes()
        for number in range(100):
            await replica.part(shop.stock).submit(Dict.set, "oar", number)
        await replica.part(shop.prices).submit(Dict.clear)
        first = await anext(changes)
        assert first.commands == {"stock.set", "prices.clear"}
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await anext(changes)
        await replica.part(shop.stock).submit(Dict.pop, "oar")
        second = await anext(changes)
        assert second.commands == {"stock.pop"}
        assert second.index > first.index
        again = await anext(replica.changes(after=first.index))
        assert again == second
        waiting = asyncio.create_task(anext(changes))
        await asyncio.sleep(0)
    with pytest.raises(oarlock.Stopped):
        await waiting
    with pytest.raises(oarlock.Stopped):
        replica.changes()


@local_state
async def test_a_snapshot_that_replaces_the_state_is_reported(team: Members, setup: Setup) -> None:
    team.machine = counter_for(setup, snapshots=True)
    alone = {"initial_cluster": {"a": team.peers["a"]}, "snapshots": SOON}
    replica = await team.start("a", **alone)
    changes = replica.changes()
    for _ in range(50):
        await replica.submit(Counter.add, 1)
    await until(lambda: replica.status().snapshot.index > 0)
    assert not (await anext(changes)).replaced
    await team.close()
    replica = await team.start("a", **alone)
    assert (await anext(replica.changes(after=0))).replaced
    assert replica.peek(Counter.read) == 50
