"""How the process of a member starts, stops and fails."""

import asyncio
import json
import os
import resource
import signal
import sys
import time
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import OutcomeUnknown
from oarlock.rpc.grpc import RpcError
from oarlock.server.processes import ProcessCluster
from oarlock.storage.dirty_marker import TRANSACTION_NS
from tests.integration.conftest import UNSYNCED
from tests.polling import PATIENCE, comes_below, eventually

PAGE = 4096
SLOW_TO_DRAIN = (
    *(sys.executable, "-c"),
    "from oarlock import cli; from oarlock.server import server; server.DRAIN_SECONDS *= 1000; cli.main()",
    "serve",
)
"""`oarlock serve` with a drain timeout so long that a test fails if the shutdown waits for it."""

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_a_signal_causes_a_clean_shutdown_with_exit_code_0(tmp_path: Path, number: int) -> None:
    async with ProcessCluster(tmp_path, size=1, program=SLOW_TO_DRAIN) as cluster:
        member = cluster.members[0]

        async def end() -> float:
            if not member.running:
                member.start()
                await member.wait_ready()
            # An idle connection must not delay the shutdown.
            async with Client(cluster.endpoints, timeout=PATIENCE) as client:
                await client.put("a", "1")
                os.kill(member.pid, number)
                began = time.monotonic()
                assert await asyncio.to_thread(member.terminate) == 0
                return time.monotonic() - began

        await comes_below(3.0, end)
        assert json.loads((tmp_path / "m1" / "LAST_USE").read_text())["closed"] is True
        assert member.log_tail(1).endswith("stopped")


async def test_pending_requests_are_answered_during_a_shutdown(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, size=1) as cluster:
        member = cluster.members[0]
        async with Client(cluster.endpoints, timeout=PATIENCE, retry=False) as client:
            puts = [asyncio.create_task(client.put(f"{number}", "x")) for number in range(200)]
            await puts[0]
            member.signal(signal.SIGTERM)
            results = await asyncio.gather(*puts, return_exceptions=True)
        assert await asyncio.to_thread(member.terminate) == 0
        answered = [number for number, result in enumerate(results) if not isinstance(result, BaseException)]
        assert answered
        member.start()
        await member.wait_ready()
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            held = {kv.key for kv in (await client.get("", prefix=True)).kvs}
        assert {b"%d" % number for number in answered} <= held


async def test_further_signals_do_not_disturb_a_shutdown(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, size=1) as cluster:
        member = cluster.members[0]
        while member.running:  # repeatedly, until the interpreter has ended
            member.signal(signal.SIGTERM)
            await asyncio.sleep(0)
        assert member.terminate() == 0
        assert member.log_tail(1).endswith("stopped")


async def test_a_disk_failure_ends_the_process_with_one_line_and_loses_nothing(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, size=1) as cluster:
        member = cluster.members[0]
        async with Client(cluster.endpoints, timeout=PATIENCE, retry=False) as client:
            await client.put("large", "x" * 300_000)
            await client.put("before", "1")
            # From now on, the kernel refuses writes at the end of the log.
            resource.prlimit(member.pid, resource.RLIMIT_FSIZE, (200_000, resource.RLIM_INFINITY))
            with pytest.raises((RpcError, OutcomeUnknown)):
                await client.put("during", "2")
        assert await asyncio.to_thread(member.wait, PATIENCE) == 1
        lines = [line for line in member.log_tail(20).splitlines() if "ERROR" in line]
        assert len(lines) == 1
        assert "this member stops" in lines[0]
        assert "the disk failed" in lines[0]
        assert "Traceback" not in member.log_tail(20)
        member.start()
        await member.wait_ready()
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            assert (await client.get("before")).kvs[0].value == b"1"


async def test_members_can_be_started_one_after_the_other(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path)
    try:
        for member in cluster.members:
            member.start()
            await asyncio.sleep(0.3)
        await cluster.wait_ready()
        async with Client(cluster.endpoints[2], timeout=PATIENCE) as client:
            await client.put("a", "1")
            members = (await client.members()).members
        assert sorted(member.name for member in members) == ["m1", "m2", "m3"]
        for endpoint in cluster.endpoints:
            async with Client(endpoint, timeout=PATIENCE) as client:
                assert (await client.get("a")).kvs[0].value == b"1"
    finally:
        cluster.close()


@pytest.mark.lengthy
async def test_requests_may_have_the_size_of_the_flag(tmp_path: Path) -> None:
    """A command that is sent through a follower fills a whole message between members."""
    # On a busy machine, copying such a message can take longer than the default election timeout.
    flags = ("--max-request-bytes", str(12 << 20), "--unsafe-no-fsync", "--election-timeout", "30000")
    async with ProcessCluster(tmp_path, flags=flags) as cluster:
        value = os.urandom(10 << 20)
        for endpoint in cluster.endpoints:
            async with Client(endpoint, timeout=PATIENCE) as client:
                await client.put("large", value)
                assert (await client.get("large")).kvs[0].value == value
                with pytest.raises(RpcError, match=r"request is too large|larger than max"):
                    await client.put("larger", value + value)


async def test_a_killed_member_keeps_its_store_but_rebuilds_a_copied_one(tmp_path: Path) -> None:
    """A copy of the volume lacks pages that were only in memory. The log has their contents."""
    async with ProcessCluster(tmp_path, size=1, flags=UNSYNCED) as cluster:
        member = cluster.members[0]
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            await asyncio.gather(*(client.put(f"{number:04}", "x" * 99) for number in range(500)))
            before = await client.get("", prefix=True)
        member.kill()
        member.start()
        await member.wait_ready()
        assert "rebuilt" not in member.log_file.read_text()
        member.kill()
        store = tmp_path / "m1" / "kv" / "data.mdb"
        killed = time.time_ns()

        async def changed_later() -> bool:
            """Whether the change is later than any that the killed process may have been making."""
            with store.open("r+b") as file:
                file.seek(2 * PAGE)
                file.write(bytes(20 * PAGE))
            return store.stat().st_ctime_ns > killed + TRANSACTION_NS

        await eventually(changed_later)
        member.start()
        await member.wait_ready()
        assert "the store is rebuilt" in member.log_file.read_text()
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            assert (await client.get("", prefix=True)).kvs == before.kvs
