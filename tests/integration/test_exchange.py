"""Backups of Oarlock start a cluster of etcd, and those of etcd a cluster of Oarlock."""

import subprocess
from pathlib import Path

import pytest

from oarlock.client import Client, Compacted
from oarlock.errors import StorageError
from oarlock.server.kv.file.from_backup import create_store
from oarlock.server.processes import OARLOCK, MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes


def restore(program: tuple[str, ...], backup: Path, member: MemberProcess, *more: str) -> None:
    """Create the data directory of a member from a backup, with the flags that it will be started with."""
    flags = dict(zip(member.command, member.command[1:], strict=False))
    names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
    given = [f"{name}={flags[name]}" for name in names]
    subprocess.run(
        [*program, "snapshot", "restore", str(backup), *given, *more], check=True, capture_output=True
    )


async def fill(client: Client) -> int:
    """Write keys with history, a deletion, a compaction, a lease, users and roles. Return the lease."""
    for number in range(20):
        await client.put(f"k{number % 7}", str(number))
    await client.put("long" * 400, "x" * 20_000)
    await client.delete("k3")
    await client.compact(12)
    lease = await client.lease_grant(600)
    await client.put("leased", "v", lease=lease.id)
    return lease.id


async def check(client: Client, lease: int, expected: int) -> None:
    """Compare a restored cluster with the one that was saved."""
    assert (await client.hash_kv()).hash == expected
    assert (await client.get("k1", revision=13)).kvs[0].value == b"8"
    assert (await client.lease_time_to_live(lease, keys=True)).keys == [b"leased"]
    before = (await client.get("leased")).header.revision
    assert (await client.put("new", "v")).header.revision == before + 1


@pytest.mark.promise
async def test_data_moves_from_oarlock_to_etcd_and_back(tmp_path: Path, etcd_binary: str) -> None:
    etcdutl = (str(Path(etcd_binary).with_name("etcdutl")),)
    oarlock = OARLOCK[: OARLOCK.index("serve")]
    etcd = (etcd_binary, "--log-level", "error")
    first = ProcessCluster(tmp_path / "a", size=1, flags=UNSYNCED)
    async with first, Client(first.endpoints, timeout=PATIENCE) as client:
        lease = await fill(client)
        await client.snapshot(tmp_path / "from-oarlock")
        saved = (await client.hash_kv()).hash

    second = ProcessCluster(tmp_path / "b", size=1, program=etcd, flags=UNSYNCED)
    restore(etcdutl, tmp_path / "from-oarlock", second.members[0])
    async with second, Client(second.endpoints, timeout=PATIENCE) as client:
        await check(client, lease, saved)
        await client.snapshot(tmp_path / "from-etcd")
        saved = (await client.hash_kv()).hash
        second.members[0].terminate()

    third = ProcessCluster(tmp_path / "c", size=1, flags=UNSYNCED)
    restore(oarlock, tmp_path / "from-etcd", third.members[0])
    async with third, Client(third.endpoints, timeout=PATIENCE) as client:
        await check(client, lease, saved)

    raised = ProcessCluster(tmp_path / "d", size=1, flags=UNSYNCED)
    flags = ("--bump-revision=1000", "--mark-compacted")
    restore(oarlock, tmp_path / "b" / "m1" / "member" / "snap" / "db", raised.members[0], *flags)
    async with raised, Client(raised.endpoints, timeout=PATIENCE) as client:
        found = await client.get("new")
        assert found.header.revision == found.kvs[0].mod_revision + 1000
        assert (await client.lease_time_to_live(lease, keys=True)).keys == [b"leased"]
        with pytest.raises(Compacted):  # so a client that saw this revision reads everything again
            async with client.watch("k1", revision=found.header.revision - 1) as watch:
                await anext(watch)


async def test_the_database_of_a_killed_etcd_is_refused_if_its_log_has_more(
    tmp_path: Path, etcd_binary: str
) -> None:
    etcd = (etcd_binary, "--log-level", "error", "--backend-batch-interval", "10m")
    cluster = ProcessCluster(tmp_path, size=1, program=etcd, flags=UNSYNCED)
    async with cluster, Client(cluster.endpoints, timeout=PATIENCE) as client:
        await client.put("k", "acknowledged")
        with pytest.raises(StorageError, match="an etcd member uses this file"):
            create_store(tmp_path / "m1" / "member" / "snap" / "db", tmp_path)
        cluster.kill()
    with pytest.raises(StorageError, match=r"lacks the last writes in this etcd member's log"):
        create_store(tmp_path / "m1" / "member" / "snap" / "db", tmp_path)
    (tmp_path / "m1" / "member" / "wal").rename(tmp_path / "elsewhere")  # as with --wal-dir
    with pytest.raises(StorageError, match="Link the directory that etcd's --wal-dir names"):
        create_store(tmp_path / "m1" / "member" / "snap" / "db", tmp_path)
