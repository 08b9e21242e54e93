"""Large snapshots and a `Replica`'s backups stay out of the page cache, where they would evict code."""

import ctypes
import errno
import mmap
import os
from contextlib import closing

import pytest

from oarlock.library.backup_file import read_backup, write_backup
from oarlock.storage import DiskSnapshots
from oarlock.storage.snapshot_file import PIECE_BYTES, SYNC_BYTES, checksum_of
from oarlock.testing.snapshot_suite import make_snapshot

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(os, "posix_fadvise"), reason="the system lacks posix_fadvise"),
]

SIZE = 6 * SYNC_BYTES


def pieces():
    return (bytes([number + 1]) * PIECE_BYTES for number in range(SIZE // PIECE_BYTES))


def cached_bytes(path, end):
    """Return how much of a file before offset `end` is in the page cache."""
    if not end:
        return 0
    with path.open("rb") as file, mmap.mmap(file.fileno(), end, access=mmap.ACCESS_COPY) as mapped:
        pages = ctypes.create_string_buffer(-(-end // mmap.PAGESIZE))
        start = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
        assert ctypes.CDLL(None).mincore(start, ctypes.c_size_t(end), pages) == 0
    return sum(page & 1 for page in pages.raw) * mmap.PAGESIZE


def watched(chunks, directory):
    """Yield the chunks, and check that few of the earlier ones are cached in the directory's only file."""
    for number, chunk in enumerate(chunks):
        (path,) = directory.iterdir()
        assert cached_bytes(path, number * PIECE_BYTES) <= 2 * SYNC_BYTES
        yield chunk


@pytest.fixture
def directory(disk_path):
    probe = disk_path / "probe"
    with probe.open("wb", buffering=0) as file:
        file.write(next(pieces()))
        before = cached_bytes(probe, PIECE_BYTES)
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    if cached_bytes(probe, PIECE_BYTES) == before:
        pytest.skip("the temporary directory is in memory, or bypasses the page cache")
    probe.unlink()
    return disk_path


def loaded(directory):
    snapshots = DiskSnapshots(directory)
    snapshots.load()
    return snapshots


def test_a_snapshot_leaves_the_cache_while_it_is_written_and_installed(directory):
    loaded(directory).write(make_snapshot(10), watched(pieces(), directory))
    assert checksum_of(watched(loaded(directory).chunks(10), directory)) == checksum_of(pieces())


def test_a_snapshot_leaves_the_cache_while_it_is_received(directory):
    receiver = loaded(directory).receive(make_snapshot(10), SIZE, checksum_of(pieces()))
    for piece in watched(pieces(), directory):
        receiver.add(piece)
    assert receiver.finish().size == SIZE


def test_a_snapshot_leaves_the_cache_while_it_is_checked_at_startup(directory):
    loaded(directory).write(make_snapshot(10), pieces())
    loaded(directory)
    (path,) = directory.iterdir()
    assert cached_bytes(path, SIZE) <= 2 * SYNC_BYTES


def test_a_snapshot_leaves_the_cache_while_it_is_served_in_unaligned_chunks(directory):
    loaded(directory).write(make_snapshot(10), pieces())
    with closing(loaded(directory).open(10)) as reader:
        chunks = (reader.read(offset, PIECE_BYTES + 7) for offset in range(0, SIZE, PIECE_BYTES + 7))
        assert checksum_of(watched(chunks, directory)) == checksum_of(pieces())


def test_a_backup_leaves_the_cache_while_it_is_written_and_read(directory):
    write_backup(directory / "backup", make_snapshot(10), watched(pieces(), directory))
    assert checksum_of(watched(read_backup(directory / "backup")[1], directory)) == checksum_of(pieces())


def test_refused_advice_fails_no_snapshot(tmp_path, monkeypatch):
    refused = []

    def refuse(*arguments):
        refused.append(arguments)
        raise OSError(errno.ENOSYS, "not implemented")

    monkeypatch.setattr(os, "posix_fadvise", refuse)
    loaded(tmp_path).write(make_snapshot(10), pieces())
    assert checksum_of(loaded(tmp_path).chunks(10)) == checksum_of(pieces())
    assert refused
