"""A watch and a mirror end with an error if their cluster has lost the history that they have followed."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from oarlock.cli.etcd.mirror import Mirror, PrefixMapping
from oarlock.cli.failure import Failure
from oarlock.client import Client, Compacted
from tests.polling import eventually
from tests.server.api.single import SingleMember

Replace = Callable[..., Awaitable[None]]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[tuple[Client, Replace]]:
    """A client, and a function that puts a member with other data in the place of its server."""
    async with SingleMember(tmp_path / "old") as old, AsyncExitStack() as stack:

        async def replace(values: str, cluster_id: int = 0, compact: bool = False) -> None:
            with pytest.MonkeyPatch.context() as patch:
                if cluster_id:
                    patch.setattr("tests.server.api.single.cluster_id", lambda _: cluster_id)
                new = await stack.enter_async_context(SingleMember(tmp_path / "new"))
            async with new.client() as client:
                for value in values:
                    revision = (await client.put("k", value)).header.revision
                if compact:
                    await client.compact(revision)
            await old.server.close(0)
            await new.server.listen("127.0.0.1", old.port)

        async with old.client() as client:
            yield client, replace


@pytest.mark.parametrize(
    ("values", "cluster_id", "why"),
    [
        ("a", 0, "its revision was 4, and is now 2"),
        ("axyz", 0, "revision 4 now holds a different change"),
        ("abcd", 0xABC, "its ID was .*, and is now abc"),
    ],
)
async def test_a_watch_ends_if_its_cluster_was_restored(
    cluster: tuple[Client, Replace], values: str, cluster_id: int, why: str
) -> None:
    client, replace = cluster
    async with asyncio.timeout(20), client.watch("k") as watch:
        for value in "abc":
            await client.put("k", value)
            await anext(watch)
        await replace(values, cluster_id)
        with pytest.raises(Compacted, match=f"restored or replaced .{why}") as raised:
            await anext(watch)
    assert raised.value.revision == len(values) + 2


@pytest.mark.parametrize("compact", [False, True])
async def test_a_watch_continues_on_the_same_history(cluster: tuple[Client, Replace], compact: bool) -> None:
    client, replace = cluster
    async with client.watch("k") as watch, client.watch("k", revision=4) as ahead:
        await client.put("k", "a")
        await anext(watch)
        await replace("ab", compact=compact)
        assert (await anext(watch)).kv.value == b"b"
        await client.put("k", "c")
        assert (await anext(ahead)).kv.value == b"c"


async def test_a_mirror_ends_if_its_source_was_restored(
    cluster: tuple[Client, Replace], tmp_path: Path
) -> None:
    source, replace = cluster
    async with SingleMember(tmp_path / "copy") as member, member.client() as copy, asyncio.timeout(20):
        mirror = Mirror(source, copy, PrefixMapping(b"", b""), max_txn_ops=9)
        running = asyncio.create_task(mirror.run(2))
        for value in "abc":
            await source.put("k", value)

        async def has_all() -> bool:
            return mirror.next_revision == 5

        await eventually(has_all)
        await replace("a")
        with pytest.raises(Failure, match=r"was restored .* delete the copies"):
            await running
