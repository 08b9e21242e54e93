"""The thread writes a store's changed pages, rests while the store is busy, and reports lost pages."""

import errno
import itertools
import mmap
import os
import queue
import threading
import time
from contextlib import closing

import pytest

from oarlock.kv import PUT, Store
from oarlock.kv.protobuf import field
from oarlock.machine import Command
from oarlock.storage import write_back
from oarlock.storage.write_back import WriteBack, changed_bytes, write_range
from tests.polling import PATIENCE

SIZE = 4 << 20


def changed_by(action):
    """Return how many bytes an action changes that were not waiting for the disk already."""
    before = changed_bytes(threading.get_native_id())
    action()
    return changed_bytes(threading.get_native_id()) - before


@pytest.fixture
def change_all(tmp_path, monkeypatch):
    """Return a function that changes each page of the file `data`."""
    monkeypatch.setattr(write_back, "LOOK_SECONDS", 0.01)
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
    with closing(WriteBack(tmp_path / "data", lambda: 0, lost.append)):
        wait_for_pass(steps)
        assert changed_by(change_all) >= SIZE
        wait_for_pass(steps)
    assert lost == []


def test_nothing_is_written_while_the_store_is_busy(tmp_path, change_all, steps):
    looks, written_at = itertools.count(), []

    def applied_index():
        look = next(looks)
        if not steps.empty():
            written_at.append(look)
        return 1_000_000 * min(look, 10)

    with closing(WriteBack(tmp_path / "data", applied_index, print)):
        deadline = time.monotonic() + PATIENCE
        while not written_at and time.monotonic() < deadline:
            change_all()
    assert written_at[0] > 11


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
def test_a_page_that_the_disk_did_not_store_is_reported(tmp_path, change_all, monkeypatch, number):
    def fail(file, offset, size):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(write_back, "write_range", fail)
    lost = queue.SimpleQueue()
    with closing(WriteBack(tmp_path / "data", lambda: 0, lost.put)):
        assert lost.get(timeout=PATIENCE).errno == number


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
