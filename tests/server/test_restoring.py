"""Restoring a new cluster from a snapshot of another one."""

import asyncio
import hashlib
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import DataDirError, StorageError, UsageError
from oarlock.node.restore import UNFINISHED
from oarlock.server.kv import Store
from oarlock.server.kv.bbolt import write_database
from oarlock.server.processes import OARLOCK, ProcessCluster
from oarlock.server.restore import restore
from oarlock.server.server import Server
from oarlock.server.settings import load_settings
from oarlock.storage import DataDir
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import agreed_hash
from tests.polling import PATIENCE


def restore_all(cluster: ProcessCluster, file: Path) -> None:
    """Restore each member with the flags that it will be started with, as an operator does."""
    program = OARLOCK[: OARLOCK.index("serve")]
    for member in cluster.members:
        flags = dict(zip(member.command[3:], member.command[4:], strict=False))
        given = [f"{name}={flags[name]}" for name in ("--name", "--data-dir", "--initial-cluster")]
        subprocess.run([*program, "snapshot", "restore", str(file), *given], check=True)


@pytest.mark.processes
async def test_a_restored_cluster_continues_from_the_snapshot(tmp_path: Path) -> None:
    async with (
        ProcessCluster(tmp_path / "old", size=1, flags=UNSYNCED) as old,
        Client(old.endpoints, timeout=PATIENCE) as client,
    ):
        for value in ("0", "1", "2"):
            await asyncio.gather(*(client.put(f"k{number}", value) for number in range(50)))
        lease = await client.lease_grant(600)
        await client.put("leased", "v", lease=lease.id)
        await client.compact(60)
        revision = (await client.put("last", "v")).header.revision
        await client.snapshot(tmp_path / "saved")
        before, old_id = await client.hash_kv(), (await client.status()).header.cluster_id
    new = ProcessCluster(tmp_path / "new", size=3, flags=UNSYNCED)
    restore_all(new, tmp_path / "saved")
    async with new, Client(new.endpoints, timeout=PATIENCE) as client:
        assert await agreed_hash(new.endpoints) == before.hash
        found = await client.get("last")
        assert found.kvs[0].mod_revision == found.header.revision == revision
        assert found.header.cluster_id != old_id
        assert (await client.get("k7", revision=101)).kvs[0].value == b"1"
        assert 0 < (await client.lease_time_to_live(lease.id)).ttl <= 600
        assert (await client.put("last", "w")).header.revision == revision + 1
        assert len((await client.members()).members) == 3
        assert "differ from --initial-cluster" not in new.members[0].log_tail(100)
        new.members[1].kill()  # its data on disk is enough to come back
        await client.put("last", "x")
        new.members[1].start()
        await new.members[1].wait_ready()
        await agreed_hash(new.endpoints)


def saved(path: Path, *, digest: bool = False) -> Path:
    """Write a snapshot of an empty store. Without a digest it counts as damaged."""
    store = Store.open(path / "store")
    store.apply([], 1)
    in_use = store.size
    store.close()
    file = path / "saved"
    pages = (path / "store" / "data.mdb").read_bytes()[:in_use]
    file.write_bytes(pages + (hashlib.sha256(pages).digest() if digest else b""))
    return file


def test_a_damaged_snapshot_leaves_nothing_behind(tmp_path: Path) -> None:
    file = saved(tmp_path)
    settings = load_settings([f"--data-dir={tmp_path / 'new'}"], {})
    with pytest.raises(StorageError, match="damaged"):
        restore(file, settings)
    assert {path.name for path in tmp_path.iterdir()} == {"store", "saved"}


def test_a_snapshot_of_etcd_without_its_checksum_is_only_restored_on_request(tmp_path: Path) -> None:
    with (file := tmp_path / "db").open("w+b") as opened:
        write_database(opened, [(b"key", [])])
    settings = load_settings([f"--data-dir={tmp_path / 'new'}"], {})
    with pytest.raises(StorageError, match=r"has no checksum.*--skip-hash-check"):
        restore(file, settings)
    assert not (tmp_path / "new").exists()
    assert restore(file, settings, verify=False).revision == 1


def volume(path: Path) -> Path:
    (path / "data" / "lost+found").mkdir(parents=True)
    return path / "data"


def empty(path: Path) -> Path:
    (path / "data").mkdir()
    return path / "data"


def link(path: Path) -> Path:
    (path / "disk").mkdir()
    (path / "data").symlink_to(path / "disk")
    return path / "data"


def half_restored(path: Path) -> Path:
    """The remains of a process that was killed while it moved the parts to their places."""
    for part in (UNFINISHED, "wal", "kv"):
        (path / "data" / part).mkdir(parents=True)
        (path / "data" / part / "file").write_bytes(b"half")
    return path / "data"


def test_a_restore_keeps_data_whose_identity_cannot_be_read(tmp_path: Path) -> None:
    file, target = saved(tmp_path, digest=True), half_restored(tmp_path)
    (target / "IDENTITY").symlink_to("IDENTITY")  # unreadable even for root
    with pytest.raises(UsageError, match="is not empty"):
        restore(file, load_settings([f"--data-dir={target}"], {}))
    assert (target / "wal" / "file").exists()


@pytest.mark.parametrize("place", [empty, volume, link, half_restored])
def test_a_snapshot_can_be_restored_into_any_empty_directory(
    tmp_path: Path, place: Callable[[Path], Path]
) -> None:
    """The directory may be a mounted volume, and its parent may belong to root."""
    file = saved(tmp_path, digest=True)
    (tmp_path / "parent").mkdir()
    target = place(tmp_path / "parent")
    before = (tmp_path / "parent").stat(), target.stat().st_ino, target.is_symlink()
    restored = restore(file, load_settings([f"--data-dir={target}"], {}))
    after = (tmp_path / "parent").stat(), target.stat().st_ino, target.is_symlink()
    assert (after[0].st_mtime_ns, *after[1:]) == (before[0].st_mtime_ns, *before[1:])
    directory = DataDir.open(target, cluster_id=restored.cluster_id, member_id=restored.member_id)
    assert directory.clean_shutdown
    directory.close(clean=True)
    assert not {path.name for path in target.iterdir()} - {
        *("FORCED", "HISTORY", "IDENTITY", "LAST_USE", "LOCK", "wal", "snapshots", "kv", "lost+found")
    }
    assert not (target / "kv" / "file").exists()


def test_a_dangling_link_is_reported(tmp_path: Path) -> None:
    (tmp_path / "data").symlink_to(tmp_path / "unmounted")
    settings = load_settings([f"--data-dir={tmp_path / 'data'}"], {})
    with pytest.raises(UsageError, match=r"is a link to .*unmounted, which does not exist"):
        restore(saved(tmp_path, digest=True), settings)


def test_existing_data_is_not_touched(tmp_path: Path) -> None:
    settings = load_settings([f"--data-dir={tmp_path}"], {})
    with pytest.raises(UsageError, match="is not empty, but contains"):
        restore(saved(tmp_path), settings)


def test_a_data_directory_of_etcd_is_not_served(tmp_path: Path) -> None:
    """A member would serve an empty store there."""
    (tmp_path / "member" / "snap").mkdir(parents=True)
    flags = ["--listen-client-urls=https://127.0.0.1:1", "--auto-tls", f"--data-dir={tmp_path}"]
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(DataDirError, match=r"of etcd, .* another --data-dir, .*snapshot restore .*snap/db"):
        asyncio.run(Server(load_settings(flags, {})).start())
    assert sorted(tmp_path.rglob("*")) == before
