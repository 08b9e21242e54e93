"""The data directory: its lock, its identity, and when its store is kept."""

import errno
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import pytest

from oarlock.errors import DataDirError, DiskFull
from oarlock.raft.types import Configuration, HardState, Snapshot
from oarlock.storage import DataDir, DiskSnapshots, DiskStorage, MemoryFiles
from oarlock.storage.datadir import current_boot_id, unusable
from oarlock.testing.storage_suite import store
from tests.platforms import WINDOWS, needs_links, needs_users


def open_dir(path: Path, **changes: Any) -> DataDir:
    arguments: dict[str, Any] = {"cluster_id": 0xABC, "member_id": 0x123, "boot_id": "boot-1"}
    return DataDir.open(path, **(arguments | changes))


def refused(path: Path, **changes: Any) -> str:
    """Return the one-line message of the refusal, which names the directory."""
    with pytest.raises(DataDirError) as caught:
        open_dir(path, **changes)
    line = str(caught.value)
    assert "\n" not in line
    assert str(path) in line
    return line


def test_a_new_directory_is_created_with_its_parents(tmp_path: Path) -> None:
    directory = open_dir(tmp_path / "a" / "b")
    assert directory.created
    assert directory.wal_dir.is_dir()
    assert directory.kv_dir.is_dir()
    assert not directory.store_discarded
    directory.close(clean=True)
    again = open_dir(tmp_path / "a" / "b")
    assert not again.created
    again.close(clean=True)


def test_a_start_on_a_full_disk_can_be_repeated(tmp_path: Path) -> None:
    """So it is no `DataDirError`, after which a supervisor would not start the member again."""
    full = False

    def on_operation(operation: str, path: Path) -> None:
        if full and operation == "create":
            raise OSError(errno.ENOSPC, "No space left on device")

    files = MemoryFiles(on_operation)
    open_dir(tmp_path, files=files).close(clean=False)
    full = True
    with pytest.raises(DiskFull, match=re.escape(str(tmp_path))):
        open_dir(tmp_path, files=files)
    full = False
    open_dir(tmp_path, files=files).close(clean=True)


@pytest.mark.processes
def test_the_refusal_of_a_directory_in_use_names_the_process(tmp_path: Path) -> None:
    program = (
        "import os, sys; from oarlock.storage import DataDir\n"
        "directory = DataDir.open(sys.argv[1], cluster_id=0xabc, member_id=0x123)\n"
        "print(os.getpid(), flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout is not None
        process = int(holder.stdout.readline())  # On Windows, `holder` may only be a launcher.
        assert f"process {process}:" in refused(tmp_path)
        os.kill(process, signal.SIGTERM)
    open_dir(tmp_path).close(clean=True)


def test_a_directory_can_be_opened_again_after_close(tmp_path: Path) -> None:
    first = open_dir(tmp_path)
    assert f"process {os.getpid()}" in refused(tmp_path)
    first.close(clean=False)
    first.close(clean=False)
    open_dir(tmp_path).close(clean=True)


def test_a_refusal_releases_the_lock(tmp_path: Path) -> None:
    open_dir(tmp_path).close(clean=True)
    refused(tmp_path, cluster_id=1)
    open_dir(tmp_path).close(clean=True)


def test_a_directory_of_another_cluster_or_member_is_refused(tmp_path: Path) -> None:
    open_dir(tmp_path).close(clean=True)
    line = refused(tmp_path, cluster_id=0xDEF)
    assert "cluster abc" in line
    assert "def" in line
    line = refused(tmp_path, member_id=0x456)
    assert "member 123" in line
    assert "456" in line


def test_a_directory_of_a_newer_version_is_refused(tmp_path: Path) -> None:
    (tmp_path / "IDENTITY").write_text('{"format_version":99,"cluster_id":"abc","member_id":"123"}')
    assert "newer" in refused(tmp_path)


DAMAGED = [b"{", b"\xff\xfe", b"[]", b'{"format_version":"x"}', b"[" * 60_000, b'"\xff"', b"\0\1", b"1e999"]


@pytest.mark.parametrize("content", DAMAGED)
def test_a_damaged_identity_is_refused_with_advice(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "IDENTITY").write_bytes(content)
    assert f"{tmp_path / 'IDENTITY'}: damaged" in refused(tmp_path)
    assert "restore this file from a copy" in refused(tmp_path)


@pytest.mark.parametrize("content", [b"", bytes(100)])
def test_an_empty_identity_is_ignored_before_there_is_a_log(tmp_path: Path, content: bytes) -> None:
    """A power cut at the first start may leave the file's name without its content."""
    (tmp_path / "IDENTITY").write_bytes(content)
    assert DataDir.identity(tmp_path) is None
    assert "not a member's data directory" in refused(tmp_path, create=False)
    directory = open_dir(tmp_path)
    assert directory.created
    (directory.wal_dir / "00000000000000000001.log").write_bytes(b"log")
    directory.close(clean=True)
    (tmp_path / "IDENTITY").write_bytes(content)
    assert "damaged" in refused(tmp_path)


@pytest.mark.parametrize("content", [b"", bytes(100), *DAMAGED])
def test_with_a_damaged_last_use_the_member_starts_and_rebuilds_its_store(
    tmp_path: Path, content: bytes
) -> None:
    directory = open_dir(tmp_path)
    (directory.kv_dir / "data.mdb").write_bytes(b"store")
    directory.close(clean=True)
    (tmp_path / "LAST_USE").write_bytes(content)
    again = open_dir(tmp_path)
    assert again.store_discarded
    again.close(clean=True)
    assert open_dir(tmp_path).clean_shutdown


def test_no_flipped_bit_gives_a_member_the_identity_of_another_one(tmp_path: Path) -> None:
    open_dir(tmp_path).close(clean=True)
    written = (tmp_path / "IDENTITY").read_bytes()
    before = DataDir.identity(tmp_path)
    assert before is not None
    for position in range(8 * len(written)):
        flipped = bytearray(written)
        flipped[position // 8] ^= 1 << position % 8
        (tmp_path / "IDENTITY").write_bytes(flipped)
        try:
            found = DataDir.identity(tmp_path)
        except DataDirError:
            continue
        assert found is not None
        assert (found.ids, found.token) == (before.ids, before.token)


def test_a_log_without_an_identity_is_refused(tmp_path: Path) -> None:
    directory = open_dir(tmp_path)
    (directory.wal_dir / "00000000000000000001.log").write_bytes(b"log")
    directory.close(clean=True)
    (tmp_path / "IDENTITY").unlink()
    assert "IDENTITY" in refused(tmp_path)


def test_unusable_paths_are_refused(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("")
    refused(file)
    refused(file / "below")
    assert "not a member's data directory" in refused(tmp_path / "missing", create=False)
    assert not (tmp_path / "missing").exists()


def test_an_empty_directory_is_not_a_data_directory(tmp_path: Path) -> None:
    """An empty volume may replace one with data, but the member's votes are lost."""
    assert "not a member's data directory" in refused(tmp_path, create=False)
    assert not list(tmp_path.iterdir())
    open_dir(tmp_path).close(clean=True)
    open_dir(tmp_path, create=False).close(clean=True)


def test_a_file_of_another_user_is_named_with_the_way_out() -> None:
    line = str(unusable(Path("data"), PermissionError(errno.EACCES, "Permission denied", "data/LAST_USE")))
    assert "Permission denied for data/LAST_USE" in line
    assert ("a user who may modify" if WINDOWS else "chown -R") in line


@needs_users
def test_an_unwritable_path_is_refused(tmp_path: Path) -> None:
    # Root may write anywhere but here.
    path = Path("/proc/oarlock-test") if os.geteuid() == 0 else tmp_path / "locked" / "data"
    if os.geteuid() != 0:
        path.parent.mkdir(mode=0o500)
    refused(path)


@pytest.mark.parametrize(
    ("boot", "clean", "kept"),
    [("boot-1", False, True), ("boot-1", True, True), ("boot-2", True, True), ("boot-2", False, False)],
)
async def test_the_store_is_kept_in_the_same_boot_or_after_a_clean_shutdown(
    tmp_path: Path, boot: str, clean: bool, kept: bool
) -> None:
    directory = open_dir(tmp_path)
    (directory.kv_dir / "data.mdb").write_bytes(b"store")
    log = DiskStorage(directory.wal_dir, segment_bytes=1 << 20)
    log.load()
    await store(log, HardState(1, 1, 0), ())
    await log.close()
    directory.close(clean=clean)
    again = open_dir(tmp_path, boot_id=boot)
    assert again.boot_id_matches == (boot == "boot-1")
    assert again.clean_shutdown == clean
    assert again.store_discarded != kept
    assert (again.kv_dir / "data.mdb").exists() == kept
    assert (again.wal_dir / "00000000000000000001.log").exists(), "the log is never thrown away"
    again.close(clean=False)


def test_an_earlier_clean_shutdown_no_longer_counts_after_opening(tmp_path: Path) -> None:
    open_dir(tmp_path).close(clean=True)
    directory = open_dir(tmp_path)
    (directory.kv_dir / "data.mdb").write_bytes(b"store")
    directory.close(clean=False)
    assert open_dir(tmp_path, boot_id="boot-2").store_discarded


@pytest.mark.parametrize(
    ("boot", "clean", "is_lost"),
    [("boot-1", False, False), ("boot-2", True, False), ("boot-2", False, True), ("", False, True)],
)
def test_writes_may_be_lost_after_a_power_failure_until_they_are_rewritten(
    tmp_path: Path, boot: str, clean: bool, is_lost: bool
) -> None:
    directory = open_dir(tmp_path)
    assert not directory.may_lack_writes
    directory.close(clean=clean)
    for stops_cleanly in (False, True):
        directory = open_dir(tmp_path, boot_id=boot)
        assert directory.may_lack_writes == is_lost
        directory.close(clean=stops_cleanly)
    directory = open_dir(tmp_path)
    assert directory.may_lack_writes == is_lost
    directory.note_rewritten()
    directory.close(clean=False)
    directory = open_dir(tmp_path)
    assert not directory.may_lack_writes
    directory.close(clean=False)


def test_an_unknown_boot_is_never_the_same_boot(tmp_path: Path) -> None:
    open_dir(tmp_path, boot_id="").close(clean=False)
    directory = open_dir(tmp_path, boot_id="")
    assert not directory.boot_id_matches
    directory.close(clean=False)


def test_the_boot_id_is_the_kernels() -> None:
    assert current_boot_id() == current_boot_id()
    assert len(current_boot_id()) == 36


def test_the_identity_can_be_read_without_locking_or_creating_the_directory(tmp_path: Path) -> None:
    assert DataDir.identity(tmp_path / "missing") is None
    assert not (tmp_path / "missing").exists()
    assert DataDir.identity(tmp_path) is None
    assert list(tmp_path.iterdir()) == []
    directory = open_dir(tmp_path, cluster_id=2**64 - 1, member_id=0x123)
    found = DataDir.identity(tmp_path)
    assert found is not None, "while it is in use, too"
    assert found.ids == (2**64 - 1, 0x123)
    directory.close(clean=True)
    assert DataDir.identity(str(tmp_path)) == found
    assert DataDir.identity(tmp_path / "IDENTITY") is None, "a file is nobody's directory"


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"{", "damaged"),
        (b'{"format_version":1,"cluster_id":"abc","member_id":"xyz"}', "damaged"),
        (b'{"format_version":99,"cluster_id":"abc","member_id":"123"}', "newer"),
    ],
)
def test_an_unreadable_identity_is_refused(tmp_path: Path, content: bytes, said: str) -> None:
    (tmp_path / "IDENTITY").write_bytes(content)
    with pytest.raises(DataDirError, match=said) as caught:
        DataDir.identity(tmp_path)
    assert str(tmp_path) in str(caught.value)
    assert "\n" not in str(caught.value)


def test_snapshots_are_kept_when_the_store_is_deleted(tmp_path: Path) -> None:
    """The store is rebuilt from them."""
    directory = open_dir(tmp_path)
    (directory.kv_dir / "data.mdb").write_bytes(b"store")
    DiskSnapshots(directory.snapshots_dir).write(Snapshot(1, 1, Configuration()), [b"state"])
    directory.close(clean=False)
    again = open_dir(tmp_path, boot_id="boot-2")
    assert again.store_discarded
    assert [path.name for path in again.snapshots_dir.iterdir()] == ["0000000000000001.snap"]
    again.close(clean=True)


@needs_links
def test_a_store_on_another_disk_is_deleted_through_its_link(tmp_path: Path) -> None:
    (tmp_path / "disk" / "lost+found").mkdir(parents=True)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "kv").symlink_to(tmp_path / "disk")
    directory = open_dir(tmp_path / "data")
    (directory.kv_dir / "data.mdb").write_bytes(b"store")
    (directory.kv_dir / "new").mkdir()
    directory.close(clean=False)
    again = open_dir(tmp_path / "data", boot_id="boot-2")
    assert again.store_discarded
    assert again.kv_dir.is_symlink()
    assert [path.name for path in (tmp_path / "disk").iterdir()] == ["lost+found"]
    again.close(clean=True)


@pytest.mark.parametrize("name", ["", "kv", "wal", "snapshots"])
@needs_links
def test_a_link_to_a_disk_that_is_not_mounted_is_reported_as_such(tmp_path: Path, name: str) -> None:
    link = tmp_path / "data" / name
    link.parent.mkdir(exist_ok=True)
    link.symlink_to(tmp_path / "unmounted")
    line = refused(tmp_path / "data")
    assert f"{link}: is a link to {tmp_path / 'unmounted'}, which does not exist" in line


class PowerCut(SystemExit):
    """The power fails."""


class Fuse:
    """Counts file operations, and simulates a power cut before the given one."""

    def __init__(self, blows_at: int = 0) -> None:
        self.blows_at = blows_at
        self.count = 0

    def __call__(self, operation: str, path: Path) -> None:
        self.count += 1
        if self.count == self.blows_at:
            raise PowerCut


def use(path: Path, files: MemoryFiles, boot_id: str, fuse: Fuse, *, close: bool = True) -> bool:
    """Open the directory, use the store, and close it. Return whether this succeeded."""
    process = files.for_process(fuse)
    try:
        directory = open_dir(path, boot_id=boot_id, files=process)
        (directory.kv_dir / "data.mdb").write_bytes(boot_id.encode())
        if close:
            directory.close(clean=True)
        return True
    except PowerCut:
        return False
    finally:
        process.end_process()


def operations_of_a_use(path: Path) -> int:
    fuse = Fuse()
    use(path, MemoryFiles(), "boot", fuse)
    return fuse.count


@pytest.mark.parametrize("seed", [None, *range(4)])
def test_a_power_cut_at_any_operation_leaves_a_directory_that_can_be_opened(
    tmp_path: Path, seed: int | None
) -> None:
    """The identity exists completely or not at all. Without it, there is no data yet."""
    for cut in range(1, operations_of_a_use(tmp_path / "count") + 1):
        path, files = tmp_path / f"{cut}", MemoryFiles()
        use(path, files, "boot-1", Fuse(cut))
        files.crash(None if seed is None else Random(f"{seed} {cut}"))
        found = DataDir.identity(path, files)
        assert found is None or found.ids == (0xABC, 0x123)
        used = (path / "kv" / "data.mdb").exists()
        directory = open_dir(path, boot_id="boot-2", files=files)
        assert not (directory.created and used)
        assert directory.clean_shutdown or directory.store_discarded == used


@pytest.mark.parametrize("seed", [None, *range(4)])
def test_an_earlier_clean_shutdown_no_longer_counts_after_a_power_cut(
    tmp_path: Path, seed: int | None
) -> None:
    files = MemoryFiles()
    use(tmp_path, files, "boot-1", Fuse())
    use(tmp_path, files, "boot-1", Fuse(), close=False)
    files.crash(None if seed is None else Random(seed))
    assert open_dir(tmp_path, boot_id="boot-2", files=files).store_discarded


def test_a_store_that_must_be_rebuilt_is_rebuilt_even_if_that_start_is_killed(tmp_path: Path) -> None:
    """The next process runs in the same boot, but must not trust the store for that reason."""
    for cut in range(1, operations_of_a_use(tmp_path / "count") + 1):
        path, files = tmp_path / f"{cut}", MemoryFiles()
        use(path, files, "boot-1", Fuse(), close=False)
        files.crash()
        use(path, files, "boot-2", Fuse(cut), close=False)
        open_dir(path, boot_id="boot-2", files=files)
        store = path / "kv" / "data.mdb"
        assert not store.exists() or store.read_bytes() == b"boot-2"


def test_the_store_is_a_real_directory_even_if_the_rest_is_in_memory(tmp_path: Path) -> None:
    files = MemoryFiles()
    directory = open_dir(tmp_path / "n1", files=files)
    assert directory.kv_dir.is_dir()
    assert not directory.wal_dir.exists()
    assert files.list_dir(directory.wal_dir) == []
    assert "in use by another process" in refused(tmp_path / "n1", files=files)
    directory.close(clean=True)
    assert DataDir.in_use_before(tmp_path / "n1", files)
    assert not DataDir.in_use_before(tmp_path / "n1")
