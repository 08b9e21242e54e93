"""`DiskStorage` with real files and its thread."""

import asyncio
import errno
import os
import re
import threading
from pathlib import Path

import pytest

from oarlock.errors import DataDirError, DiskFailure, InvariantViolated
from oarlock.raft.types import CompactedPrefix, Entry, EntryKind, HardState
from oarlock.storage import DiskStorage, LoopWorker, MemoryFiles, RealFiles, disk
from oarlock.storage.disk import Append, merge
from oarlock.storage.files import RealFile
from oarlock.storage.memory_files import MemoryFile
from oarlock.testing.storage_suite import make_entries, store
from tests.polling import eventually
from tests.storage.helpers import WAL, open_files, open_storage


class SlowFile(RealFile):
    """A file that waits for permission before each durable write."""

    gate = threading.Event()
    writes = 0

    def write_through(self, data: bytes, offset: int) -> None:
        assert self.gate.wait(60)
        type(self).writes += 1
        super().write_through(data, offset)


class SlowFiles(RealFiles):
    def create(self, path: Path) -> RealFile:
        return SlowFile(super().create(path)._fd)


async def test_appends_that_wait_for_the_disk_share_one_write(tmp_path: Path) -> None:
    SlowFile.gate.clear()
    SlowFile.writes = 0
    storage = DiskStorage(tmp_path / "wal", segment_bytes=1 << 20, files=SlowFiles())
    storage.load()
    done: list[int] = []
    last = asyncio.Event()
    for index in range(1, 101):
        storage.append(
            None,
            make_entries(index, index),
            lambda error, n=index: (done.append(n), last.set() if n == 100 else None),  # type: ignore[misc,func-returns-value]
        )
    await asyncio.sleep(0)
    assert not done
    SlowFile.gate.set()
    await last.wait()
    assert done == list(range(1, 101))
    assert SlowFile.writes <= 3, "one for what the thread had seen at first, one for the rest"
    await storage.close()


async def test_a_backlog_that_exceeds_a_records_limit_is_stored_in_several(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This many appends collect while a disk hangs for minutes."""
    monkeypatch.setattr("oarlock.storage.writer.PAYLOAD_BYTES_MAX", 2000)
    monkeypatch.setattr("oarlock.storage.disk.BATCH_BYTES_MAX", 1000)
    files = MemoryFiles()
    storage = open_storage(files, 4096)
    storage.load()
    outcomes: list[BaseException | None] = []
    entries = make_entries(1, 100, data=b"x" * 60)
    for first in range(0, 100, 4):
        storage.append(HardState(1, 1, first), entries[first : first + 4], outcomes.append)
    await store(storage, HardState(2, 2, 50), make_entries(99, 101, term=2))
    assert outcomes == [None] * 25
    await storage.close()
    found = open_storage(files, 4096).load()
    assert found.hard_state == HardState(2, 2, 50)
    assert [entry.index for entry in found.entries] == list(range(1, 102))
    assert [entry.term for entry in found.entries][97:] == [1, 2, 2, 2]


async def test_a_callback_that_raises_does_not_affect_others(tmp_path: Path) -> None:
    storage = DiskStorage(tmp_path / "wal", segment_bytes=4096)
    storage.load()
    reported: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: reported.append(context))

    def fail(error: BaseException | None) -> None:
        raise ValueError("mine")

    storage.append(None, make_entries(1, 1), fail)
    await store(storage, None, make_entries(2, 2))
    assert [str(context["exception"]) for context in reported] == ["mine"]
    await storage.close()


async def test_entries_that_leave_a_gap_are_refused_as_a_bug(tmp_path: Path) -> None:
    storage = DiskStorage(tmp_path / "wal", segment_bytes=4096)
    storage.load()
    with pytest.raises(InvariantViolated, match="gap"):
        await store(storage, None, make_entries(2, 2))
    await storage.close()


async def test_append_is_only_allowed_between_load_and_close(tmp_path: Path) -> None:
    storage = DiskStorage(tmp_path / "wal", segment_bytes=4096)
    with pytest.raises(InvariantViolated):
        storage.append(None, (), lambda error: None)
    storage.load()
    await storage.close()
    with pytest.raises(InvariantViolated):
        storage.append(None, (), lambda error: None)


async def test_unusable_directories_are_refused_in_one_line(tmp_path: Path) -> None:
    file = tmp_path / "wal"
    file.write_text("")
    with pytest.raises(DataDirError, match=re.escape(str(file))):
        DiskStorage(file).load()


async def test_no_thread_and_no_file_remain_after_close(tmp_path: Path) -> None:
    threads = set(threading.enumerate())
    for _ in range(3):
        storage = DiskStorage(tmp_path / "wal", segment_bytes=2048)
        recovered = storage.load()
        first = len(recovered.entries) + 1
        for index in range(first, first + 50):
            await store(storage, HardState(1, 1, 1), make_entries(index, index))
        await storage.close()
    assert not set(threading.enumerate()) - threads
    assert open_files(tmp_path) == []
    assert not (tmp_path / "wal" / "next.tmp").exists()


async def test_a_record_that_finds_no_space_is_written_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log's file is replaced by /dev/full, so the kernel returns ENOSPC for every write."""
    monkeypatch.setattr(disk, "RETRY_SECONDS", 0.001)
    storage = DiskStorage(tmp_path / "wal", segment_bytes=1 << 16)
    storage.load()
    number = storage._writer._file._fd  # type: ignore[union-attr]
    kept, full = os.dup(number), os.open("/dev/full", os.O_RDWR)
    os.dup2(full, number)
    stored = asyncio.ensure_future(store(storage, None, make_entries(1, 1)))

    async def held() -> bool:
        return storage.blocked

    await eventually(held)
    assert not stored.done()
    os.dup2(kept, number)
    await stored
    os.close(kept)
    os.close(full)
    await storage.close()
    assert len(DiskStorage(tmp_path / "wal").load().entries) == 1


@pytest.mark.parametrize("operation", ["preallocate", "pwrite", "fdatasync", "rename", "sync_dir"])
async def test_no_file_is_closed_twice_when_a_segment_cannot_be_created(operation: str) -> None:
    """Otherwise, the second time, the descriptor may already belong to another file."""
    closed: list[object] = []

    class Files(MemoryFiles):
        def create(self, path: Path) -> MemoryFile:
            file = super().create(path)
            file.close = lambda: closed.append(file)  # type: ignore[method-assign]
            made.append(file)
            return file

    def fail(name: str, path: Path) -> None:
        if armed and name == operation:
            raise OSError(errno.EIO, "injected")

    made: list[object] = []
    armed = False
    files = Files(fail)
    storage = DiskStorage(Path("/wal"), segment_bytes=1024, files=files, worker=LoopWorker())
    storage.load()
    armed = True
    with pytest.raises(DiskFailure):  # noqa: PT012
        for index in range(1, 100):
            await store(storage, None, make_entries(index, index))
    await storage.close()
    assert len(closed) == len(made)
    assert {id(file) for file in closed} == {id(file) for file in made}


async def test_a_start_keeps_no_more_in_memory_than_a_running_member(tmp_path: Path) -> None:
    files = MemoryFiles()
    storage = open_storage(files)
    storage.load()
    every = list(make_entries(1, 50))
    every[9] = Entry(10, 1, EntryKind.CONFIGURATION, b"who")
    for entry in every:
        await store(storage, HardState(1, 1, entry.index - 1), (entry,))
    await storage.close()
    for durable, snapshot, first in (
        (45, 0, 45),
        (0, 45, 45),
        (0, 0, 1),
        (1, 0, 1),
        (30, 20, 30),
        (50, 20, 45),
    ):
        found = DiskStorage(
            WAL, durable_index=durable, snapshot_index=snapshot, entries_kept=6, files=files.for_process()
        ).load()
        indexes = [entry.index for entry in found.entries]
        assert indexes == list(range(indexes[0], 51))
        assert (found.base, indexes[0]) == (CompactedPrefix(), first)
        if first == 1:
            assert found.left_out is None
        else:
            assert found.left_out is not None
            assert found.left_out.last == CompactedPrefix(first - 1, 1)
            assert [entry.index for entry in found.left_out.configurations] == [10]
            left = [len(entry.data) for entry in every[snapshot : first - 1]]
            assert found.left_out.bytes == sum(left)


def test_a_closed_event_loop_does_not_cause_an_error_in_the_thread(tmp_path: Path) -> None:
    """If a program forgets to close the storage, the thread ends silently with it."""
    before = set(threading.enumerate())

    async def forget() -> DiskStorage:
        storage = DiskStorage(tmp_path / "wal", segment_bytes=4096)
        storage.load()
        storage.append(None, make_entries(1, 1), lambda error: None)
        return storage

    storage = asyncio.run(forget())
    (thread,) = set(threading.enumerate()) - before
    assert thread.daemon
    storage._worker._queue.put(None)  # type: ignore[attr-defined]
    thread.join(60)
    assert not thread.is_alive()


async def test_a_failure_to_write_the_closing_record_is_reported() -> None:
    def fail(operation: str, path: Path) -> None:
        if operation == "fdatasync":
            raise OSError(errno.EIO, "injected")

    files = MemoryFiles()
    storage = open_storage(files, segment_bytes=368)
    storage.load()
    await store(storage, None, make_entries(1, 1, data=bytes(100)))
    files.before = fail
    with pytest.raises(DiskFailure, match="injected"):
        await storage.close()


@pytest.mark.parametrize(
    ("appends", "expected"),
    [
        ([(1, 3), (4, 5)], [1, 2, 3, 4, 5]),
        ([(1, 3), (2, 2)], [1, 2]),
        ([(5, 8), (3, 4)], [3, 4]),
        ([(5, 8), (0, 0), (8, 9)], [5, 6, 7, 8, 9]),
        ([(0, 0), (4, 4)], [4]),
    ],
)
def test_merged_appends_have_the_same_effect_as_separate_ones(
    appends: list[tuple[int, int]], expected: list[int]
) -> None:
    calls = [
        Append(HardState(n, 0, 0), make_entries(first, last) if first else (), lambda error: None)
        for n, (first, last) in enumerate(appends)
    ]
    hard_state, entries, base = merge(calls)
    assert base is None
    assert hard_state == HardState(len(appends) - 1, 0, 0)
    assert [entry.index for entry in entries] == expected
