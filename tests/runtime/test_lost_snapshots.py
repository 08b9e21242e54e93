"""The snapshots of running members are deleted or become unreadable, on virtual time."""

import asyncio
import errno
from typing import Any

import msgspec
import pytest

from oarlock.errors import StorageError
from oarlock.monitoring.doctor import diagnose
from oarlock.monitoring.metrics import member_metrics
from oarlock.storage.memory_files import MemoryFile, MemoryFiles
from tests.runtime.cluster import SNAPSHOTS, Cluster, Node
from tests.runtime.test_snapshots import SOON, refuse_help, settle, without_a_follower, write
from tests.runtime.virtual_time import until


@pytest.fixture(autouse=True)
def exposed_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryFiles, "is_private", False, raising=False)


def delete_snapshots(*nodes: Node) -> None:
    for node in nodes:
        for name in node.files.list_dir(SNAPSHOTS):
            node.files.remove(SNAPSHOTS / name)


@pytest.mark.slow
@pytest.mark.parametrize("is_polled", [True, False])
async def test_a_follower_of_an_idle_cluster_gets_a_new_snapshot(monkeypatch: Any, is_polled: bool) -> None:
    monkeypatch.setattr(MemoryFiles, "is_private", not is_polled)
    async with Cluster(policy=SOON) as cluster:
        follower, _ = await without_a_follower(cluster)
        delete_snapshots(*(each for each in cluster.nodes.values() if each is not follower))
        await follower.start()
        assert len(await settle(cluster)) == 200


def fail_snapshots(monkeypatch: Any, node: Node, operation: str, code: int) -> list[str]:
    """Let "open" or "read" fail for the present snapshot files, and return a list that gets the failures."""
    inodes = [node.files.open(SNAPSHOTS / name)._inode for name in node.files.list_dir(SNAPSHOTS)]
    real_open, real_read, failures = node.files.open, MemoryFile.read, []

    def checked(file: MemoryFile, attempt: str) -> MemoryFile:
        if attempt == operation and file._inode in inodes:
            failures.append(attempt)
            raise OSError(code, errno.errorcode[code])
        return file

    monkeypatch.setattr(node.files, "open", lambda path: checked(real_open(path), "open"))
    monkeypatch.setattr(MemoryFile, "read", lambda file, *where: real_read(checked(file, "read"), *where))
    return failures


async def only_the_leader_has_a_snapshot(cluster: Cluster) -> tuple[Node, Node]:
    """Return a stopped follower that needs a snapshot, and the leader, which writes no more of them."""
    follower, leader = await without_a_follower(cluster)
    await leader.runtime.write_snapshot()
    leader.runtime._snapshots.policy = msgspec.structs.replace(SOON, entries=1_000_000)
    refuse_help(leader)
    for progress in leader.runtime.raft.progress.values():
        progress.snapshot_transfer.newest = None
    return follower, leader


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operation", "code"), [("read", errno.EIO), ("open", errno.EIO), ("open", errno.EACCES)]
)
async def test_a_snapshot_that_cannot_be_read_is_replaced(monkeypatch, caplog, operation, code) -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await only_the_leader_has_a_snapshot(cluster)
        failures = fail_snapshots(monkeypatch, leader, operation, code)
        await follower.start()
        await until(lambda: bool(follower.machine.installed), 10)
        assert len(await settle(cluster)) == 200
        assert failures
        assert f"{errno.errorcode[code]}; writing a new snapshot" in caplog.text
        assert not leader.runtime.status().snapshot.problem


async def test_a_lack_of_descriptors_condemns_no_snapshot(monkeypatch, caplog) -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await only_the_leader_has_a_snapshot(cluster)
        with monkeypatch.context() as patch:
            failures = fail_snapshots(patch, leader, "open", errno.EMFILE)
            await follower.start()
            await until(lambda: len(failures) > 2, 10)
        await until(lambda: bool(follower.machine.installed), 10)
        assert "writing a new snapshot" not in caplog.text


async def test_a_snapshot_is_replaced_each_time_that_it_is_deleted_or_truncated() -> None:
    async with Cluster(size=1, policy=SOON) as cluster:
        node = await cluster.leader()
        await write(node, 30)
        await node.runtime.write_snapshot()
        [name] = node.files.list_dir(SNAPSHOTS)
        content = node.files.contents(SNAPSHOTS / name)
        for lose in (node.files.remove, lambda path: node.files.overwrite(path, b""), node.files.remove):
            lose(SNAPSHOTS / name)
            await asyncio.sleep(6)
            assert node.files.contents(SNAPSHOTS / name) == content


async def test_a_snapshot_without_room_is_reported_until_it_is_written(monkeypatch: Any) -> None:
    def refuse(operation: str, path: Any) -> None:
        if operation == "create" and path.parent == SNAPSHOTS:
            raise OSError(errno.ENOSPC, "No space left on device")

    def reports() -> tuple[bool, bool]:
        status = node.runtime.status()
        [metric] = [each for each in member_metrics(status) if each.name == "oarlock_snapshot_failing"]
        return bool(metric.samples[0].value), "cannot write a snapshot" in str(diagnose({"a:1": status}))

    async with Cluster(size=1, policy=SOON) as cluster:
        node = await cluster.leader()
        await write(node, 30)
        with monkeypatch.context() as patch:
            patch.setattr(node.files, "before", refuse)
            delete_snapshots(node)
            with pytest.raises(StorageError):
                await node.runtime.write_snapshot()
            assert reports() == (True, True)
            assert "out of space" in node.runtime.status().snapshot.problem
        await until(lambda: reports() == (False, False))


async def test_a_deleted_snapshot_is_no_obstacle_to_pruning(caplog: Any) -> None:
    async with Cluster(size=1, policy=SOON) as cluster:
        node = await cluster.leader()
        await write(node, 30)
        delete_snapshots(node)
        await write(node, 30)
        assert node.files.list_dir(SNAPSHOTS)
        assert "cannot delete" not in caplog.text


@pytest.mark.slow
async def test_a_snapshot_that_is_deleted_before_it_is_loaded_is_fetched_again(monkeypatch: Any) -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, _ = await without_a_follower(cluster)
        await follower.start()
        prepare = follower.machine.prepare

        def delete_first(chunks: Any) -> Any:
            monkeypatch.setattr(follower.machine, "prepare", prepare)
            delete_snapshots(follower)
            return prepare(chunks)

        monkeypatch.setattr(follower.machine, "prepare", delete_first)
        await until(lambda: bool(follower.machine.installed), 30)
