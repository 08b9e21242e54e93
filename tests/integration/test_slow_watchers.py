"""Watchers that do not read cost a bounded amount of memory, delay nobody, and miss no event."""

import asyncio
from pathlib import Path

import pytest

from oarlock.client import Client, Watch
from oarlock.server.processes import ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.memory import Memory, rounded
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes

SLOW = 50
EVENTS = 1000
VALUE_BYTES = 50_000
"""50 MB in total. With a copy for each slow watcher, it would be 2.5 GB."""
GROWTH_MIB_MAX = 150
"""Each watcher needs a window of 256 KiB and the queue of its stream, about 30 MiB in total. The rest is for
writing 50 MB, which needs more memory on a busy machine."""


async def read(watch: Watch) -> list[int]:
    return [(await anext(watch)).kv.mod_revision for _ in range(EVENTS)]


@pytest.mark.lengthy
async def test_slow_watchers_cost_bounded_memory_and_miss_nothing(tmp_path: Path) -> None:
    async with (
        ProcessCluster(tmp_path, size=1, flags=UNSYNCED) as cluster,
        Client(cluster.endpoints, timeout=PATIENCE) as client,
    ):
        memory = Memory(cluster.members[0].pid)
        slow = [client.watch("k", prefix=True, revision=2) for _ in range(SLOW)]
        for watch in slow:
            await watch.__aenter__()
        async with client.watch("k", prefix=True) as fast, memory.watched():
            reading = asyncio.create_task(read(fast))
            before = memory.now()
            for number in range(EVENTS):
                last = (await client.put(f"k{number % 10}", bytes(VALUE_BYTES))).header.revision
            async with asyncio.timeout(PATIENCE):
                assert await reading == list(range(2, last + 1))
        print(f"memory: {rounded(before)}; at its peak {rounded(memory.peak)}")
        assert memory.peak["RssAnon"] - before["RssAnon"] < GROWTH_MIB_MAX
        for watch in slow[:3]:
            async with asyncio.timeout(PATIENCE):
                assert await read(watch) == list(range(2, last + 1))
        for watch in slow:
            await watch.__aexit__(None, None, None)
