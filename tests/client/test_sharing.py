"""Threads, event loops and forked children share a client. Watches and leases belong to one loop."""

import asyncio
import gc
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest

from oarlock import sync
from oarlock.client import Client, LeaseLost
from oarlock.client.login import AUTHENTICATE
from oarlock.errors import LockHeld, NotLeader, UsageError
from oarlock.host import clock
from oarlock.rpc.grpc import Channel
from tests.polling import PATIENCE, eventually, until
from tests.server.api.single import SingleMember
from tests.settings import seed_or

CALLS: dict[str, Callable[[Client], Awaitable[Any]]] = {
    "put": lambda client: client.put("k", "unwanted"),
    "get": lambda client: client.get("k"),
    "move_leader": lambda client: client.move_leader(0),
    "watch": lambda client: client.watch("k").__aenter__(),
    "lease": lambda client: client.lease(5).__aenter__(),
    "lock": lambda client: client.lock("k").__aenter__(),
    "campaign": lambda client: client.election("k").campaign("v").__aenter__(),
    "close": lambda client: client.close(),
}


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path) as member:
        yield member


async def in_another_run(ask: Callable[[], Awaitable[Any]]) -> Any:
    """Run `ask` with `asyncio.run` in a thread, while the test's own event loop runs the server."""

    async def run() -> Any:
        async with asyncio.timeout(60):
            return await ask()

    return await asyncio.to_thread(asyncio.run, run())


async def test_a_client_can_be_used_in_consecutive_runs(member: SingleMember) -> None:
    client = member.client()
    for value in ("one", "two"):
        await in_another_run(lambda value=value: client.put("k", value))
        assert (await in_another_run(lambda: client.get("k"))).kvs[0].value == value.encode()
    assert (await client.get("k")).kvs[0].value == b"two"
    await client.close()


async def test_a_watch_continues_in_the_next_run_and_misses_no_event(member: SingleMember) -> None:
    client = member.client()
    watch = client.watch("k")
    await in_another_run(watch.__aenter__)
    async with member.client() as other:
        await other.put("k", "between")
    assert (await in_another_run(watch.__anext__)).kv.value == b"between"
    await in_another_run(lambda: watch.__aexit__(None, None, None))
    await in_another_run(client.close)


async def test_a_watch_or_lease_is_refused_to_another_loop_while_its_own_runs(member: SingleMember) -> None:
    async with member.client() as client:
        await client.put("k", "v")
        async with client.watch("k") as watch, client.lease(60) as lease:
            uses = {
                "next": lambda _: anext(watch),
                "progress": lambda _: watch.request_progress(),
                "leave": lambda _: lease.__aexit__(None, None, None),
            }
            for use in uses.values():
                with pytest.raises(UsageError, match=r"another event loop.*run_coroutine_threadsafe"):
                    await in_another_run(lambda use=use: use(client))
            found = await client.get("k")
            assert (found.kvs[0].value, found.kvs[0].version) == (b"v", 1)


async def test_a_closed_client_refuses_calls_and_can_be_closed_again(member: SingleMember) -> None:
    client = member.client()
    async with client.watch("k") as watch:
        await client.close()
        await client.close()
        for name, use in {**CALLS, "next": lambda _: anext(watch)}.items():
            if name != "close":
                with pytest.raises(UsageError, match="was closed"):
                    await use(client)


async def until_connections(member: SingleMember, count: int) -> None:
    await until(lambda: member.server.connections == count)


async def test_a_loop_that_ends_closes_its_connection_and_no_other(member: SingleMember) -> None:
    async with member.client() as client:
        await client.put("k", "v")
        for _ in range(5):
            await in_another_run(lambda: client.get("k"))
        await until_connections(member, 1)


@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
@pytest.mark.filterwarnings(
    "ignore:Exception ignored.*BaseEventLoop.__del__:pytest.PytestUnraisableExceptionWarning"
)
async def test_a_client_does_not_keep_an_abandoned_loop_alive(member: SingleMember) -> None:
    """asyncio's finalizer raises if the collector happens to close the loop's own sockets before the loop."""
    async with member.client() as client:
        await asyncio.to_thread(lambda: asyncio.new_event_loop().run_until_complete(client.get("k")))
        gc.collect()
        await until_connections(member, 0)


async def test_closing_a_client_closes_the_connections_of_other_loops(member: SingleMember) -> None:
    client = member.client()
    await client.put("k", "v")
    await in_another_run(client.close)
    await until_connections(member, 0)


async def test_a_dropped_client_closes_its_connection(member: SingleMember) -> None:
    await member.client().put("k", "v")
    await asyncio.to_thread(lambda: sync.Client(member.endpoint, timeout=60).put("k", "v"))
    await until_connections(member, 0)


async def test_tasks_and_generators_release_their_locks_when_their_loop_ends(member: SingleMember) -> None:
    kept: list[object] = []

    async def generator() -> AsyncIterator[None]:
        async with client.lease(60):
            yield

    async def task(held: asyncio.Event) -> None:
        async with client.lock("l"):
            held.set()
            await asyncio.Event().wait()

    async def leave_both() -> None:
        kept.extend([holder := generator(), asyncio.create_task(task(held := asyncio.Event()))])
        await anext(holder)
        await held.wait()

    async with member.client() as client:
        await in_another_run(leave_both)
        assert await client.leases() == []


@pytest.mark.slow
async def test_a_lease_serves_one_block_at_a_time_and_reports_each_loss(member: SingleMember) -> None:
    async def lose() -> None:
        async with lease:
            with pytest.raises(UsageError, match="in use"):
                await lease.__aenter__()
            await client.lease_revoke(lease.id)
            await asyncio.Event().wait()

    async with member.client() as client, asyncio.timeout(PATIENCE):
        lease = client.lease(1)
        for _ in range(2):
            with pytest.raises(LeaseLost):
                await lose()


@pytest.mark.parametrize("renewing", [False, True])
async def test_a_block_is_cancelled_if_its_lease_expired_during_a_suspend(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch, renewing: bool
) -> None:
    async def has_proposed() -> bool:
        return bool(member.replica.proposed)

    async def hold() -> None:
        async with client.lease(3000):
            if renewing:
                member.replica.failure = NotLeader()
                member.replica.proposed.clear()
                monkeypatch.setattr(clock, "_suspended", clock.suspended() + 1500)
                await eventually(has_proposed)
            monkeypatch.setattr(clock, "_suspended", clock.suspended() + 3000)
            await asyncio.Event().wait()

    async with member.client() as client, asyncio.timeout(PATIENCE):
        with pytest.raises(LeaseLost, match="could not be renewed"):
            await hold()


async def output_of(*arguments: str) -> str:
    """Run Python, and return all that it prints."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-W", "ignore:This process:DeprecationWarning", *arguments),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    return (await process.communicate())[0].decode()


@pytest.mark.processes
async def test_forked_workers_spread_over_the_endpoints(tmp_path: Path) -> None:
    program = """
import os, sys
from oarlock.sync import Client

client = Client(sys.argv[1:], timeout=60)
for _ in range(30):
    if not os.fork():
        client.put("k", "v")
        os._exit(0)
    os.wait()
"""
    async with SingleMember(tmp_path / "a") as one, SingleMember(tmp_path / "b") as other:
        assert await output_of("-c", program, one.endpoint, other.endpoint) == ""
        assert one.replica.proposed
        assert other.replica.proposed


@pytest.mark.lengthy
@pytest.mark.processes
async def test_threads_loops_and_forks_share_a_client_under_stress(member: SingleMember) -> None:
    async with member.client() as client:
        await client.user_add("root", "secret")
        await client.user_grant_role("root", "root")
        await client.auth_enable()
    program = str(Path(__file__).with_name("stress.py"))
    assert await output_of(program, member.endpoint, str(seed_or(1)), "25") == "exact\n"


async def test_all_loops_share_one_login(member: SingleMember, monkeypatch: pytest.MonkeyPatch) -> None:
    async with member.client() as client:
        await client.user_add("root", "secret")
        await client.user_grant_role("root", "root")
        await client.auth_enable()
    paths, unary = [], Channel.unary

    def recorded(channel: Channel, path: str, *args: Any, **kwargs: Any) -> Any:
        paths.append(path)
        return unary(channel, path, *args, **kwargs)

    monkeypatch.setattr(Channel, "unary", recorded)
    async with Client(member.endpoint, user="root", password="secret", timeout=PATIENCE) as client:
        await asyncio.gather(*(in_another_run(lambda: client.get("k")) for _ in range(4)))
    assert paths.count(AUTHENTICATE) == 1


async def test_a_lock_is_released_although_its_task_is_cancelled_at_every_await(member: SingleMember) -> None:
    async def hold() -> None:
        async with client.lock("k", ttl=3600):
            cancel(asyncio.current_task())
            await asyncio.Event().wait()

    def cancel(task: Any) -> None:
        if task.cancel():
            task.get_loop().call_soon(cancel, task)

    async with member.client() as client:
        await in_another_run(lambda: asyncio.wait([asyncio.create_task(hold())]))
        assert not (await client.get("k", prefix=True)).kvs


@pytest.mark.parametrize("gone", [True, False])
async def test_a_block_that_outlasts_its_lease_without_an_await_asks_whether_it_is_lost(member, gone):
    async with member.client() as client:
        with pytest.raises(LeaseLost) if gone else nullcontext():
            async with client.lease(3600) as lease:
                if gone:
                    await client.lease_revoke(lease.id)
                lease.expires -= 3600
        assert (await client.lease_time_to_live(lease.id)).ttl == -1


async def test_a_loss_is_raised_although_the_block_swallows_its_cancellation(member):
    async def hold():
        async with client.lock("k") as lock:
            with suppress(asyncio.CancelledError):
                await client.delete(lock.key)
                await asyncio.Event().wait()

    async with member.client() as client:
        with pytest.raises(LeaseLost):
            await hold()


async def test_a_blocking_lock_with_a_timeout_of_zero_tries_once(member):
    def twice():
        with sync.Client(member.endpoint) as client, client.lock("k", timeout=0):
            with pytest.raises(LockHeld), client.lock("k", timeout=0):
                pass
            assert len(client.get("k", prefix=True).kvs) == 1

    await asyncio.to_thread(twice)


async def test_a_watch_logs_in_again_if_its_token_has_expired(member):
    async with member.client() as client:
        await client.user_add("root", "secret")
        await client.user_grant_role("root", "root")
        await client.auth_enable()
    async with Client(member.endpoint, user="root", password="secret") as client:
        await client.get("k")
        member.replica.cluster_time += 301_000
        async with client.watch("k") as watch:
            await client.put("k", "v")
            assert (await anext(watch)).kv.value == b"v"


async def test_a_snapshot_is_complete_when_it_is_synced(member, tmp_path, monkeypatch):
    synced = []
    async with member.client() as client:
        monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_size))
        assert await client.snapshot(tmp_path / "backup") == synced[0]
    assert len(synced) == 2  # and then its directory
