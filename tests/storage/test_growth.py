"""The log's segments and the reserve start small, and grow with the data."""

from pathlib import Path

import pytest

from oarlock.raft.types import HardState
from oarlock.storage import DiskSnapshots, DiskSpace, DiskStorage, LoopWorker, MemoryFiles
from oarlock.storage.space import RESERVE_NAME
from oarlock.testing.storage_suite import make_entries, store
from tests.storage.test_space import DATA, MIB, SNAPSHOT, SNAPSHOTS, disk


def open_log(files: MemoryFiles) -> DiskStorage:
    space = DiskSpace(files, SNAPSHOTS, segment_bytes=8 * MIB)
    return DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=space)


def size_of(files: MemoryFiles, path: Path) -> int:
    return files.open(path).size()


def segment_sizes(files: MemoryFiles) -> list[float]:
    names = [name for name in files.list_dir(DATA / "wal") if name.endswith(".log")]
    return [size_of(files, DATA / "wal" / name) / MIB for name in names]


async def fill(storage: DiskStorage, indexes: range) -> None:
    for index in indexes:
        await store(storage, HardState(1, 1, index), make_entries(index, index, data=b"x" * 300_000))


async def test_a_new_log_and_its_reserve_take_10_mib() -> None:
    files = disk(0)
    storage = DiskStorage(DATA / "wal", files=files, worker=LoopWorker(), space=DiskSpace(files, SNAPSHOTS))
    storage.load()
    await fill(storage, range(1, 2))
    assert sum(size_of(files, path) for path in files.paths()) == 10 * MIB
    await storage.close()


@pytest.mark.slow
async def test_segments_and_reserve_grow_with_the_log_up_to_their_limits() -> None:
    files = disk(0)
    (storage := open_log(files)).load()
    await fill(storage, range(1, 91))
    await storage.close()
    assert segment_sizes(files) == [2, 2, 2, 4, 8, 8, 8]
    assert size_of(files, SNAPSHOTS / RESERVE_NAME) == 16 * MIB
    storage = open_log(files)
    assert [each.index for each in storage.load().entries] == [*range(1, 91)]
    await storage.close()


@pytest.mark.slow
async def test_a_log_that_is_kept_short_keeps_small_segments() -> None:
    files = disk(0)
    (storage := open_log(files)).load()
    for index in range(1, 61):
        await fill(storage, range(index, index + 1))
        storage.compact(index)
    await storage.close()
    assert set(segment_sizes(files)) == {2}


@pytest.mark.slow
async def test_a_small_log_notices_a_full_disk_early_and_continues_in_its_reserve() -> None:
    files = disk(200 * MIB)
    (storage := open_log(files)).load()
    files.create(DATA / "others").preallocate(files.space(DATA).free)
    await fill(storage, range(1, 6))
    assert (storage.full, RESERVE_NAME in files.list_dir(SNAPSHOTS)) == (True, True)
    await fill(storage, range(6, 20))
    assert (storage.blocked, RESERVE_NAME in files.list_dir(SNAPSHOTS)) == (False, False)
    await storage.close()


def test_the_reserve_grows_with_a_snapshot_unless_it_was_released() -> None:
    files = disk(0)
    space = DiskSpace(files, SNAPSHOTS)
    (snapshots := DiskSnapshots(SNAPSHOTS, files=files, space=space)).load()
    assert space.refill()
    snapshots.write(SNAPSHOT, [bytes(5 * MIB)])
    assert size_of(files, SNAPSHOTS / RESERVE_NAME) == 10 * MIB
    assert space.release()
    space.grow_reserve(6 * MIB)
    assert RESERVE_NAME not in files.list_dir(SNAPSHOTS)
    assert space.refill()
    assert size_of(files, SNAPSHOTS / RESERVE_NAME) == 12 * MIB
