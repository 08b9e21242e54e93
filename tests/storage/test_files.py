"""The file systems: the real one, and the one in memory that can simulate crashes."""

import contextlib
import errno
import os
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from oarlock.host.files import positional
from oarlock.host.unix import fcntl
from oarlock.storage import File, Files, MemoryFiles, RealFiles, UnsyncedFiles
from oarlock.storage.files import write_zeros
from tests.platforms import not_on_windows


@pytest.fixture(params=[RealFiles, MemoryFiles, UnsyncedFiles])
def files(request: pytest.FixtureRequest) -> Files:
    made: Files = request.param()
    return made


@pytest.mark.parametrize(
    ("write_bytes", "piece_bytes"), [(0, 64 << 10), (4096, 256 << 10), (1 << 20, 1 << 20)]
)
def test_zeros_are_written_in_pieces_that_grow_with_the_later_writes(tmp_path, write_bytes, piece_bytes):
    with contextlib.closing(RealFiles().create(tmp_path / "file")) as real:
        real.pwrite(b"x" * (3 << 20), 0)
        file = Mock(wraps=real)
        write_zeros(file, 1, (2 << 20) + 5, write_bytes)
    assert (tmp_path / "file").read_bytes() == b"x" + bytes((2 << 20) + 5) + b"x" * ((1 << 20) - 6)
    assert {len(call.args[0]) for call in file.pwrite.call_args_list} == {piece_bytes, 5}


def test_every_created_directory_has_a_durable_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A log is lost if any of its parent directories is lost."""
    synced: list[Path] = []
    monkeypatch.setattr(RealFiles, "sync_dir", lambda self, path: synced.append(path))
    RealFiles().make_dir(tmp_path / "a" / "b" / "c")
    assert sorted(synced) == [tmp_path, tmp_path / "a", tmp_path / "a" / "b"]
    RealFiles().make_dir(tmp_path / "a" / "b")
    assert len(synced) == 3


def test_all_file_systems_behave_alike(files: Files, tmp_path: Path) -> None:
    files.make_dir(tmp_path / "a")
    path = tmp_path / "a" / "file"
    file: File = files.create(path)
    file.pwrite(b"hello", 3)
    assert file.read(0, 100) == b"\0\0\0hello"
    file.write_through(b"HE", 3)
    file.preallocate(12)
    file.preallocate(5)
    assert file.size() == 12
    assert file.read(2, 4) == b"\0HEl"
    write_zeros(file, 4, 2)
    file.fdatasync()
    assert file.read(0, 12) == b"\0\0\0H\0\0lo\0\0\0\0"
    file.close()
    files.rename(path, tmp_path / "a" / "other")
    files.sync_dir(tmp_path / "a")
    assert files.list_dir(tmp_path / "a") == ["other"]
    with pytest.raises(FileNotFoundError):
        files.open(path)
    again = files.open(tmp_path / "a" / "other")
    assert again.size() == 12
    again.close()
    files.remove(tmp_path / "a" / "other")
    assert files.list_dir(tmp_path / "a") == []


def test_a_locked_file_cannot_be_locked_again_until_it_is_released(files: Files, tmp_path: Path) -> None:
    files.make_dir(tmp_path / "a")
    path = tmp_path / "a" / "LOCK"
    lock = files.lock(path)
    assert files.list_dir(tmp_path / "a") == ["LOCK"]
    with pytest.raises(BlockingIOError):
        files.lock(path)
    lock.close()
    files.lock(path).close()


def test_listing_a_missing_directory_is_an_error(files: Files, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        files.list_dir(tmp_path / "a")
    files.make_dir(tmp_path / "a")
    assert files.list_dir(tmp_path / "a") == []


@not_on_windows("only Linux has this flag")
def test_write_through_works_if_the_system_does_not_know_the_flag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: Any) -> int:
        raise OSError(errno.EOPNOTSUPP, "not supported")

    synced: list[int] = []
    real = os.fdatasync
    monkeypatch.setattr(os, "pwritev", refuse)
    monkeypatch.setattr(os, "fdatasync", lambda fd: (synced.append(fd), real(fd)))
    file = RealFiles().create(tmp_path / "file")
    file.write_through(b"one", 0)
    file.write_through(b"two", 3)
    assert file.read(0, 9) == b"onetwo"
    assert len(synced) == 2
    file.close()


def test_short_writes_are_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = positional.pwrite
    monkeypatch.setattr(positional, "pwrite", lambda fd, data, offset: real(fd, data[:3], offset))
    monkeypatch.setattr(
        os, "pwritev", lambda fd, data, offset, flags: real(fd, data[0][:1], offset), raising=False
    )
    file = RealFiles().create(tmp_path / "file")
    file.write_through(b"hello world", 1)
    assert file.read(0, 100) == b"\0hello world"
    file.close()


def test_a_file_gets_its_size_even_if_the_file_system_cannot_reserve_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: Any) -> None:
        raise OSError(errno.EOPNOTSUPP, "not supported")

    monkeypatch.setattr(os, "posix_fallocate", refuse, raising=False)
    file = RealFiles().create(tmp_path / "file")
    file.preallocate(1000)
    file.preallocate(500)
    assert file.size() == 1000
    file.close()


@pytest.mark.parametrize(("number", "retried"), [(errno.EIO, False), (errno.ENOTSUP, True)])
@not_on_windows("it imitates macOS with fcntl")
def test_a_failed_sync_on_macos_is_only_replaced_if_the_file_system_lacks_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, retried: bool
) -> None:
    """After a failure, a second sync would succeed although data is lost."""

    def refuse(*arguments: Any) -> None:
        raise OSError(number, "refused")

    synced: list[int] = []
    monkeypatch.setattr("oarlock.host.durability.FULL_SYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", refuse)
    monkeypatch.setattr(os, "fsync", synced.append)
    with contextlib.nullcontext() if retried else pytest.raises(OSError, match="refused"):
        RealFiles().sync_dir(tmp_path)
    assert bool(synced) == retried


class TestCrash:
    path = Path("/d/file")

    def test_synced_data_with_a_synced_name_survives(self) -> None:
        files = MemoryFiles()
        files.create(self.path).write_through(b"data", 0)
        files.sync_dir(self.path.parent)
        files.crash(Random(1))
        assert files.contents(self.path) == b"data"

    def test_unsynced_data_names_and_renames_are_lost(self) -> None:
        files = MemoryFiles()
        file = files.create(self.path)
        file.write_through(b"data", 0)
        files.sync_dir(self.path.parent)
        file.pwrite(b"DATA, and more", 0)
        files.rename(self.path, Path("/d/other"))
        files.create(Path("/d/new")).write_through(b"x", 0)
        files.crash()
        assert files.list_dir(Path("/d")) == ["file"]
        assert files.contents(self.path) == b"data"

    def test_any_subset_of_unsynced_sectors_may_survive(self) -> None:
        outcomes = set()
        for seed in range(60):
            files = MemoryFiles()
            file = files.create(self.path)
            file.write_through(bytes(1536), 0)
            files.sync_dir(self.path.parent)
            file.pwrite(b"x" * 1536, 0)
            files.crash(Random(seed))
            data = files.contents(self.path)
            outcomes.add(tuple(data[begin : begin + 512] == b"x" * 512 for begin in (0, 512, 1024)))
        assert len(outcomes) == 8

    def test_any_subset_of_unsynced_names_may_survive(self) -> None:
        outcomes = set()
        for seed in range(100):
            files = MemoryFiles()
            files.create(Path("/d/old"))
            files.sync_dir(Path("/d"))
            files.rename(Path("/d/old"), Path("/d/new"))
            files.create(Path("/d/other"))
            files.crash(Random(seed))
            outcomes.add(tuple(path.name for path in files.paths()))
        assert outcomes == {("old",), ("new",), ("old", "other"), ("new", "other")}


class TestProcesses:
    """Several processes that use the same disk one after the other."""

    path = Path("/d/file")

    def test_each_process_sees_what_earlier_ones_wrote(self) -> None:
        files = MemoryFiles()
        files.for_process().create(self.path).pwrite(b"data", 0)
        assert files.for_process().open(self.path).read(0, 9) == b"data"

    def test_each_process_has_its_own_hook(self) -> None:
        files = MemoryFiles()

        def refuse(operation: str, path: Path) -> None:
            raise OSError(errno.EIO, operation)

        dead = files.for_process(refuse)
        alive = files.for_process()
        alive.create(self.path).pwrite(b"data", 0)
        with pytest.raises(OSError, match="open"):
            dead.open(self.path)

    def test_locks_end_with_their_process_or_a_power_cut(self) -> None:
        files = MemoryFiles()
        first, second = files.for_process(), files.for_process()
        lock = first.lock(self.path)
        with pytest.raises(BlockingIOError):
            second.lock(self.path)
        first.end_process()
        second.lock(self.path)
        lock.close()
        with pytest.raises(BlockingIOError):
            first.lock(self.path)
        files.crash()
        first.lock(self.path)

    def test_a_flipped_bit_is_durable_and_visible_at_once(self) -> None:
        files = MemoryFiles()
        file = files.create(self.path)
        file.write_through(b"\0\0", 0)
        files.sync_dir(self.path.parent)
        file.pwrite(b"\7", 1)
        files.flip(self.path, 0, 3)
        assert files.contents(self.path) == b"\x08\7"
        assert files.durable() == {self.path: b"\x08\0"}
        files.crash()
        assert files.contents(self.path) == b"\x08\0"
