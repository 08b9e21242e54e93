"""The extensions are enabled only through the log, and then keep release 0.1 out."""

from __future__ import annotations

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.errors import OarlockError
from oarlock.library.consistency.checked_machine import state_sums
from oarlock.machine.lock_table import LockTable
from oarlock.node.rules import LossCause
from oarlock.node.suspect_data import SuspectData, clear_suspicion, store_suspicion
from oarlock.storage import DataDir, RealFiles
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected
from tests.polling import eventually
from tests.remote.office import Members, Office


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


async def test_a_command_of_the_application_does_not_enable_the_extensions(members: Members) -> None:
    replica = await members.start("a", Cache, serve=None, auto_upgrade=False)
    for what in ("ttl", "delay", "attempts", "bury"):
        with pytest.raises(oarlock.CommandFailed, match=r"call `upgrade\(\)`"):
            await replica.submit(Cache.use, what)
    assert not replica._adapter.extensions.enabled
    assert (replica.machine.settings.size(), replica.machine.jobs.size()) == (0, 0)
    await replica.upgrade()
    await replica.submit(Cache.use, "ttl")
    assert await replica.query(Cache.total) == 1


async def test_enabling_immediately_changes_the_data_format_and_rejects_old_peers(members: Members) -> None:
    path, files = members.directory / "a", RealFiles()

    def observed() -> tuple[int, type, type]:
        runtime, identity = members.running["a"]._access.running(), DataDir.identity(path)
        handshaker = runtime._transport.handshaker
        answer = handshaker.answer(Hello(1, 1, runtime.cluster_id, 7, runtime.node_id, incarnation=1))
        return identity.format_version, type(answer), type(handshaker.guard.review(7, HelloAccepted(1)))

    replica = await members.start(serve=None)
    await replica.part(replica.machine.settings).submit(Dict.set, "plain", 1)
    assert observed()[::2] == (1, HelloAccepted)
    await replica.part(replica.machine.settings).submit(Dict.set, "k", 1, 3600)
    assert observed() == (3, HelloRejected, HelloRejected)
    await members.stop("a")
    store_suspicion(files, path, SuspectData("a wrong volume", cause=LossCause.STALE))
    clear_suspicion(files, path)
    assert DataDir.identity(path).format_version == 3
    await members.start(serve=None)
    assert observed() == (3, HelloRejected, HelloRejected)


async def test_a_member_that_cannot_apply_still_changes_the_data_format(members: Members) -> None:
    await members.start("abc", serve=None, auto_upgrade=False)
    leader = members.running[members.running["c"].leader]
    name = next(name for name, each in members.running.items() if each is not leader)

    async def announced() -> bool:
        return all(leader.status().machine.members.values())

    async def marked() -> bool:
        return DataDir.identity(members.directory / name).format_version == 3

    await eventually(announced)
    members.running[name]._access.running().halt(OarlockError("for this test"))
    await leader.upgrade()
    await eventually(marked)
    assert not members.running[name]._adapter.extensions.enabled


@pytest.mark.parametrize("damage", ["token", "ttl", "enabled"])
async def test_a_member_with_other_locks_or_ttls_is_repaired(
    members: Members, damage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.library.consistency.replica_check.INTERVAL", 0.05)
    monkeypatch.setattr("oarlock.library.consistency.replica_check.STATE_INTERVAL", 0.05)
    await members.start("abc")
    leader = members.running[members.running["c"].leader]
    follower = next(each for each in members.running.values() if each is not leader)
    settings, adapter = follower.part(follower.machine.settings), follower._adapter
    await settings.submit(Dict.set, "k", 1, ttl=3600)
    right = state_sums(adapter)
    if damage == "token":
        adapter.extensions.locks.last_token += 1
    elif damage == "enabled":
        adapter.extensions.enabled = False
    else:
        adapter.extensions.deadlines["settings."].by_key.clear()
    assert state_sums(adapter) != right
    await leader.part(leader.machine.settings).submit(Dict.pop, "absent", None)

    async def repaired() -> bool:
        return state_sums(adapter) == right

    await eventually(repaired)


async def test_an_operator_can_skip_fencing_tokens(members: Members) -> None:
    await members.start()
    client = members.connect()
    for highest in (b"1000", b"5"):
        await client._access.call_with_json("oarlock/locks.skip_tokens", [highest], {})
    with pytest.raises(oarlock.CommandFailed, match="at most"):
        await client._built_in_locks().submit(LockTable.skip_tokens, 2**63 - 1)
    async with client.lock("door") as held:
        assert held.token == 1001
