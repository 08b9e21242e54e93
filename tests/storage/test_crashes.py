"""Power cuts at every point: acknowledged data survives, and nothing else appears."""

import asyncio
import errno
import re
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.errors import CorruptLog, DiskFailure
from oarlock.raft.types import Entry, HardState
from oarlock.storage import MemoryFiles
from oarlock.storage import disk as disk_storage
from oarlock.storage.record import MAGIC
from oarlock.testing.storage_suite import make_entries, store
from tests.polling import eventually
from tests.settings import scaled
from tests.storage.helpers import SAMPLE, WAL, Batch, State, loaded, open_storage, run_log, states


class PowerCut(SystemExit):
    """The power fails. The event loop passes this exception on."""


class Fuse:
    """Counts file operations, and simulates a power cut before the given one."""

    def __init__(self, blows_at: int) -> None:
        self.blows_at = blows_at
        self.count = 0

    def __call__(self, operation: str, path: Path) -> None:
        self.count += 1
        if self.count == self.blows_at:
            raise PowerCut


def run_until_power_cut(files: MemoryFiles, batches: list[Batch], segment_bytes: int = 832) -> int:
    """Append the batches one by one, and return how many were acknowledged before the power cut."""
    acknowledged = 0

    async def main() -> None:
        nonlocal acknowledged
        storage = open_storage(files, segment_bytes)
        storage.load()
        for hard_state, entries in batches:
            await store(storage, hard_state, entries)
            acknowledged += 1
        await storage.close()

    try:
        asyncio.run(main())
    except PowerCut:
        pass
    return acknowledged


def fits(state: State, batches: list[Batch], acknowledged: int) -> bool:
    """Check that the log has everything acknowledged, and at most the batch that was being written."""
    return state in states(batches)[acknowledged : acknowledged + 2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [None, *range(scaled(4, nightly=12))])
def test_a_power_cut_at_any_operation_loses_nothing_acknowledged(seed: int | None) -> None:
    fuse = Fuse(0)
    run_until_power_cut(MemoryFiles(fuse), SAMPLE)
    for blows_at in range(1, fuse.count + 1):
        files = MemoryFiles(Fuse(blows_at))
        acknowledged = run_until_power_cut(files, SAMPLE)
        files.before = lambda operation, path: None
        files.crash(None if seed is None else Random(f"{seed} {blows_at}"))
        found = loaded(open_storage(files))
        assert fits(found, SAMPLE, acknowledged), f"power cut before operation {blows_at}"
        assert loaded(open_storage(files)) == found, "a second start finds the same"


@pytest.mark.parametrize("seed", range(6))
def test_a_power_cut_during_a_repair_is_repaired(seed: int) -> None:
    """A torn write, and then power cuts at every operation of the recovery."""
    random = Random(seed)
    fuse = Fuse(0)
    run_until_power_cut(MemoryFiles(fuse), SAMPLE)
    for blows_at in range(1, fuse.count + 1, 3):
        files = MemoryFiles(Fuse(blows_at))
        acknowledged = run_until_power_cut(files, SAMPLE)
        for again in range(1, 8):
            files.crash(random)
            files.before = Fuse(again)
            try:
                open_storage(files).load()
            except PowerCut:
                pass
        files.before = lambda operation, path: None
        files.crash(random)
        assert fits(loaded(open_storage(files)), SAMPLE, acknowledged)


@pytest.mark.parametrize("segment_bytes", [832, 1024])
def test_data_of_a_killed_process_is_durable_after_the_next_one_has_loaded_it(segment_bytes: int) -> None:
    """After a kill, the page cache may have records and names that were never synced. The next process reads
    them, and the core considers them stored, so a power cut must not remove them any more."""
    fuse = Fuse(0)
    run_until_power_cut(MemoryFiles(fuse), SAMPLE, segment_bytes)
    for blows_at in range(1, fuse.count + 1):
        files = MemoryFiles(Fuse(blows_at))
        run_until_power_cut(files, SAMPLE, segment_bytes)
        files.before = lambda operation, path: None  # killed: what was written is still there
        found = loaded(open_storage(files, segment_bytes))
        files.crash()
        assert loaded(open_storage(files, segment_bytes)) == found, f"killed before operation {blows_at}"


@pytest.mark.slow
def test_data_stored_after_a_kill_survives_a_power_cut() -> None:
    fuse = Fuse(0)
    run_until_power_cut(MemoryFiles(fuse), SAMPLE)
    for blows_at in range(1, fuse.count + 1):
        files = MemoryFiles(Fuse(blows_at))
        run_until_power_cut(files, SAMPLE)
        files.before = lambda operation, path: None
        _, entries = loaded(open_storage(files))
        index = len(entries) + 1
        run_log(files, [(HardState(9, 1, 0), make_entries(index, index, term=9))], close=False)
        files.crash()
        hard_state, entries = loaded(open_storage(files))
        assert (hard_state.term, len(entries)) == (9, index), f"killed before operation {blows_at}"


@pytest.mark.parametrize("segment_bytes", [832, 4096])
async def test_a_record_whose_sync_failed_is_written_again_before_it_counts_as_stored(
    segment_bytes: int,
) -> None:
    """After a failed write, Linux considers the pages clean: they can be read, but are never written again.
    So the next process must write the record again itself."""
    files = MemoryFiles()
    storage = open_storage(files, segment_bytes)
    storage.load()
    await store(storage, HardState(1, 1, 0), make_entries(1, 2))
    disk = FailingDisk("fdatasync", errno.EIO)
    disk.armed = True
    files.before = disk
    with pytest.raises(DiskFailure):
        await store(storage, HardState(2, 2, 0), make_entries(3, 3, term=2))
    await storage.close()
    files.before = lambda operation, path: None
    found = loaded(open_storage(files, segment_bytes))
    files.crash()
    assert loaded(open_storage(files, segment_bytes)) == found


def batches_strategy() -> st.SearchStrategy[list[Batch]]:
    """Generate batches as a Raft core writes them: terms increase, and the end of the log is replaced."""
    step = st.tuples(
        st.booleans(), st.integers(0, 3), st.integers(0, 5), st.integers(0, 400), st.binary(max_size=3)
    )

    def build(steps: list[tuple[bool, int, int, int, bytes]]) -> list[Batch]:
        batches: list[Batch] = []
        log: list[Entry] = []
        term = 1
        for with_state, back, count, size, data in steps:
            term += bool(back)
            first = max(len(log) + 1 - back, 1)
            entries = make_entries(first, first + count - 1, term=term, data=data + b"." * size)
            if entries:
                log = log[: first - 1] + list(entries)
            batches.append((HardState(term, 1, 0) if with_state or not entries else None, entries))
        return batches

    return st.lists(step, max_size=12).map(build)


@pytest.mark.slow
@settings(max_examples=scaled(50, nightly=150), deadline=None)
@given(batches_strategy(), st.integers(0, 80), st.integers(0, 2**32))
def test_any_log_agrees_with_a_simple_model_after_power_cuts(
    batches: list[Batch], blows_at: int, seed: int
) -> None:
    files = MemoryFiles(Fuse(blows_at))
    acknowledged = run_until_power_cut(files, batches)
    files.before = lambda operation, path: None
    files.crash(Random(seed))
    assert fits(loaded(open_storage(files)), batches, acknowledged)


@pytest.mark.slow
@settings(max_examples=scaled(50, nightly=100), deadline=None)
@given(batches_strategy(), st.data())
def test_any_damage_to_any_log_is_repaired_or_reported(batches: list[Batch], data: st.DataObject) -> None:
    files = MemoryFiles()
    run_until_power_cut(files, batches)
    paths = [Path("/data/wal") / name for name in files.list_dir(Path("/data/wal"))]
    path = data.draw(st.sampled_from(paths))
    contents = bytearray(files.contents(path))
    offset = data.draw(st.integers(0, len(contents) - 1))
    junk = data.draw(st.binary(max_size=64))
    # Junk over both the closing record and the record before it looks exactly like a torn write.
    looks_torn = path == max(paths) and offset < contents.rfind(MAGIC) < offset + len(junk)
    contents[offset : offset + len(junk)] = junk
    files.overwrite(path, bytes(contents))
    try:
        found = loaded(open_storage(files))
    except CorruptLog:
        return
    assert found in states(batches) if looks_torn else found == states(batches)[-1]


class FailingDisk:
    """A disk on which one kind of operation can start to fail."""

    def __init__(self, operation: str, number: int) -> None:
        self.operation = operation
        self.number = number
        self.armed = False
        self.calls = 0

    def __call__(self, operation: str, path: Path) -> None:
        if self.armed and operation == self.operation:
            self.calls += 1
            raise OSError(self.number, "injected")


@pytest.mark.parametrize("operation", ["pwrite", "fdatasync"])
async def test_after_a_failed_write_or_sync_everything_fails_and_nothing_is_retried(operation: str) -> None:
    expected = DiskFailure
    disk = FailingDisk(operation, errno.EIO)
    files = MemoryFiles(disk)
    storage = open_storage(files)
    storage.load()
    await store(storage, None, make_entries(1, 1))
    disk.armed = True
    outcomes: list[BaseException | None] = []
    storage.append(None, make_entries(2, 2), outcomes.append)
    storage.append(None, make_entries(3, 3), outcomes.append)
    with pytest.raises(expected, match=re.escape(str(WAL))):
        await store(storage, None, make_entries(4, 4))
    disk.armed = False
    with pytest.raises(expected):
        await store(storage, None, make_entries(2, 2))
    assert [type(outcome) for outcome in outcomes] == [expected, expected]
    assert disk.calls == 1, "one failure is final"
    await storage.close()


@pytest.mark.parametrize("operation", ["preallocate", "pwrite", "fdatasync", "rename", "create"])
async def test_appends_that_find_no_space_are_kept_and_stored_in_order_later(
    operation: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(disk_storage, "RETRY_SECONDS", 0.001)
    disk = FailingDisk(operation, errno.ENOSPC)
    files = MemoryFiles(disk)
    storage = open_storage(files, segment_bytes=1024)
    storage.load()
    disk.armed = True
    done: list[tuple[int, BaseException | None]] = []
    for index in range(1, 41):
        entries = make_entries(index, index, data=b"x" * (index % 7 * 20))
        storage.append(HardState(1, 1, index), entries, lambda error, n=index: done.append((n, error)))  # type: ignore[misc]
        if index % 3 == 0:
            await asyncio.sleep(0.002)
    assert storage.blocked
    assert storage.full
    assert len(done) < 20, "it goes on as long as there is room"
    survivor = files.for_process()
    assert len(loaded(open_storage(survivor))[1]) >= len(done), "a start finds what it was told of"
    disk.armed = False

    async def stored() -> bool:
        return not storage.blocked

    await eventually(stored)
    await store(storage, HardState(1, 1, 41), make_entries(41, 41))
    assert done == [(index, None) for index in range(1, 41)]
    await storage.close()
    files.crash()
    assert [entry.index for entry in loaded(open_storage(files))[1]] == list(range(1, 42))
    said = [record.message for record in caplog.records if re.search("pausing|resuming", record.message)]
    assert len(said) == 2, said


async def test_a_failed_sync_of_a_new_segments_name_is_final() -> None:
    """If the previous segment continued to grow, it would contradict the new one."""
    disk = FailingDisk("sync_dir", errno.ENOSPC)
    files = MemoryFiles(disk)
    storage = open_storage(files, segment_bytes=1024)
    storage.load()
    disk.armed = True
    acknowledged: list[BaseException | None] = []
    for index in range(1, 41):
        storage.append(None, make_entries(index, index), acknowledged.append)
        await asyncio.sleep(0)
    await storage.close()
    disk.armed = False
    assert len(open_storage(files).load().entries) >= acknowledged.count(None) > 0


async def test_a_full_disk_is_reported_even_if_the_file_system_does_not_guarantee_reserved_space() -> None:
    disk = FailingDisk("pwrite", errno.ENOSPC)
    files = MemoryFiles(disk)
    storage = open_storage(files, segment_bytes=8 << 20)
    storage.load()
    storage.append(None, make_entries(1, 1, data=bytes(600_000)), lambda error: setattr(disk, "armed", True))
    await asyncio.sleep(0)
    assert storage.full
    assert not storage.blocked
    disk.armed = False
    for _ in range(5):
        storage.try_to_grow()
        await asyncio.sleep(0)
    assert not storage.full
    await storage.close()


async def test_a_member_with_a_full_disk_closes_its_log_and_starts_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    disk = FailingDisk("preallocate", errno.ENOSPC)
    files = MemoryFiles(disk)
    storage = open_storage(files, segment_bytes=1024)
    storage.load()
    disk.armed = True
    acknowledged = []
    for index in range(1, 41):
        storage.append(None, make_entries(index, index), acknowledged.append)
        await asyncio.sleep(0)
    assert storage.blocked
    await storage.close()
    again = open_storage(files, segment_bytes=1024)
    assert len(again.load().entries) == len(acknowledged)
    await again.close()


async def test_a_full_disk_is_reported_early_and_so_is_its_end() -> None:
    disk = FailingDisk("preallocate", errno.ENOSPC)
    files = MemoryFiles(disk)
    storage = open_storage(files, segment_bytes=2048)
    storage.load()
    disk.armed = True
    index = 1
    while not storage.full:
        await store(storage, None, make_entries(index, index))
        index += 1
    assert 5 < index < 20, "half a segment is left"
    assert "next.tmp" not in files.list_dir(WAL), "what it could not have, it gives back"
    await store(storage, None, make_entries(index, index))
    assert not storage.try_to_grow()
    await asyncio.sleep(0)
    assert disk.calls == 2, "it looks when it is asked to, not with every batch"
    assert storage.full
    disk.armed = False
    assert not storage.try_to_grow(), "the worker is about to look"
    await asyncio.sleep(0)
    assert storage.try_to_grow()
    assert not storage.full
    for later in range(index + 1, index + 40):
        await store(storage, None, make_entries(later, later))
    await storage.close()
    _, entries = loaded(open_storage(files))
    assert len(entries) == later
