"""Production code always finds simulated bit rot."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from oarlock.errors import CorruptLog, CorruptSnapshot
from oarlock.raft.types import HardState
from oarlock.sim.engine.bit_rot import ChecksummedRange, last_batch, sealed
from oarlock.storage import DiskSnapshots, DiskStorage, LoopWorker, MemoryFiles
from oarlock.testing.snapshot_suite import make_snapshot
from oarlock.testing.storage_suite import make_entries, store

WAL, SNAPSHOTS = Path("/n1/wal"), Path("/n1/snapshots")


def open_log(files: MemoryFiles) -> DiskStorage:
    return DiskStorage(WAL, segment_bytes=1024, files=files, worker=LoopWorker(), random=Random(7))


def written(*, close: bool = False) -> MemoryFiles:
    """Write two segments and a snapshot."""
    files = MemoryFiles()

    async def main() -> None:
        log = open_log(files)
        log.load()
        for index in range(1, 9):
            await store(log, HardState(1, 1, index - 1), make_entries(index, index, data=b"x" * 60))
        if close:
            await log.close()

    asyncio.run(main())
    snapshots = DiskSnapshots(SNAPSHOTS, files=files)
    snapshots.load()
    snapshots.write(make_snapshot(1), [b"older"])
    snapshots.write(make_snapshot(4), [b"data" * 50])
    return files


def load(files: MemoryFiles) -> int:
    DiskSnapshots(SNAPSHOTS, files=files.for_process()).load()
    return len(open_log(files.for_process()).load().entries)


PARTS = sealed(written())


@pytest.mark.slow
@pytest.mark.parametrize("part", PARTS, ids=lambda part: f"{part.path.name[-8:]}-{part.begin}")
def test_every_flipped_bit_in_sealed_data_is_found(part: ChecksummedRange) -> None:
    chance = Random(str(part.begin))
    positions = {part.begin, part.end - 1, *(chance.randrange(part.begin, part.end) for _ in range(6))}
    for position in sorted(positions):
        files = written()
        files.flip(part.path, position, chance.randrange(8))
        with pytest.raises((CorruptLog, CorruptSnapshot), match=part.path.name):
            load(files)


def test_all_data_is_sealed_except_the_last_record_and_superseded_files() -> None:
    names = {part.path.name for part in PARTS}
    assert len([name for name in names if name.endswith(".log")]) == 2
    assert [name for name in names if name.endswith(".snap")] == [f"{4:016x}.snap"]
    assert PARTS[-2].end == last_batch(written())[0].begin


def test_every_flipped_bit_in_the_last_batch_is_found() -> None:
    files = written()
    positions = [(part.path, each) for part in last_batch(files) for each in range(part.begin, part.end)]
    assert len(positions) > 64 + 60
    for path, position in positions:
        files.flip(path, position, position % 8)
        with pytest.raises(CorruptLog, match=path.name):
            load(files)
        files.flip(path, position, position % 8)


def test_a_closed_log_does_not_end_with_a_batch() -> None:
    assert last_batch(written(close=True)) == []


def test_in_a_closed_log_the_last_record_with_data_is_sealed() -> None:
    assert len(sealed(written(close=True))) == len(PARTS) + 1


def test_a_record_that_may_still_be_lost_seals_nothing() -> None:
    files = written()
    last = PARTS[-2].path

    def refuse_to_sync(operation: str, path: Path) -> None:
        if operation == "fdatasync" and path == last:
            raise OSError(5, "no sync")

    async def main() -> None:
        log = open_log(files)
        log.load()
        files.before = refuse_to_sync
        outcome: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        log.append(None, make_entries(9, 9), outcome.set_result)
        assert await outcome is not None

    asyncio.run(main())
    assert sealed(files) == PARTS
    assert last_batch(files) == []


def test_a_file_that_was_replaced_without_a_sync_is_not_sealed() -> None:
    files = written()
    path = SNAPSHOTS / f"{4:016x}.snap"
    files.remove(path)
    files.create(path).pwrite(b"shorter", 0)
    assert sealed(files) == [part for part in PARTS if part.path != path]


def test_an_empty_disk_has_nothing_to_rot() -> None:
    assert sealed(MemoryFiles()) == last_batch(MemoryFiles()) == []
