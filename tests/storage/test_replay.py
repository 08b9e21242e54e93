"""A log can leave its committed entries on the disk at a start, and read them again in batches."""

from pathlib import Path
from random import Random

import pytest

from oarlock.errors import CorruptLog
from oarlock.raft.types import CompactedPrefix, Entry, HardState
from oarlock.storage import DiskStorage, LoopWorker, MemoryFiles, replay
from oarlock.storage.segment import segment_name
from oarlock.testing.storage_suite import make_entries, store

WAL = Path("/wal")


def open_log(files: MemoryFiles, snapshot_index: int = 0) -> DiskStorage:
    return DiskStorage(
        WAL,
        snapshot_index=snapshot_index,
        entries_kept=2,
        rereads=True,
        segment_bytes=2048,
        files=files,
        worker=LoopWorker(),
    )


async def write_with_conflicts(files: MemoryFiles, random: Random) -> list[Entry]:
    """Write a log that is reset to index 5, and whose tail is replaced now and then. Return its entries."""
    (storage := open_log(files)).load()
    await store(storage, None, make_entries(1, 9, data=b"obsolete"))
    storage.append(None, (), lambda error: None, CompactedPrefix(5, 1))
    entries: list[Entry] = []
    committed = 5
    for term in range(2, 40):
        first = random.randint(committed, 5 + len(entries)) + 1
        entries[first - 6 :] = new = make_entries(
            first, first + random.randrange(6), term=term, data=b"%d" % term
        )
        committed = random.randint(committed, new[-1].index)
        await store(storage, HardState(term, 0, committed), new)
    await storage.close()
    return entries


@pytest.mark.parametrize("seed", range(5))
async def test_the_entries_that_are_left_out_are_read_as_they_were_committed(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay, "BATCH_BYTES", 200)
    monkeypatch.setattr(replay, "_READ_BYTES", 100)
    entries = await write_with_conflicts(files := MemoryFiles(), Random(seed))
    recovered = (storage := open_log(files, snapshot_index=6)).load()
    assert len(recovered.entries) < 15
    batches = list(storage.read_entries(range(7, recovered.entries[0].index)))
    assert len(batches) > 3
    assert [*(each for batch in batches for each in batch), *recovered.entries] == entries[1:]
    await storage.close()


async def test_damage_after_the_recovery_is_reported() -> None:
    await write_with_conflicts(files := MemoryFiles(), Random(1))
    recovered = (storage := open_log(files, snapshot_index=5)).load()
    files.open(WAL / segment_name(2)).pwrite(b"damage", 300)
    with pytest.raises(CorruptLog, match="was damaged while the member started"):
        list(storage.read_entries(range(6, recovered.entries[0].index)))
    await storage.close()
