"""The incarnations that a founding member stores."""

import errno
import re
import shutil
from pathlib import Path

import pytest

from oarlock.errors import DataDirError, DiskFull
from oarlock.storage import DataDir, Incarnations, RealFiles
from oarlock.storage.files import File


def opened(path: Path) -> DataDir:
    return DataDir.open(path, cluster_id=7, member_id=1)


def test_a_member_is_bound_to_the_first_incarnation_durably(tmp_path: Path) -> None:
    with_first = Incarnations(opened(tmp_path / "a"), [2, 3])
    own = with_first.unconfirmed
    assert own
    assert with_first.bind(2, 22)
    assert not with_first.bind(2, 23)
    assert not with_first.bind(4, 44), "it is no founder"
    shutil.copytree(tmp_path / "a", tmp_path / "killed")
    again = Incarnations(opened(tmp_path / "killed"), [2, 3])
    assert again.unconfirmed == own
    assert again.bind(2, 22)
    assert not again.bind(2, 23)
    assert again.bind(3, 33)


def test_a_founder_that_took_part_is_refused_with_any_incarnation(tmp_path: Path) -> None:
    record = Incarnations(opened(tmp_path), [2])
    record.bind(2, 0)
    assert not record.bind(2, 22)


def test_with_a_log_but_no_file_no_founder_is_confirmed(tmp_path: Path) -> None:
    """The log was created by an older release, or restored from a backup."""
    directory = opened(tmp_path)
    (directory.wal_dir / "1.log").touch()
    record = Incarnations(directory, [2, 3])
    assert record.takes_part
    assert not record.unconfirmed
    assert not record.bind(2, 22)
    assert not (tmp_path / "FOUNDING").exists()


def test_a_member_that_took_part_and_lost_its_log_is_refused(tmp_path: Path) -> None:
    directory = opened(tmp_path)
    Incarnations(directory, [2, 3]).begin()
    with pytest.raises(DataDirError, match="this member has lost its data"):
        Incarnations(directory, [2, 3])


def test_the_error_for_a_damaged_file_names_it(tmp_path: Path) -> None:
    directory = opened(tmp_path)
    for text in ("{", '{"incarnation":"x","bound":{}}'):
        (tmp_path / "FOUNDING").write_text(text)
        with pytest.raises(DataDirError, match="FOUNDING: damaged"):
            Incarnations(directory, [2])


def test_a_first_start_that_a_power_cut_interrupted_is_repeated(tmp_path: Path) -> None:
    """After a power cut, some disks have a file's name without its content."""
    directory = opened(tmp_path)
    (tmp_path / "FOUNDING").write_bytes(bytes(80))
    assert Incarnations(directory, [2, 3]).unconfirmed


def test_the_error_on_a_full_disk_names_the_file(tmp_path: Path) -> None:
    class Full(RealFiles):
        def create(self, path: Path) -> File:
            if path.name.startswith("FOUNDING"):
                raise OSError(errno.ENOSPC, "No space left on device")
            return super().create(path)

    directory = DataDir.open(tmp_path, cluster_id=7, member_id=1, files=Full())
    with pytest.raises(DiskFull, match=f"{re.escape(str(tmp_path))}: the disk is out of space"):
        Incarnations(directory, [2, 3])
