"""When a store that was never synced is kept after its process has ended."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from oarlock.server.kv.file.lmdb_env import DATA_FILE
from oarlock.storage import DataDir, dirty_marker
from oarlock.storage.datadir import current_boot_id
from oarlock.storage.dirty_marker import DirtyMarkerFile
from tests.platforms import not_on_windows

pytestmark = not_on_windows("only the etcd server has this store")


@pytest.fixture(autouse=True)
def memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the directory of the marks."""
    memory = tmp_path / "memory"
    memory.mkdir()
    monkeypatch.setattr(dirty_marker, "MEMORY", (str(memory),))
    if not dirty_marker._mounted(tmp_path):  # an old kernel, and none of the usual file systems
        monkeypatch.setattr(dirty_marker, "_mounted", lambda directory: "mounted once")
    return memory


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


def open_dir(path: Path) -> DataDir:
    return DataDir.open(path, cluster_id=0xABC, member_id=0x123)


def use_and_die(path: Path) -> None:
    """Write to the store, and end like a killed process."""
    directory = open_dir(path)
    mark = directory.mark_store()
    mark.writing()
    (directory.kv_dir / DATA_FILE).write_bytes(b"store")
    mark.written()
    directory.close(clean=False)


def trusted(path: Path) -> bool:
    directory = open_dir(path)
    directory.close(clean=False)
    assert directory.store_discarded != (directory.kv_dir / DATA_FILE).exists()
    return not directory.store_discarded


def test_the_store_of_a_killed_process_is_kept_every_time(data: Path) -> None:
    for _ in range(3):
        use_and_die(data)
        assert trusted(data)


def test_the_store_is_kept_after_a_start_that_failed_before_opening_it(data: Path) -> None:
    """For example, an address may be in use."""
    use_and_die(data)
    directory = open_dir(data)
    directory.mark_store()
    directory.close(clean=True)
    for _ in range(2):
        open_dir(data).close(clean=False)
        assert trusted(data)


def test_a_store_whose_directory_was_moved_on_its_disk_is_kept(data: Path, tmp_path: Path) -> None:
    use_and_die(data)
    data.rename(tmp_path / "moved")
    assert trusted(tmp_path / "moved")


def copy_back(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the file's content by an old copy."""
    with store.open("r+b") as file:
        file.write(b"older")


def mount_anew(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dirty_marker, "_mounted", lambda directory: "mounted again")


def lose_the_memory(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for mark in (Path(dirty_marker.MEMORY[0]) / f"oarlock-{os.geteuid()}").iterdir():
        mark.unlink()


def fail_to_write(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a failed write, because there is no failing disk here."""
    answers = [True]
    monkeypatch.setattr(dirty_marker, "_write_failed", lambda fd: bool(answers) and answers.pop())


@pytest.mark.parametrize("event", [copy_back, mount_anew, lose_the_memory, fail_to_write])
def test_a_store_that_may_have_lost_pages_is_deleted(
    data: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    event: Callable[[Path, pytest.MonkeyPatch], None],
) -> None:
    use_and_die(data)
    event(data / "kv" / DATA_FILE, monkeypatch)
    assert not trusted(data)
    assert "the store is rebuilt" in caplog.text


def test_a_store_that_was_doubted_is_deleted_even_after_a_clean_shutdown(
    data: Path, caplog: pytest.LogCaptureFixture
) -> None:
    use_and_die(data)
    directory = open_dir(data)
    directory.mark_store()
    directory.doubt_store("a page makes no sense")
    directory.close(clean=True)
    assert not trusted(data)
    assert "a page makes no sense" in caplog.text


def test_a_bad_store_is_deleted_even_if_that_start_is_killed(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel reports a failed write only once."""
    use_and_die(data)
    fail_to_write(data, monkeypatch)

    def die(path: Path) -> None:
        if path.name == DATA_FILE:
            raise KeyboardInterrupt
        path.unlink()

    with monkeypatch.context() as patched:
        patched.setattr("oarlock.storage.datadir.remove", die)
        with pytest.raises(KeyboardInterrupt):
            open_dir(data)
    assert not trusted(data)


@pytest.mark.processes
def test_the_store_of_a_crashed_process_is_deleted_and_the_reason_is_logged(
    data: Path, memory: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """LMDB aborts the process if a page is invalid, and the next process would read the same page."""
    program = (
        "import os, sys; from oarlock.storage import DataDir, dirty_marker\n"
        "dirty_marker.MEMORY = sys.argv[2],\n"
        "dirty_marker._mounted = lambda directory: sys.argv[3]\n"
        "directory = DataDir.open(sys.argv[1], cluster_id=0xabc, member_id=0x123)\n"
        "mark = directory.mark_store(); mark.note_crashes()\n"
        "(directory.kv_dir / 'data.mdb').write_bytes(b'store'); mark.written()\n"
        "def read_a_bad_page(): os.abort()\n"
        "read_a_bad_page()"
    )
    mounted = dirty_marker._mounted(memory)
    ended = subprocess.run([sys.executable, "-c", program, str(data), str(memory), mounted], check=False)
    assert ended.returncode == -signal.SIGABRT
    assert not trusted(data)
    assert "Aborted" in caplog.text
    assert "read_a_bad_page" in caplog.text


def test_a_clean_shutdown_leaves_no_mark(data: Path, memory: Path) -> None:
    use_and_die(data)
    directory = open_dir(data)
    directory.mark_store()
    directory.close(clean=True)
    assert not [path for path in memory.rglob("*") if path.is_file()]
    assert trusted(data)


def test_without_a_place_for_marks_only_the_store_of_a_killed_process_is_rebuilt(
    data: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "file").write_bytes(b"")
    monkeypatch.setattr(dirty_marker, "MEMORY", (str(tmp_path / "missing"), str(tmp_path / "file")))
    use_and_die(data)
    assert not trusted(data)


def test_a_directory_that_others_may_have_created_or_can_read_is_not_used_for_marks(
    data: Path, memory: Path
) -> None:
    place = memory / f"oarlock-{os.geteuid()}"
    place.mkdir(mode=0o700)
    place.chmod(0o777)
    use_and_die(data)
    assert not list(place.iterdir())
    place.rmdir()
    (memory / "elsewhere").mkdir(mode=0o700)
    place.symlink_to(memory / "elsewhere")
    use_and_die(data)
    assert not list(place.iterdir())


def test_marks_are_private_and_a_new_one_replaces_the_oldest_unused(
    tmp_path: Path, memory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dirty_marker, "MARKS_MAX", 3)
    used = open_dir(tmp_path / "used")
    used.mark_store()
    for number in range(4):
        use_and_die(tmp_path / f"{number}")
    marks = [path for path in memory.rglob("*") if path.is_file()]
    assert len(marks) == 3
    assert all(path.stat().st_mode & 0o777 == 0o600 for path in marks)
    assert [trusted(tmp_path / f"{number}") for number in range(4)] == [False, False, True, True]
    used.close(clean=False)


def test_the_mount_of_a_file_system_can_be_identified(tmp_path: Path) -> None:
    if current_boot_id():  # Linux
        assert dirty_marker._mounted(tmp_path) == dirty_marker._mounted(tmp_path / "..")
    assert not DirtyMarkerFile(tmp_path, "")._path, "without a boot id nothing is known"


def test_an_intact_file_has_no_failed_writes(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x")
    fd = os.open(tmp_path / "file", os.O_RDONLY)
    assert not dirty_marker._write_failed(fd)
    os.close(fd)
