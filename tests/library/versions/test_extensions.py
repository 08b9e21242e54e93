"""A new cluster has the built-in locks and TTLs from its first command, and its members compare them."""

import asyncio

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.consistency.replay_check import state_sums
from oarlock.library.remote.json_calls import call_with_json
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.server.processes import HOST
from oarlock.storage import DataDir
from tests.harness.members import Members
from tests.library.remote.office import Office
from tests.library.remote.test_parts import Shop
from tests.polling import PATIENCE, eventually


class Cache(Office):
    @oarlock.command
    def use(self, what: str) -> None:
        if what == "ttl":
            self.settings.set("k", 1, ttl=3600)
        elif what == "delay":
            self.jobs.put("x", delay=3600)
        elif what == "attempts":
            self.jobs.get(60, 1)
        else:
            self.jobs.bury(1)


@pytest.mark.parametrize("auto_upgrade", [True, False])
async def test_a_new_cluster_has_all_features_from_its_first_command(members, auto_upgrade):
    peers, path = {"a": f"http://{HOST}:{members.ports.take()}"}, members.directory / "a"
    options = {"auto_upgrade": auto_upgrade, "request_timeout": PATIENCE}
    async with oarlock.Replica(Cache(), name="a", data_dir=path, initial_cluster=peers, **options) as replica:
        assert DataDir.identity(path).format_version == 3  # which 0.1 refuses
        await asyncio.gather(
            *(replica.submit(Cache.use, each) for each in ("ttl", "delay", "attempts", "bury"))
        )
        assert await replica.query(Cache.total) == 1


@pytest.mark.slow
async def test_the_first_lock_and_the_first_part_of_a_part_need_only_a_majority(members):
    replica = await members.start("abc", Shop, serve=None)
    await members.stop("a")
    async with replica.lock("door"):
        await replica.part(replica.machine.branch.stock).submit(Dict.set, "k", 1, ttl=3600)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("damage", ["token", "ttl", "enabled"])
async def test_a_member_with_other_locks_or_ttls_is_repaired(members: Members, damage: str) -> None:
    await members.start("abc")
    leader = members.running[members.running["c"].leader]
    follower = next(each for each in members.running.values() if each is not leader)
    settings, adapter = follower.part(follower.machine.settings), follower._adapter
    await settings.submit(Dict.set, "k", 1, ttl=3600)
    right = state_sums(adapter)
    if damage == "token":
        adapter.extensions.locks.last_token += 1
    elif damage == "enabled":
        adapter.extensions.level = 0
    else:
        adapter.extensions.deadlines["settings."].clear()
    assert state_sums(adapter) != right
    await leader.part(leader.machine.settings).submit(Dict.pop, "absent", None)

    async def repaired() -> bool:
        return state_sums(adapter) == right

    await eventually(repaired)


async def test_an_operator_can_skip_fencing_tokens(members: Members) -> None:
    await members.start()
    client = members.connect()
    for highest in (b"1000", b"5"):
        await call_with_json(client._access, "oarlock/locks.skip_tokens", [highest], {}, PATIENCE)
    with pytest.raises(oarlock.CommandFailed, match="at most"):
        await client._built_in_locks().submit(LockTable.skip_tokens, 2**63 - 1)
    async with client.lock("door") as held:
        assert held.token == 1001
