"""The client's watches are complete and in order on both servers, even if connections are lost."""

import asyncio
from pathlib import Path

import pytest

from oarlock.client import Client, Compacted, Event, Watch, txn
from oarlock.errors import OutcomeUnknown
from oarlock.server.processes import ProcessCluster
from tests.compat.conftest import OURS

pytestmark = pytest.mark.processes


async def take(watch: Watch, count: int) -> list[Event]:
    async with asyncio.timeout(60):
        return [await anext(watch) for _ in range(count)]


async def test_a_watch_reports_changes_after_its_start(client: Client, prefix: str) -> None:
    await client.put(f"{prefix}a", "before")
    async with client.watch(prefix, prefix=True, prev_kv=True) as watch:
        await client.put(f"{prefix}a", "1")
        await client.put(f"{prefix}b", "2")
        await client.delete(f"{prefix}a")
        first, second, third = await take(watch, 3)
    assert (first.type, first.kv.value, first.kv.version) == ("PUT", b"1", 2)
    assert first.prev_kv is not None
    assert first.prev_kv.value == b"before"
    assert (second.kv.key, second.prev_kv) == (f"{prefix}b".encode(), None)
    assert (third.type, third.kv.value, third.kv.mod_revision) == ("DELETE", b"", second.kv.mod_revision + 1)


async def test_a_watch_can_begin_in_the_past(client: Client, prefix: str) -> None:
    revisions = [(await client.put(prefix, str(number))).header.revision for number in range(5)]
    async with client.watch(prefix, revision=revisions[1]) as watch:
        assert [event.kv.mod_revision for event in await take(watch, 4)] == revisions[1:]
        assert watch.next_revision == revisions[-1] + 1


async def test_events_can_be_filtered_by_kind(client: Client, prefix: str) -> None:
    start = (await client.put(prefix, "1")).header.revision
    await client.delete(prefix)
    await client.put(prefix, "2")
    await client.delete(prefix)
    async with client.watch(prefix, revision=start, puts=False) as deletions:
        assert [event.type for event in await take(deletions, 2)] == ["DELETE", "DELETE"]
    async with client.watch(prefix, revision=start, deletes=False) as puts:
        assert [event.kv.value for event in await take(puts, 2)] == [b"1", b"2"]


async def test_a_transaction_arrives_in_one_batch(client: Client, prefix: str) -> None:
    async with client.watch(prefix, prefix=True) as watch:
        await client.txn(then=[txn.put(f"{prefix}{number}", "x") for number in range(100)])
        async for batch in watch.batches():
            assert len({event.kv.mod_revision for event in batch.events}) == 1
            assert len(batch.events) == 100
            break


async def test_a_watch_from_a_compacted_revision_reports_the_oldest_one_left(
    client: Client, prefix: str
) -> None:
    for number in range(5):
        last = (await client.put(prefix, str(number))).header.revision
    await client.compact(last - 1)
    async with client.watch(prefix, revision=last - 3) as watch:
        with pytest.raises(Compacted) as caught:
            await anext(watch)
    assert caught.value.revision == last - 1
    async with client.watch(prefix, revision=caught.value.revision) as watch:
        assert len(await take(watch, 2)) == 2


async def test_progress_can_be_requested(client: Client, prefix: str) -> None:
    async with client.watch(prefix) as watch:
        last = (await client.put(f"{prefix}other", "x")).header.revision
        await watch.request_progress()
        async with asyncio.timeout(60):
            batch = await anext(watch.batches())
    assert batch.events == []
    assert batch.header.revision == last


async def follow(client: Client, begun: asyncio.Event, revision: int = 0) -> list[int]:
    """Collect the revisions of all changes of `k` until the last one."""
    seen = []
    async with client.watch("k", revision=revision) as watch:
        begun.set()
        async for event in watch:
            seen.append(event.kv.mod_revision)
            if event.kv.value == b"over":
                break
    return seen


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["etcd", "oarlock"])
async def test_watches_continue_at_another_member_when_theirs_is_killed(
    tmp_path: Path, etcd_binary: str, kind: str
) -> None:
    """Every watch sees each revision once, in order, while members are killed one after the other."""
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync") if kind == "etcd" else OURS
    async with (
        ProcessCluster(tmp_path, size=3, program=program) as cluster,
        Client(cluster.endpoints, timeout=60) as client,
    ):
        begun = [asyncio.Event() for _ in range(20)]
        watches = [asyncio.create_task(follow(client, event)) for event in begun]
        for event in begun:
            await event.wait()
        written = 0
        for member in cluster.members:
            for number in range(20):
                written += await write(client, str(number))
            member.kill()
            written += await write(client, "one of them is dead")
            member.start()
            await member.wait_ready()
        while not await write(client, "over"):
            pass
        async with asyncio.timeout(120):
            history = await follow(client, asyncio.Event(), revision=1)
            assert len(history) > written > 40
            assert await asyncio.gather(*watches) == [history] * 20


async def write(client: Client, value: str) -> bool:
    """Whether the put was acknowledged. If the member was killed, only the history tells."""
    try:
        await client.put("k", value)
    except OutcomeUnknown:
        return False
    return True
