"""The thread writes a store's changed pages, bounds the backlog of a busy store, and reports lost pages."""

import ctypes
import errno
import itertools
import mmap
import os
import queue
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from oarlock.machine import Command
from oarlock.server.kv import PUT, Store
from oarlock.server.kv.protobuf import field
from oarlock.storage import write_back
from oarlock.storage.write_back import WriteBack, WritebackError, changed_bytes, write_range
from tests.platforms import not_on_windows
from tests.polling import PATIENCE

pytestmark = [pytest.mark.slow, not_on_windows("only the etcd server has this store")]

SIZE = 4 << 20
ENTRIES = SIZE // write_back.ENTRY_BYTES_MAX
"""So many entries may change the whole file."""


def changed_by(action):
    """Return how many bytes an action changes that were not waiting for the disk already."""
    before = changed_bytes(threading.get_native_id())
    action()
    return changed_bytes(threading.get_native_id()) - before


@pytest.fixture
def tmp_path(disk_path):
    return disk_path


@pytest.fixture
def change_all(tmp_path, monkeypatch):
    """Return a function that changes each page of the file `data`."""
    if not os.path.exists("/proc/self/io"):
        pytest.skip("the system does not count changed pages")
    monkeypatch.setattr(write_back, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(write_back, "REST_SECONDS", 0.0)
    with (tmp_path / "data").open("w+b") as file:
        file.truncate(SIZE)
        with mmap.mmap(file.fileno(), SIZE) as mapped:

            def change():
                mapped[:: mmap.PAGESIZE] = bytes(SIZE // mmap.PAGESIZE)

            change()
            write_range(tmp_path / "data", 0, SIZE)
            if not changed_by(change):
                pytest.skip("the temporary directory is not directly on a disk")
            yield change


@pytest.fixture
def steps(monkeypatch):
    """Return a queue with the end of each part that the thread has written."""
    ends = queue.SimpleQueue()

    def step(file, offset, size):
        write_range(file, offset, size)
        ends.put(offset + size)

    monkeypatch.setattr(write_back, "write_range", step)
    return ends


def wait_for_pass(steps):
    while steps.get(timeout=PATIENCE) < SIZE:
        pass


def test_changed_pages_are_written_again_and_again(tmp_path, change_all, steps):
    lost = []
    applied = [0]
    with closing(WriteBack(tmp_path / "data", lambda: applied[0], lost.append)):
        applied[0] += ENTRIES
        wait_for_pass(steps)
        assert changed_by(change_all) >= SIZE
        applied[0] += ENTRIES
        wait_for_pass(steps)
    assert lost == []


@pytest.mark.parametrize(
    "index_at",
    [lambda look: 1_000_000 * min(look, 10), lambda look: ENTRIES * (look > 10)],
    ids=["too many entries", "too many bytes for the entries"],
)
def test_the_thread_rests_while_the_store_changes_too_much(tmp_path, change_all, steps, index_at):
    looks, written_at = itertools.count(), queue.SimpleQueue()

    def applied_index():
        look = next(looks)
        if not steps.empty():
            written_at.put(look)
        return index_at(look)

    with closing(WriteBack(tmp_path / "data", applied_index, print)):
        assert written_at.get(timeout=PATIENCE) > 11


def test_a_busy_store_is_flushed_once_its_backlog_is_full(tmp_path, change_all, steps, monkeypatch):
    monkeypatch.setattr(write_back, "BACKLOG_BYTES", SIZE // 2)
    indexes = itertools.count(step=1_000_000)
    with closing(WriteBack(tmp_path / "data", lambda: next(indexes), print)):
        step = write_back.CATCH_UP_STEP_BYTES
        expected = list(range(step, SIZE + 1, step))
        assert [steps.get(timeout=PATIENCE) for _ in expected] == expected
        assert changed_by(change_all) >= SIZE
        wait_for_pass(steps)


def test_a_resting_thread_flushes_only_a_full_backlog(tmp_path, change_all, steps, monkeypatch):
    monkeypatch.setattr(write_back, "REST_SECONDS", 10 * PATIENCE)
    polls, polled = itertools.count(), threading.Event()

    def applied_index():
        if (poll := next(polls)) > 10:
            polled.set()
        return ENTRIES * bool(poll)

    with closing(WriteBack(tmp_path / "data", applied_index, print)):
        assert polled.wait(PATIENCE)
        assert steps.empty()
        monkeypatch.setattr(write_back, "BACKLOG_BYTES", SIZE // 2)
        wait_for_pass(steps)


def test_large_values_are_flushed_although_they_are_few(tmp_path, change_all, steps):
    with closing(Store.open(tmp_path / "kv")) as store:
        store.apply([Command(1, 1, PUT + field(b"\x0a", b"key") + field(b"\x12", bytes(SIZE)))], 1)
        with closing(WriteBack(tmp_path / "data", lambda: 1, print, lambda: store.applied_bytes)):
            wait_for_pass(steps)
    assert changed_by(change_all) >= SIZE


@pytest.mark.parametrize(
    ("number", "lost"),
    [(errno.EIO, True), (errno.ENODATA, True), (errno.ENOSYS, False), (errno.EPERM, False)],
)
def test_all_errors_of_the_disk_mean_lost_pages(tmp_path, monkeypatch, number, lost):
    def fail(*arguments):
        ctypes.set_errno(number)
        return -1

    monkeypatch.setattr(write_back, "_libc", lambda: SimpleNamespace(sync_file_range=fail))
    (tmp_path / "data").touch()
    with pytest.raises(OSError, match=os.strerror(number)) as raised:
        write_range(tmp_path / "data", 0, SIZE)
    assert isinstance(raised.value, WritebackError) == lost


def test_the_error_of_the_system_is_raised():
    with pytest.raises(OSError, match="Illegal seek"):
        write_range(os.devnull, 0, SIZE)


@pytest.mark.parametrize("installed", [False, True])
def test_a_put_changes_only_a_few_pages_of_a_store(tmp_path, change_all, installed):
    def put(store, numbers):
        first = store.applied_index + 1
        requests = [PUT + field(b"\x0a", b"%08d" % key) + field(b"\x12", bytes(500)) for key in numbers]
        commands = [Command(index, 1, request) for index, request in enumerate(requests, first)]
        store.apply(commands, commands[-1].index)

    with closing(Store.open(tmp_path / "kv")) as store:
        for start in range(0, 20_000, 1000):
            put(store, range(start, start + 1000))
        if installed:
            with closing(store.capture()) as capture:
                prepared = store.prepare(capture.chunks())
            store.install(prepared, store.applied_index)
        write_range(tmp_path / "kv" / "data.mdb", 0, store.size)
        assert 0 < changed_by(lambda: put(store, range(0, 20_000, 1000))) < 100 * mmap.PAGESIZE
