"""Members start in directories that `etcdutl snapshot restore` has made."""

import asyncio
import hashlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import DataDirError
from oarlock.rpc.etcd_pb import kv_pb2
from oarlock.server import import_etcd
from oarlock.server.import_etcd import IMPORTED, import_from_etcd
from oarlock.server.kv.bbolt import write_database
from oarlock.server.processes import ProcessCluster
from oarlock.server.restore import restore
from oarlock.server.settings import Settings, load_settings
from oarlock.storage import DataDir
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes


def backup(path: Path) -> Path:
    pair = kv_pb2.KeyValue(key=b"k", value=b"saved", create_revision=2, mod_revision=2, version=1)
    with path.open("w+b") as file:
        write_database(
            file, [(b"key", [((2).to_bytes(8) + b"_" + bytes(8), pair.SerializeToString())]), (b"meta", [])]
        )
        file.seek(0)
        file.write(hashlib.sha256(file.read()).digest())
    return path


def etcdutl_restore(etcd_binary: str, saved: Path, *flags: str) -> None:
    command = [Path(etcd_binary).with_name("etcdutl"), "snapshot", "restore", saved, *flags]
    subprocess.run(command, check=True, capture_output=True)


def restored_cluster(directory: Path, etcd_binary: str, *more: str) -> ProcessCluster:
    saved = backup(directory / "saved")
    cluster = ProcessCluster(directory, flags=("--unsafe-no-fsync",))
    for member in cluster.members:
        flags = dict(zip(member.command, member.command[1:], strict=False))
        names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
        etcdutl_restore(etcd_binary, saved, *(f"{name}={flags[name]}" for name in names), *more)
    return cluster


def etcds_files(directory: Path) -> dict[Path, tuple[int, int]]:
    return {
        each: (each.stat().st_size, each.stat().st_mtime_ns) for each in (directory / "member").rglob("*")
    }


@pytest.fixture
def restored(tmp_path: Path, etcd_binary: str) -> Settings:
    etcdutl_restore(etcd_binary, backup(tmp_path / "saved"), f"--data-dir={tmp_path / 'd'}")
    return load_settings([f"--data-dir={tmp_path / 'd'}"], {})


def test_a_restore_is_imported_once(restored: Settings) -> None:
    before = etcds_files(restored.data_dir)
    import_from_etcd(restored)
    made = (restored.data_dir / "IDENTITY").stat().st_mtime_ns
    import_from_etcd(restored)
    assert (restored.data_dir / "IDENTITY").stat().st_mtime_ns == made
    assert etcds_files(restored.data_dir) == before


def test_a_later_restore_is_not_overlooked(restored: Settings) -> None:
    import_from_etcd(restored)
    os.utime(restored.data_dir / "member/snap/db", (1, 1))
    with pytest.raises(DataDirError, match="a restore of etcd that was not imported"):
        import_from_etcd(restored)


def test_a_member_that_lost_its_data_does_not_go_back_to_the_restore_by_itself(restored: Settings) -> None:
    import_from_etcd(restored)
    for path in restored.data_dir.iterdir():
        if path.name not in ("member", IMPORTED):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    with pytest.raises(DataDirError, match="is gone, with all later writes"):
        import_from_etcd(restored)
    (restored.data_dir / IMPORTED).unlink()
    import_from_etcd(restored)
    assert DataDir.identity(restored.data_dir) is not None


@pytest.mark.parametrize("finishes", [False, True])
def test_an_interrupted_import_continues(
    restored: Settings, monkeypatch: pytest.MonkeyPatch, finishes: bool
) -> None:
    real = import_etcd.create_directory

    def interrupted(*arguments: object, **options: object) -> None:
        if finishes:
            real(*arguments, **options)
        raise KeyboardInterrupt

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patched.setattr(import_etcd, "create_directory", interrupted)
        import_from_etcd(restored)
    import_from_etcd(restored)
    assert DataDir.identity(restored.data_dir) is not None


async def test_a_cluster_starts_from_etcds_restore_whatever_its_flags_say(
    tmp_path: Path, etcd_binary: str
) -> None:
    cluster = restored_cluster(tmp_path, etcd_binary, "--initial-cluster-token=only-for-the-restore")
    for member in cluster.members:
        start = member.command.index("--initial-cluster")
        del member.command[start : start + 4]  # as in etcd's manual
    with (tmp_path / "m2/member/snap/db").open("ab") as file:
        file.write(bytes(4096))  # the files of two members need not be equal
    before = etcds_files(tmp_path / "m1")
    async with cluster, Client(cluster.endpoints, timeout=PATIENCE) as client:
        assert (await client.get("k")).kvs[0].value == b"saved"
        await client.put("k", "later")
        cluster.kill()
        cluster.start()
        await cluster.wait_ready()
        assert (await client.get("k")).kvs[0].value == b"later"
        assert len((await client.members()).members) == 3
    assert etcds_files(tmp_path / "m1") == before


async def test_a_directory_in_which_etcd_has_run_is_refused(restored: Settings, etcd_binary: str) -> None:
    async with ProcessCluster(
        restored.data_dir.parent, 1, program=[etcd_binary], flags=(f"--data-dir={restored.data_dir}",)
    ):
        pass
    with pytest.raises(DataDirError, match="only imports directly after a restore"):
        import_from_etcd(restored)
    assert [path.name for path in restored.data_dir.iterdir()] == ["member"]


async def test_writes_of_etcd_after_the_import_are_not_overlooked(
    restored: Settings, etcd_binary: str
) -> None:
    os.utime(restored.data_dir / "member/snap/db", (1, 1))  # the restore was some time ago
    await asyncio.to_thread(import_from_etcd, restored)
    flags = (f"--data-dir={restored.data_dir}",)
    async with (
        ProcessCluster(restored.data_dir.parent, 1, program=[etcd_binary], flags=flags) as etcd,
        Client(etcd.endpoints, timeout=PATIENCE) as client,
    ):
        await client.put("k", "only in etcd")
    with pytest.raises(DataDirError, match="etcd has run here since"):
        import_from_etcd(restored)
    shutil.rmtree(restored.data_dir / "member")
    import_from_etcd(restored)


def test_the_cluster_id_does_not_depend_on_how_the_directory_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = backup(tmp_path / "saved")
    first = restore(saved, load_settings([f"--data-dir={tmp_path / 'a'}"], {}))
    (tmp_path / "b").mkdir()
    monkeypatch.chdir(tmp_path / "b")
    assert restore(Path("../saved"), load_settings(["--data-dir=."], {})) == first


async def test_a_member_of_an_imported_cluster_returns_after_it_lost_its_disk(
    tmp_path: Path, etcd_binary: str
) -> None:
    cluster = restored_cluster(tmp_path, etcd_binary)
    async with cluster, Client(cluster.endpoints[2:], timeout=PATIENCE) as client:
        await client.put("k", "later")
        cluster.members[2].kill()
        shutil.rmtree(tmp_path / "m3")
        cluster.members[2].start()
        assert (await client.get("k")).kvs[0].value == b"later"
