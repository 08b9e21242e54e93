"""The log's limit on a disk, and the reserve."""

import asyncio
from pathlib import Path

import pytest

from oarlock.errors import DiskFull
from oarlock.raft.types import CompactedPrefix, Configuration, HardState, Member, Snapshot
from oarlock.storage import DataDir, DiskSnapshots, DiskSpace, DiskStorage, LoopWorker, MemoryFiles, RealFiles
from oarlock.storage.files import DiskUsage
from oarlock.storage.space import RESERVE_NAME
from oarlock.testing.storage_suite import make_entries, store
from tests.platforms import not_on_windows

DATA = Path("/data")
SNAPSHOTS = DATA / "snapshots"
MIB = 1 << 20
SNAPSHOT = Snapshot(5, 1, Configuration((1,), members=(Member(1, "m1"),)), 1)


def disk(capacity: int) -> MemoryFiles:
    files = MemoryFiles()
    files.set_capacity(capacity)
    files.make_dir(SNAPSHOTS)
    return files


@pytest.mark.parametrize(
    ("capacity", "segment", "log", "reserve"),
    [
        (40 * MIB, MIB, 20 * MIB, 2 * MIB),
        (500 * MIB, 7 * MIB, 250 * MIB, 14 * MIB),
        (0, 64 * MIB, 1 << 49, 64 * MIB),
    ],
)
def test_a_small_disk_has_small_segments_and_a_small_reserve(
    capacity: int, segment: int, log: int, reserve: int
) -> None:
    space = DiskSpace(disk(capacity), SNAPSHOTS)
    assert (space.segment_bytes, space.log_bytes_max, space.reserve_bytes) == (segment, log, reserve)


def test_a_shared_disk_has_enough_space_if_the_log_and_a_snapshot_fit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    files = disk(0)
    for free, lacks in ((60 << 30, False), (5 << 30, False), (1 << 30, True)):
        monkeypatch.setattr(files, "space", lambda path, free=free: DiskUsage(1 << 40, free))
        space = DiskSpace(files, SNAPSHOTS)
        assert space.lacks(2 << 30, 500 * MIB) is lacks
        assert not space.awaits_snapshot


@pytest.mark.parametrize(("free", "least", "most"), [(250 * MIB, MIB, 16 * MIB), (0, 0, 0)])
def test_a_large_disk_with_little_free_space_has_room_for_a_small_state(
    monkeypatch: pytest.MonkeyPatch, free: int, least: int, most: int
) -> None:
    files = disk(0)
    monkeypatch.setattr(files, "space", lambda path: DiskUsage(1 << 40, free))
    assert least <= DiskSpace(files, SNAPSHOTS).make_room(0, 0, 64 * MIB) <= most


@pytest.mark.slow
async def test_the_log_never_takes_more_than_half_of_the_disk_and_continues_after_compaction() -> None:
    files = disk(40 * MIB)
    storage = DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=DiskSpace(files, SNAPSHOTS))
    storage.load()
    index = 0
    while not storage.blocked:
        index += 1
        storage.append(
            HardState(1, 1, index - 1), make_entries(index, index, data=bytes(100_000)), lambda error: None
        )
        await asyncio.sleep(0)
        log = sum(len(files.contents(path)) for path in files.paths() if path.parent.name == "wal")
        assert log <= 20 * MIB
    assert index > 150
    assert storage.full
    storage.compact(index - 10)
    await store(storage, None, make_entries(index + 1, index + 1))
    assert not storage.blocked
    for _ in range(50):
        await asyncio.sleep(0)
    assert storage.size < 4 * MIB
    await storage.close()


@pytest.mark.slow
async def test_appends_that_wait_for_space_may_exceed_the_logs_limit() -> None:
    files = disk(40 * MIB)
    storage = DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=DiskSpace(files, SNAPSHOTS))
    storage.load()
    stored: list[BaseException | None] = []
    for index in range(1, 46):
        storage.append(None, make_entries(index, index, data=bytes(MIB)), stored.append)
        await asyncio.sleep(0)
    assert storage.blocked
    for _ in range(5):
        storage.compact(len(stored))
        for _ in range(50):
            await asyncio.sleep(0)
    assert stored == [None] * 45
    assert not storage.blocked
    await storage.close()


async def test_a_log_at_its_limit_can_be_reset_after_a_snapshot() -> None:
    """Only the reset makes the log shorter, because the received snapshot includes all its entries."""
    files = disk(64 << 10)
    space = DiskSpace(files, SNAPSHOTS, segment_bytes=1 << 10)
    storage = DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=space)
    storage.load()
    index = 0
    while not storage.blocked:
        index += 1
        storage.append(None, make_entries(index, index, data=b""), lambda error: None)
        await asyncio.sleep(0)
    stored: list[BaseException | None] = []
    storage.append(HardState(1 << 63, 1 << 63, 1 << 40), (), stored.append, CompactedPrefix(1 << 40, 1))
    for _ in range(100):
        await asyncio.sleep(0)
    assert stored == [None]
    assert storage.size <= 2 << 10
    await storage.close()


async def test_the_reserve_is_used_for_important_writes_and_created_again() -> None:
    files = disk(40 * MIB)
    space = DiskSpace(files, SNAPSHOTS)
    storage = DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=space)
    storage.load()
    assert space.has_reserve
    others = files.create(DATA / "others")
    others.preallocate(files.space(DATA).free)
    index = 0
    while space.has_reserve:
        index += 1
        await store(storage, None, make_entries(index, index, data=bytes(50_000)))
    assert storage.lacks(0)
    files.remove(DATA / "others")
    assert not storage.lacks(20 * MIB)
    assert storage.lacks(40 * MIB)
    assert space.has_reserve
    await storage.close()


def test_a_snapshots_size_is_checked_first_and_it_may_use_the_reserve() -> None:
    files = disk(40 * MIB)
    space = DiskSpace(files, SNAPSHOTS)
    snapshots = DiskSnapshots(SNAPSHOTS, files=files, space=space)
    snapshots.load()
    assert space.refill()
    files.create(DATA / "others").preallocate(files.space(DATA).free - MIB)
    with pytest.raises(DiskFull, match="a snapshot needs 5 MiB, but only 3 MiB are free"):
        snapshots.check_space(5 * MIB)
    snapshots.check_space(2 * MIB)
    assert snapshots.write(SNAPSHOT, [bytes(2 * MIB)]).size == 2 * MIB


def test_a_member_can_open_its_directory_on_a_completely_full_disk(tmp_path: Path) -> None:
    files = disk(40 * MIB)
    path = tmp_path / "data"  # The store's directory is on the real file system.
    snapshots = path / SNAPSHOTS.name
    DataDir.open(path, cluster_id=1, member_id=2, boot_id="b", files=files).close(clean=True)
    assert DiskSpace(files, snapshots).refill()
    files.create(path / "others").preallocate(files.space(path).free)
    DataDir.open(path, cluster_id=1, member_id=2, boot_id="b", files=files).close(clean=True)
    assert RESERVE_NAME not in files.list_dir(snapshots)


@not_on_windows("snapshots are not sparse on Windows")
def test_pages_of_zeros_in_a_snapshot_take_no_space(tmp_path: Path) -> None:
    snapshots = DiskSnapshots(tmp_path / "snapshots")
    snapshots.load()
    data = b"".join(bytes([at % 5 == 0]) * 10_000 for at in range(2000))
    stored = snapshots.write(SNAPSHOT, [data[:7_777_777], data[7_777_777:]])
    (file,) = (tmp_path / "snapshots").iterdir()
    assert file.stat().st_blocks * 512 < file.stat().st_size / 2
    assert b"".join(snapshots.chunks(5)) == data
    assert DiskSnapshots(tmp_path / "snapshots", files=RealFiles()).load() == stored


async def test_requests_that_can_wait_must_wait_while_the_next_snapshot_only_just_fits() -> None:
    """Otherwise, the snapshot would not fit a moment later, and the log could never be compacted."""
    files = disk(40 * MIB)
    storage = DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=DiskSpace(files, SNAPSHOTS))
    storage.load()
    for index in range(1, 61):
        await store(storage, None, make_entries(index, index, data=bytes(100_000)))
    room = files.space(DATA).free
    for snapshot, waits in ((room - 5 * MIB, False), (room, True), (room + 5 * MIB, False)):
        storage.lacks(snapshot)
        assert storage.awaits_snapshot is waits
    storage.compact(60)
    for _ in range(50):
        await asyncio.sleep(0)
    storage.lacks(files.space(DATA).free)
    assert not storage.awaits_snapshot, "there is nothing left to be cut"
    await storage.close()
