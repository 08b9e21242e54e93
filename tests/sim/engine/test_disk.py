"""Simulated disks: how long operations take, how they fail, and where a dying process stops."""

import errno
import random
from functools import partial
from pathlib import Path

import pytest

from oarlock.sim.engine.disk import Disk
from oarlock.sim.engine.loop import ProcessKilled
from oarlock.sim.plan import DiskQuality
from oarlock.storage.files import File

FILE = Path("/d/file")
SECTORS = b"x" * 512 * 20


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def new_disk(seed: int = 1, quality: DiskQuality | None = None, clock: Clock | None = None) -> Disk:
    return Disk(quality or DiskQuality(0.001), random.Random(seed), clock or Clock())


def test_operations_take_as_long_as_the_disk_says() -> None:
    disk = new_disk()
    usual = [disk.seconds() for _ in range(500)]
    assert 0.0008 < sum(usual) / 500 < 0.0012
    disk.slow_by = 1.0
    assert disk.seconds() > 1.0
    disk.heal()
    assert disk.seconds() < 0.1


def test_free_space_is_a_property_of_the_disk_and_not_of_its_files() -> None:
    disk = new_disk()
    original, free = disk.files, disk.files.space(FILE).free
    disk.leave_room(100)
    disk.replace(original.copy())
    assert disk.files.space(FILE).free == 100
    disk.heal()
    disk.replace(original)
    assert disk.files.space(FILE).free == free


def test_no_operation_ends_while_a_disk_stalls() -> None:
    clock = Clock()
    disk = new_disk(clock=clock)
    disk.stalled_until = 5.0
    clock.now = 2.0
    assert disk.seconds() > 3.0
    clock.now = 6.0
    assert disk.seconds() < 0.1


def test_a_full_disk_refuses_writes_but_not_reads() -> None:
    disk = new_disk()
    files = disk.mount().files
    files.create(FILE).write_through(b"data", 0)
    disk.full = True
    with pytest.raises(OSError, match="space") as caught:
        files.open(FILE).pwrite(b"more", 4)
    assert caught.value.errno == errno.ENOSPC
    with pytest.raises(OSError, match="space"):
        files.create(Path("/d/other"))
    assert files.open(FILE).read(0, 9) == b"data"
    assert disk.errors == 2
    disk.heal()
    files.open(FILE).pwrite(b"more", 4)


def test_a_sync_fails_once_and_some_of_its_sectors_never_become_durable() -> None:
    disk = new_disk()
    files = disk.mount().files
    file = files.create(FILE)
    files.sync_dir(FILE.parent)
    file.pwrite(SECTORS, 0)
    disk.failing = True
    with pytest.raises(OSError, match="Input/output"):
        file.fdatasync()
    file.fdatasync()
    assert file.read(0, len(SECTORS)) == SECTORS, "it is in the page cache"
    disk.files.crash()
    assert files.open(FILE).read(0, len(SECTORS)).count(b"x") in range(512, len(SECTORS), 512)


def test_a_failed_sync_loses_data_of_a_file_that_was_renamed_in_the_meantime() -> None:
    """The log's segments are renamed like this when they are taken from the stock of new files."""
    disk = new_disk()
    files = disk.mount().files
    file = files.create(FILE)
    files.rename(FILE, FILE.with_name("other"))
    files.sync_dir(FILE.parent)
    file.pwrite(SECTORS, 0)
    disk.failing = True
    with pytest.raises(OSError, match="Input/output"):
        file.fdatasync()
    file.fdatasync()
    disk.files.crash()
    assert files.open(FILE.with_name("other")).read(0, len(SECTORS)).count(b"x") in range(
        512, len(SECTORS), 512
    )


def test_a_write_that_is_killed_or_finds_no_space_may_leave_its_beginning() -> None:
    lengths: dict[bool, set[int]] = {False: set(), True: set()}
    for seed in range(200):
        disk = new_disk(seed)
        mount = disk.mount()
        file = mount.files.create(FILE)
        file.preallocate(4)
        disk.full = full = seed < 30
        if full:
            with pytest.raises(OSError, match="No space"):
                file.pwrite(b"data", 0)
        else:
            mount.cut_short(partial(write_and_clean_up, file))
        written = disk.files.contents(FILE).rstrip(b"\0")
        assert b"data".startswith(written)
        lengths[full].add(len(written))
    assert lengths == {True: {0, 1, 2, 3}, False: {0, 1, 2, 3, 4}}


def write_and_clean_up(file: File) -> None:
    file.fdatasync()
    try:
        file.pwrite(b"data", 0)
    except ProcessKilled:
        file.pwrite(b"late", 0)


def test_a_killed_process_has_done_an_arbitrary_part_of_its_work() -> None:
    outcomes = set()
    for seed in range(100):
        disk = new_disk(seed)
        mount = disk.mount()

        def work(mount: object = mount, disk: Disk = disk) -> None:
            file = mount.files.create(FILE)  # type: ignore[attr-defined]
            for position in range(4):
                file.pwrite(b"x", position)

        mount.cut_short(work)
        outcomes.add(disk.files.contents(FILE) if disk.files.paths() else None)
    assert outcomes == {None, b"", b"x", b"xx", b"xxx", b"xxxx"}


def test_a_dead_process_no_longer_changes_its_disk() -> None:
    """Its coroutines have finalisers, which run when they are collected."""
    disk = new_disk()
    mount = disk.mount()
    file = mount.files.create(FILE)
    lock = mount.files.lock(Path("/d/LOCK"))
    mount.end()
    with pytest.raises(ProcessKilled):
        file.pwrite(b"x", 0)
    mount.cut_short(lambda: file.pwrite(b"x", 0))
    assert disk.files.contents(FILE) == b""
    later = disk.mount().files
    later.lock(Path("/d/LOCK"))
    lock.close()
    with pytest.raises(BlockingIOError):
        later.lock(Path("/d/LOCK"))


def test_a_fuse_ends_the_process_at_its_operation() -> None:
    disk = new_disk()
    blown: list[int] = []
    mount = disk.mount(2, lambda: blown.append(mount.operations))
    file = mount.files.create(FILE)
    file.pwrite(b"x", 0)
    with pytest.raises(ProcessKilled):
        file.pwrite(b"y", 0)
    assert blown == [2]
    assert disk.files.contents(FILE) == b"x"


def test_bit_rot_is_remembered_until_the_data_is_deleted_or_overwritten() -> None:
    disk = new_disk()
    files = disk.mount().files
    for name in ("one", "two", "three"):
        files.create(Path("/d") / name).write_through(b"\0\0", 0)
        files.sync_dir(Path("/d"))
        disk.flip(Path("/d") / name, 1)
    assert [flip.path.name for flip in disk.rotten()] == ["one", "two", "three"]
    files.remove(Path("/d/one"))
    files.create(Path("/d/two")).write_through(b"\0\0", 0)
    assert [flip.path.name for flip in disk.rotten()] == ["three"]
    disk.heal()
    assert len(disk.rotten()) == 1, "healing a disk does not repair it"
