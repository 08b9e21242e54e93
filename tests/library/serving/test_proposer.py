"""The commands of recipes share commits, keep their order, and wake no more workers than necessary."""

import asyncio
from typing import Any

import msgspec
import pytest

from oarlock.batteries import Counter, Queue
from oarlock.library.long_polls import ZERO
from oarlock.library.serving import proposer, waits
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.built_in.sessions import encode_keep_alive
from tests.harness.members import Members
from tests.library.remote.office import until_waiting, waiters_at
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow

LONG = 3600.0
STABLE = {"election_timeout": 10.0}
"""A busy machine must not cause an election, during which clients move to other members."""


@pytest.fixture(autouse=True)
def no_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make sure that events, not timers, end each delay."""
    for name in ("_PUT_SECONDS", "_ACQUIRE_SECONDS", "_KEEP_ALIVE_SECONDS", "_GRANT_SECONDS", "_SHARE"):
        monkeypatch.setattr(proposer, name, LONG)
    monkeypatch.setattr(waits, "_RATION_SECONDS", LONG)


async def until_deferred(member: Any, count: int) -> None:
    await until(lambda: len(member._access.frontend.proposer.batch) == count)


async def take(client: Any) -> str:
    async with client.part(client.machine.jobs).take(ttl=LONG) as job:
        return job.item


@pytest.mark.slow
async def test_an_item_is_put_and_claimed_in_one_batch_by_one_worker(members: Members) -> None:
    await members.start("abc", **STABLE)
    workers = [asyncio.create_task(take(members.connect(name))) for name in "aabbcc"]
    await until_waiting(members, 6)
    producer, adapter = members.connect("b"), members.running["b"]._adapter
    await producer.part(producer.machine.jobs).submit(Queue.put, "x")
    assert adapter.last_run["jobs.get"] == adapter.last_run["jobs.put"] + 1
    [done], pending = await asyncio.wait(workers, return_when=asyncio.FIRST_COMPLETED)
    assert (done.result(), waiters_at(members)) == ("x", 5)
    assert adapter.fingerprints._names.count("jobs.get") == 1
    for task in pending:
        task.cancel()
    await asyncio.wait(pending)


@pytest.mark.slow
async def test_a_worker_of_another_member_is_woken_before_the_item_is_committed(members: Members) -> None:
    await members.start("abc", **STABLE)
    worker = asyncio.create_task(take(members.connect("a")))
    await until_waiting(members, 1)
    adapter, producer = members.running["a"]._adapter, members.connect("b")
    adapter.unwatch(*adapter.watchers)  # the commit wakes nobody
    await producer.part(producer.machine.jobs).submit(Queue.put, "x")
    assert await asyncio.wait_for(worker, PATIENCE) == "x"


@pytest.mark.slow
async def test_a_put_does_not_wait_long_for_a_worker_that_is_stuck(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proposer, "_PUT_SECONDS", 0.005)
    monkeypatch.setattr(waits, "_RATION_SECONDS", 0.01)
    member, client = await members.start(), members.connect()
    call = msgspec.msgpack.encode(("jobs.waiting", ()))
    stuck = asyncio.create_task(member._access.wait(call, ZERO, True, LONG))
    await until_waiting(members, 1)
    worker = asyncio.create_task(take(client))
    await until_waiting(members, 2)
    await client.part(client.machine.jobs).submit(Queue.put, "x")
    assert await asyncio.wait_for(worker, PATIENCE) == "x"
    assert stuck.done()


@pytest.mark.slow
async def test_deferred_commands_precede_the_next_command(members: Members) -> None:
    member, client = await members.start(), members.connect()
    table, session = client._built_in_locks(), await client.session()
    for owner in ("holder", "first"):
        await member._built_in_locks().submit(LockTable.acquire, "door", owner, LONG, True, 1)
    await client.part(client.machine.hits).submit(Counter.add, "opens the session")
    second = asyncio.create_task(table.submit(LockTable.acquire, "door", "second", LONG, True, 1))
    renewal = asyncio.create_task(client._access.send(encode_keep_alive(session.id), PATIENCE))
    await until_deferred(member, 2)
    await table.submit(LockTable.release, "door", "holder")
    last_run = member._adapter.last_run
    assert last_run["oarlock/locks.acquire"] < last_run["oarlock/locks.release"]
    await renewal
    await table.submit(LockTable.release, "door", "first")
    assert await second == 3  # the response has waited for the grant


@pytest.mark.slow
async def test_a_request_for_a_lock_is_not_deferred_when_it_is_next_in_line(members: Members) -> None:
    member, client = await members.start("bca", **STABLE), members.connect()
    table, elsewhere = member._built_in_locks(), members.running["b"]._built_in_locks()
    for owner in ("holder", "first"):
        await table.submit(LockTable.acquire, "door", owner, LONG, True, 1)
    remote = client._built_in_locks()
    second = asyncio.create_task(remote.submit(LockTable.acquire, "door", "second", LONG, True, 1))
    await until_deferred(member, 1)
    await elsewhere.submit(LockTable.release, "door", "holder")
    await until_deferred(member, 0)
    await table.submit(LockTable.release, "door", "first")
    assert await second == 3


@pytest.mark.slow
async def test_the_get_of_a_local_worker_follows_the_deferred_put(members: Members) -> None:
    member, client = await members.start(), members.connect()
    worker = asyncio.create_task(take(member))
    await until_waiting(members, 1)
    await client.part(client.machine.jobs).submit(Queue.put, "x")
    assert await worker == "x"
    assert member._adapter.fingerprints._names.count("jobs.get") == 1
