"""Clients continue after a restore or a forced recovery, and fencing tokens never fall."""

import asyncio
import shutil
from copy import deepcopy

import pytest

import oarlock
from oarlock.batteries import Counter, Locks, Queue
from oarlock.library.remote.protocol import failover
from oarlock.library.versions import features
from oarlock.machine.built_in.extensions import Extensions
from oarlock.server.processes import HOST
from tests.library.remote.office import Office
from tests.polling import PATIENCE, eventually
from tests.setups.marks import local_state

# These tests use blocking clients.
pytestmark = [pytest.mark.slow, pytest.mark.setups, local_state, pytest.mark.real_time]

LONG = 3600.0


@pytest.fixture(autouse=True)
def no_delays(monkeypatch):
    monkeypatch.setattr(features, "_NOTICE_SECONDS", 0)
    monkeypatch.setattr(failover, "_UNREACHABLE_SECONDS", 0.2)


async def start(members, names="a"):
    await members.start(names)

    async def has_history():
        return all(
            each._access.running().committed_configuration.history for each in members.running.values()
        )

    await eventually(has_history)
    return members.running["a"]


async def restore(members):
    await members.stop("a")
    shutil.rmtree(members.directory / "a")
    oarlock.restore(
        members.directory / "backup", members.directory / "a", name="a", initial_cluster=members.peers
    )
    return await members.start()


async def tokens(client, replica):
    jobs = client.part(client.machine.jobs)
    await jobs.submit(Queue.put, "x")
    async with (
        client.lock("door", timeout=0) as lock,
        client.part(client.machine.locks).lock("door", timeout=0) as battery,
        jobs.take() as job,
        replica.leadership() as leading,
    ):
        return [each.token for each in (lock, battery, job, leading)]


@pytest.mark.slow
async def test_tokens_rise_with_each_restore_of_one_backup(members):
    replica, client = await start(members), members.connect()
    await client.part(client.machine.locks).submit(Locks.acquire, "held", "ann", LONG)
    await replica.backup(members.directory / "backup")
    before = [await tokens(client, replica) for _ in range(3)][-1]
    for _ in range(2):
        replica = await restore(members)
        after = await tokens(client, replica)
        assert min(after) > client.epoch > max(before)
        before = after
    locks = client.part(client.machine.locks)
    assert await locks.submit(Locks.acquire, "held", "bob") is None  # ann may be cut off, and still working
    assert not await locks.submit(Locks.renew, "held", "ann")
    assert await locks.submit(Locks.acquire, "held", "ann") > client.epoch

    async with client.lock("kept", ttl=LONG) as held:  # an ordinary restart begins no epoch
        await members.stop("a")
        replica = await members.start()
        assert (await tokens(client, replica))[0] == held.token + 1


@pytest.mark.slow
async def test_what_was_held_is_lost_and_watches_continue(members):
    replica = await start(members)
    members.urls["d"] = f"http://{HOST}:{members.ports.take()}"  # a dead URL
    client, holding = members.connect("ad"), asyncio.Barrier(3)
    hits, jobs, session = (
        client.part(client.machine.hits),
        client.part(client.machine.jobs),
        await client.session(),
    )
    await jobs.submit(Queue.put, "x")
    leases = client.lock("door", ttl=LONG), jobs.take(ttl=LONG, attempts=1)

    async def hold(lease):
        async with lease:
            await holding.wait()
            await asyncio.Event().wait()

    holders = [asyncio.create_task(hold(each)) for each in leases]
    await holding.wait()
    await replica.backup(members.directory / "backup")
    await asyncio.gather(*(hits.submit(Counter.add, "a") for _ in range(50)))
    watch, changes = hits.watch(Counter.get, "a"), client.changes()
    assert await anext(watch) == 50
    waiting = asyncio.gather(anext(watch), anext(changes))

    await restore(members)
    count, change = await asyncio.wait_for(waiting, PATIENCE)
    assert (count, change.replaced) == (0, True)
    for lease, holder in zip(leases, holders, strict=True):
        with pytest.raises(oarlock.LockLost, match="restored"):
            lease.check()
        with pytest.raises(oarlock.LockLost, match="restored"):
            await asyncio.wait_for(holder, PATIENCE)
    with pytest.raises(oarlock.SessionExpired):
        await session.submit(Office.spend, "a", 0)
    async with client.lock("door", timeout=0), jobs.take(attempts=1, timeout=0) as job:
        assert job.item == "x"


@pytest.mark.slow
async def test_a_command_in_flight_has_an_unknown_outcome_and_is_not_repeated(members):
    replica, client = await start(members), members.connect()
    hits, sent = client.part(client.machine.hits), asyncio.Event()
    await hits.submit(Counter.add, "a")
    await replica.backup(members.directory / "backup")
    replica._access.frontend.proposer.propose = lambda *_: sent.set()
    adding = asyncio.create_task(hits.submit(Counter.add, "a"))
    await sent.wait()
    await restore(members)
    with pytest.raises(oarlock.OutcomeUnknown):
        await adding
    assert await hits.submit(Counter.add, "a") == 2


@pytest.mark.slow
async def test_a_client_follows_a_forced_recovery_of_a_member_that_was_behind(members):
    await start(members, "abc")
    client = members.connect("abc")
    await members.stop("a")
    async with client.lock("door") as old:
        pass
    for name in "bc":
        await members.stop(name)
    await asyncio.to_thread(oarlock.recover, members.directory / "a")
    assert min(await tokens(client, await members.start())) > old.token


@pytest.mark.slow
async def test_a_client_follows_a_recovered_member_only_once_its_own_cluster_is_gone(members):
    await start(members, "abc")
    client = members.connect("abc")
    await client.wait_for_leader()
    await members.stop("c")
    await asyncio.to_thread(oarlock.recover, members.directory / "c", force=True)
    await members.start("c")
    await members.stop("a")

    async def has_decided():
        return client.epoch or "former cluster" in client._access.link.obstacle()

    await eventually(has_decided)
    with pytest.raises(oarlock.RequestTimeout, match=f"still responds at {members.urls['b']}"):
        await client.within(0.1).query(Office.total)
    await members.stop("b")
    await client.wait_for_leader()
    assert client.epoch


@pytest.mark.slow
async def test_waiters_report_the_restore_of_an_unrelated_backup_although_one_url_is_dead(members):
    await (await start(members)).backup(members.directory / "backup")
    await members.stop("a")
    shutil.rmtree(members.directory / "a")
    await start(members)
    members.urls["d"] = f"http://{HOST}:{members.ports.take()}"
    client = members.connect("ad")
    watch = client.watch(Office.total)
    await anext(watch)
    waiting = asyncio.gather(
        anext(watch), client.part(client.machine.jobs).take().run(print), return_exceptions=True
    )
    await restore(members)
    for error in await asyncio.wait_for(waiting, PATIENCE):
        assert isinstance(error, oarlock.UsageError)
        assert "another cluster" in str(error)


@pytest.mark.slow
def test_tokens_that_are_ahead_of_the_clock_still_rise_in_any_order_of_restores():
    def restored(backup, microseconds):
        copy = deepcopy(backup)
        copy.begin_epoch(microseconds, 1, microseconds)
        return copy

    (backup := Extensions(Office())).locks.skip_tokens(5000)
    first = restored(backup, 1000)
    numbers = [5000, *(each.epoch.number for each in (first, restored(first, 1010), restored(backup, 1020)))]
    assert numbers == sorted(set(numbers))
