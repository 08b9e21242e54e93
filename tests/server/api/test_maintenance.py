"""Compaction, hashes and snapshots over a real connection."""

import asyncio
import hashlib
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

import pytest

from oarlock.client import Client
from oarlock.errors import StorageError
from oarlock.machine.ports import CaptureFailed
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError
from oarlock.server.api.background import backup, compaction
from oarlock.server.kv import Store
from oarlock.server.kv.commands import COMPARE
from oarlock.server.kv.file.from_backup import create_store
from oarlock.server.kv.file.snapshot import StoreCapture
from oarlock.server.kv.results import HistoryHash
from tests.polling import PATIENCE, eventually
from tests.server.api.single import LocalReplica, SingleMember, limits_with


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path / "kv") as running:
        yield running


@pytest.fixture
async def client(member: SingleMember) -> AsyncIterator[Client]:
    async with member.client() as opened:
        yield opened


async def test_a_physical_compaction_is_answered_after_the_removal(
    member: SingleMember, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = []
    original = Store.remove_compacted

    def remove_compacted(self: Store) -> bool:
        steps.append(self.removal_due)
        return original(self, 7)

    monkeypatch.setattr(Store, "remove_compacted", remove_compacted)
    for number in range(50):
        await client.put("k", str(number))
    assert (await client.compact(51, physical=True)).header.revision == 51
    assert not member.store.removal_due
    assert sum(steps) == 8
    with pytest.raises(RpcError, match="required revision has been compacted"):
        await client.get("k", revision=50)


async def test_a_member_removes_history_that_was_compacted_before_it_started(tmp_path: Path) -> None:
    async with SingleMember(tmp_path / "kv") as member, member.client() as client:
        member._tasks.cancel()
        for number in range(50):
            await client.put("k", str(number))
        await client.compact(51)
        assert member.store.removal_due
    async with SingleMember(tmp_path / "kv") as member:

        async def removed() -> bool:
            return not member.store.removal_due

        await eventually(removed)


async def test_the_leader_compacts_history_older_than_the_retention_period(tmp_path: Path) -> None:
    limits = limits_with(keep_seconds=0.2)
    async with SingleMember(tmp_path / "kv", limits) as member, member.client() as client:
        member.replica.leader_id = 7
        await client.put("k", "1")
        await client.put("k", "2")

        async def noted() -> bool:
            return len(member.replica.proposed) > 2

        with pytest.raises(TimeoutError):
            await eventually(noted, 0.4)
        member.replica.leader_id = member.replica.node_id

        async def compacted() -> bool:
            return member.store.compact_revision == 3

        await eventually(compacted)


async def test_the_leader_keeps_the_configured_number_of_revisions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "REVISIONS_SECONDS", 0.01)
    async with (
        SingleMember(tmp_path / "kv", limits_with(keep_revisions=10)) as member,
        member.client() as client,
    ):
        for number in range(30):
            await client.put("k", str(number))

        async def compacted() -> bool:
            return member.store.compact_revision == 21

        await eventually(compacted)


async def test_the_leader_reports_its_hash_repeatedly(tmp_path: Path) -> None:
    async with (
        SingleMember(tmp_path / "kv", limits_with(corrupt_check_seconds=0.01)) as member,
        member.client() as client,
    ):
        await client.put("k", "v")

        async def compared_often() -> bool:
            return sum(data.startswith(COMPARE) for data, _, _ in member.replica.proposed) > 5

        await eventually(compared_often)
        assert not member.store.alarms


async def test_a_snapshot_is_a_database_of_etcd_followed_by_its_digest(
    member: SingleMember, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "PIECE_BYTES", 10_000)
    for number in range(50):
        await client.put(f"k{number}", "v" * 1000)
    size = await client.snapshot(tmp_path / "saved")
    saved = (tmp_path / "saved").read_bytes()
    assert len(saved) == size
    assert hashlib.sha256(saved[:-32]).digest() == saved[-32:]
    (tmp_path / "again").mkdir()
    restored = create_store(tmp_path / "saved", tmp_path / "again")
    assert restored.hash() == member.store.hash()
    restored.close()


async def test_a_copy_is_abandoned_when_its_reader_pauses_for_too_long(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Paused:
        async def receive(self) -> bytes:
            return b""

        async def send(self, message: bytes) -> None:
            await asyncio.Event().wait()

    monkeypatch.setattr(backup, "STALL_SECONDS", 0)
    backups = backup.BackupService(member.store, member.replica)
    with pytest.raises(RpcError, match="the client read nothing for 0 s"):
        await asyncio.wait_for(backups.snapshot(Paused()), PATIENCE)  # type: ignore[arg-type]
    assert backups._sending == 0


def test_a_member_removes_only_the_copies_that_a_killed_process_has_left(tmp_path: Path) -> None:
    """Operators keep their own backups in the data directory, too."""
    left = tmp_path / f"{backup.COPY_PREFIX}1234"
    for directory in (left, tmp_path / "backup-monday"):
        directory.mkdir()
        (directory / "data.mdb").touch()
    with closing(Store.open(tmp_path / "kv")) as store:
        backup.BackupService(store, LocalReplica(store))
    assert not left.exists()
    assert (tmp_path / "backup-monday" / "data.mdb").exists()


async def test_no_backup_is_completed_for_a_client_that_is_gone(
    member: SingleMember, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, it would use disk space, and delay the end of the process."""
    await client.put("k", "v")
    original, begun, ended = backup.export_store, threading.Event(), list[str]()

    def export_store(directory: Path, file: BinaryIO, abandoned: Callable[[], bool]) -> None:
        begun.set()
        while not abandoned():
            time.sleep(0.01)
        try:
            original(directory, file, abandoned)
        except StorageError as error:
            ended.append(str(error))
            raise

    monkeypatch.setattr(backup, "export_store", export_store)
    task = asyncio.create_task(client.snapshot(member.store.path.parent / "saved"))
    await asyncio.to_thread(begun.wait, PATIENCE)
    task.cancel()

    async def is_over() -> bool:
        return bool(ended) and not [*member.store.path.parent.glob(f"{backup.COPY_PREFIX}*")]

    await eventually(is_over)
    assert ended == ["the backup was abandoned"]


async def test_a_copy_that_was_abandoned_for_lack_of_space_is_repeated(
    member: SingleMember, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = [CaptureFailed("no room")] * (backup.ATTEMPTS - 1)
    original = backup._write

    def write(*arguments: object) -> object:
        if failures:
            raise failures.pop()
        return original(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(backup, "PAUSE_SECONDS", 0)
    monkeypatch.setattr(backup, "_write", write)
    assert await client.snapshot(tmp_path / "saved") > 32


async def test_a_copy_waits_for_a_long_command(
    member: SingleMember, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "PAUSE_SECONDS", 0)
    busy, refused, original = [True], list[bool](), member.store.capture

    def capture() -> StoreCapture:
        if busy:
            refused.append(True)
            asyncio.get_running_loop().call_soon(busy.clear)
            raise CaptureFailed("a large command is being carried out")
        return original()

    monkeypatch.setattr(member.store, "capture", capture)
    assert await client.snapshot(tmp_path / "saved") > 32
    assert len(refused) == 1, "without a pause, all attempts would fail at the same moment"


async def test_hashes_are_calculated_one_at_a_time_and_only_while_a_client_waits(
    member: SingleMember, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go_on = list[int](), threading.Event()
    original = Store.hash_history

    def hash_history(self: Store, revision: int = 0) -> HistoryHash:
        begun.append(revision)
        go_on.wait(60)
        return original(self, revision)

    monkeypatch.setattr(Store, "hash_history", hash_history)
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    method = "/etcdserverpb.Maintenance/HashKV"
    await member.give_up_calls(method, 20)
    go_on.set()
    assert await channel.unary(method, b"")
    assert len(begun) == 2
    await channel.close()


async def test_a_downgrade_is_refused(client: Client) -> None:
    async def refused(action: str, version: str, text: str) -> None:
        request = rpc_pb2.DowngradeRequest(action=action, version=version)  # type: ignore[arg-type]
        with pytest.raises(RpcError, match=text):
            await client.call("Maintenance/Downgrade", request, rpc_pb2.DowngradeResponse)

    await refused("VALIDATE", "3.5.0", "invalid downgrade target version")
    await refused("ENABLE", "3.4", "invalid downgrade target version")
    await refused("VALIDATE", "old", "wrong downgrade target version format")
    await refused("CANCEL", "", "no inflight downgrade job")


@pytest.mark.slow
async def test_the_file_has_shrunk_when_defragment_returns(member: SingleMember, client: Client) -> None:
    lease = await client.lease_grant(600)
    for number in range(300):
        await client.put(f"gone{number}", bytes(20_000))
        await client.put(f"k{number % 7}", str(number), lease=lease.id)
    await client.compact((await client.delete("gone", prefix=True)).header.revision)
    for number in range(300):
        await client.put("long history", str(number))
    before, hashed = await client.status(), member.store.hash()
    await client.defragment()
    after = await client.status()
    assert after.db_size < before.db_size / 20
    assert after.db_size < 1.5 * after.db_size_in_use
    assert member.store.hash() == hashed
    assert sorted(path.name for path in member.store.path.iterdir()) == ["data.mdb", "lock.mdb"]
    await client.lease_revoke(lease.id)
    assert [pair.key for pair in (await client.get("", prefix=True)).kvs] == [b"long history"]
