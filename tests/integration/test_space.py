"""A cluster that is out of space, and recovers with a compaction."""

import asyncio
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.rpc.grpc import RpcError
from oarlock.server.processes import MemberProcess, ProcessCluster, http_get, http_status
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import agreed_hash
from tests.polling import PATIENCE, comes_true, eventually

pytestmark = pytest.mark.processes

QUOTA = 8_000_000
NO_SPACE = "etcdserver: mvcc: database space exceeded"


async def fill(client: Client) -> int:
    """Write a hundred keys repeatedly until there is no space left. Return the number of puts."""
    done = 0
    while True:
        puts = [client.put(f"k{number}", bytes(5_000)) for number in range(100)]
        for result in await asyncio.gather(*puts, return_exceptions=True):
            if isinstance(result, RpcError):
                assert NO_SPACE in str(result)
                return done
            assert not isinstance(result, BaseException), result
            done += 1


async def until_alarmed(client: Client) -> None:
    """Wait for the alarm: a member refuses puts before it has told the others."""

    async def alarmed() -> bool:
        return bool((await client.alarms()).alarms)

    await eventually(alarmed)


async def test_a_full_cluster_accepts_puts_again_after_deletions_and_a_compaction(tmp_path: Path) -> None:
    flags = (*UNSYNCED, "--quota-backend-bytes", str(QUOTA))
    async with (
        ProcessCluster(tmp_path, flags=flags) as cluster,
        Client(cluster.endpoints, timeout=PATIENCE) as client,
    ):
        for _ in range(2):
            assert await fill(client) > 700
            for member in cluster.members:
                async with Client(member.endpoint, timeout=PATIENCE) as alone:
                    await until_alarmed(alone)
                    with pytest.raises(RpcError, match=NO_SPACE):
                        await alone.put("more", "")
                    assert (await alone.get("k", prefix=True, count_only=True)).count >= 99
                    assert await http_status(member.client_port, "/health") == 503
            assert (await client.delete("k0")).deleted == 1
            revision = (await client.get("k0")).header.revision
            await client.compact(revision, physical=True)

            async def healed() -> bool:
                return not (await client.alarms()).alarms

            await eventually(healed)
            await client.put("k0", "again")

            async def healthy() -> None:
                for member in cluster.members:
                    assert b'"true"' in (await http_get(member.client_port, "/health"))[1]

            await comes_true(healthy)
            await agreed_hash(cluster.endpoints)
            assert await largest(cluster) < 1.25 * QUOTA, "free pages are reused"
        after_a_power_cut(cluster.members[0])
        await cluster.members[0].wait_ready()
        await agreed_hash(cluster.endpoints)


def after_a_power_cut(member: MemberProcess) -> None:
    """Start a member as after a power failure, so that it does not trust files that were never synced."""
    member.kill()
    data = Path(member.command[member.command.index("--data-dir") + 1])
    (data / "LAST_USE").write_text('{"boot_id":"another","closed":false}')
    member.start()


async def largest(cluster: ProcessCluster) -> int:
    """Return the size of the largest store."""
    sizes = []
    for endpoint in cluster.endpoints:
        async with Client(endpoint, timeout=PATIENCE) as client:
            sizes.append((await client.status()).db_size)
    return max(sizes)
