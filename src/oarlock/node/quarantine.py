"""Quarantines a replaced member's old data, and deletes the data once the cluster provably has a full copy.

Even a cluster with a working quorum may lack some of the data that a replaced member had. A replaced member's
data is therefore moved to `quarantine/NAME` in the data directory. Each such subdirectory, called a
*quarantine*, is itself a data directory, which `oarlock inspect` can read and `oarlock member recover` can
use. The file QUARANTINE in each subdirectory records why the data was moved there, and where its log ends.
"""

import errno
import re
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec
from msgspec.structs import replace

from oarlock.errors import StorageError, WireError
from oarlock.host.files import remove_tree
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.node.history import HISTORY, LANDMARKS, id_of_log, read_history
from oarlock.node.rules import LogExtent, LossCause
from oarlock.node.suspect_data import SuspectData, clear_suspicion, store_suspicion
from oarlock.storage import DataDir, DiskSnapshots, RealFiles
from oarlock.storage.archive import clear_archive
from oarlock.storage.datadir import read_file, unusable, write_file
from oarlock.storage.files import Files
from oarlock.storage.recovery import find_end
from oarlock.storage.segment import PREPARED_NAME
from oarlock.storage.space import RESERVE_NAME
from oarlock.wire.handshake import History, Landmark

QUARANTINE = "quarantine"
RECORD = "QUARANTINE"
_FILES = (LANDMARKS, HISTORY, "FOUNDING", "LAST_USE", "IDENTITY")
"""The metadata files of a data directory, in the order in which they are moved into quarantine."""
_PARTS = ("wal", "snapshots", "kv")
"""These directories may be mount points, so their files are moved but the directories stay in place."""
_NO_DATA = (RESERVE_NAME, PREPARED_NAME)
_OWN_NAME = re.compile(
    r"(\d{20}\.log|[0-9a-f-]{16,}\.(snap|part|tmp)|(data|lock)\.mdb|HISTORY)(\.later|\.tmp)*"
)
"""The names of the files that a member writes into `wal/`, `snapshots/` and `kv/`."""
_COPY_BYTES = 1 << 20


class QuarantineRecord(msgspec.Struct, frozen=True):
    """The content of the file QUARANTINE."""

    cause: LossCause
    reason: str
    since: int
    """Unix time."""
    bytes: int
    extent: LogExtent | None
    """None if the data is too damaged to determine where its log ends."""


def space_shortage(files: Files, directory: Path) -> str:
    """Return an error message if the disk cannot hold both the old data and a fresh copy; otherwise "".

    Raises `StorageError`.
    """
    try:
        size = 0 if _is_blank(_extent(files, directory, 0)) else _size(files, directory)
        # Data on other volumes is copied to this one, and its replacement needs the space that this frees.
        if files.space(directory).free < size:
            clear_archive(files, directory)
        free = files.space(directory).free
    except OSError as error:
        raise unusable(directory, error) from None
    if free >= size:
        return ""
    return (
        f"{directory} has no space to keep {size >> 20} MiB of data in quarantine alongside its replacement: "
        "enlarge the disk, delete earlier quarantines, or move the data elsewhere"
    )


def move_to_quarantine(files: Files, directory: Path, suspicion: SuspectData, now: int) -> Path | None:
    """Move a member's data into quarantine, or finish an interrupted move.

    The caller must hold the lock on the data directory.

    Args:
        now: Unix time.

    Returns:
        The quarantine directory, or None if the data consisted only of the bootstrap entry.

    Raises:
        StorageError: the disk failed. The next start resumes the move.
    """
    try:
        # The remains of an interrupted move are never deleted: volumes may have been swapped since.
        extent = None if suspicion.quarantine else _extent(files, directory, suspicion.applied_index)
        name = suspicion.quarantine or _new_name(files, directory, now)
        target = directory / QUARANTINE / name
        store_suspicion(files, directory, replace(suspicion, quarantine=name))
        files.make_dir(target)
        size = _size(files, directory) + _size(files, target)
        write_file(
            files, target, RECORD, QuarantineRecord(suspicion.cause, suspicion.reason, now, size, extent)
        )
        for owner, path in _data(files, directory):
            if path.name in _NO_DATA:
                owner.remove(path)
            else:
                _move(owner, path, target / path.relative_to(directory))
        clear_suspicion(files, directory)
        if (_is_blank(extent) or not _size(files, target)) and not _has_foreign_files(files, target):
            delete(files, target)
            return None
    except OSError as error:
        raise unusable(directory, error, "cannot move the data into quarantine") from error
    return target


def quarantines(files: Files, directory: Path) -> dict[Path, QuarantineRecord]:
    """Return the directories of quarantined data in a data directory, oldest first."""
    found, names = {}, []
    with suppress(OSError):  # nothing is deleted then, and a running member does not depend on it
        names = _names(files, directory / QUARANTINE)
    for name in names:
        path = directory / QUARANTINE / name
        try:
            record = read_file(files, path / RECORD, QuarantineRecord)
        except NotADirectoryError:
            continue
        except (StorageError, OSError) as error:
            record = QuarantineRecord(LossCause.UNREADABLE, str(error), 0, 0, None)
        if record is not None:
            found[path] = record
    return found


def delete(files: Files, quarantine: Path) -> None:
    """Delete a quarantine. The file QUARANTINE is deleted last, so an interrupted deletion is retried.

    Raises:
        StorageError: the quarantine directory is in use, or contains files that Oarlock did not write.
        OSError: the disk failed.
    """
    if _has_foreign_files(files, quarantine):
        raise StorageError(f"{quarantine} has files that are not a member's data")
    held = DataDir.locked(quarantine, files, create=True)
    try:
        for owner, path in _data(files, quarantine):
            owner.remove(path)
        for name in (RECORD, "LOCK"):
            files.remove(quarantine / name)
    finally:
        held.close(clean=False)
    with suppress(OSError):  # Only now, because Windows cannot delete a directory that has an open file.
        remove_tree(quarantine)


def _is_blank(extent: LogExtent | None) -> bool:
    return extent is not None and max(extent.last.index, extent.commit_index) <= BOOTSTRAP_INDEX


def _has_foreign_files(files: Files, quarantine: Path) -> bool:
    """Return whether a quarantine directory has files that an operator may have added, such as a backup."""
    known = {*_FILES, *_PARTS, RECORD, "LOCK"}
    if any(name.removesuffix(".tmp") not in known for name in _names(files, quarantine)):
        return True
    names = (name for part in _PARTS for name in _names(_file_system(files, part), quarantine / part))
    return not all(map(_OWN_NAME.fullmatch, names))


def _file_system(files: Files, part: str) -> Files:
    """Return the file system that holds a subdirectory.

    The key-value store is always on the operating system's file system, never on a simulated one.
    """
    return RealFiles() if part == "kv" else files


def _extent(files: Files, directory: Path, applied_index: int) -> LogExtent | None:
    end = None
    with suppress(FileNotFoundError, WireError):
        end = find_end(files, directory / "wal")
    if end is None:
        return None
    last, commit_index = end
    history = History(0)
    with suppress(StorageError):
        if (identity := DataDir.identity(directory, files)) is not None:
            cluster_id, member_id = identity.ids
            history = read_history(files, directory, member_id, cluster_id) or history
    if history.id != id_of_log(files, directory):
        history = replace(history, id=0)  # terms and indexes of another history prove nothing
    snapshot_index = DiskSnapshots(directory / "snapshots", files=files).newest_index()
    known = (commit_index, applied_index, snapshot_index, *(each.index for each in history.landmarks))
    return LogExtent(history, Landmark(last.index, last.term), max(known))


def _new_name(files: Files, directory: Path, now: int) -> str:
    name = first = f"{datetime.fromtimestamp(now, UTC):%Y%m%d-%H%M%S}"
    taken = _names(files, directory / QUARANTINE)
    for number in range(2, len(taken) + 2):
        name = f"{first}-{number}" if name in taken else name
    return name


def _names(files: Files, directory: Path) -> list[str]:
    try:
        return files.list_dir(directory)
    except FileNotFoundError, NotADirectoryError:
        return []


def _data(
    files: Files, directory: Path, parts: tuple[str, ...] = (*_PARTS, "")
) -> Iterator[tuple[Files, Path]]:
    """Yield each of the member's data files, with its file system."""
    for part in parts:
        owner = _file_system(files, part)
        names = _names(owner, directory / part)
        for name in names if part else [name for name in _FILES if name in names]:
            if not (directory / part / name).is_dir():
                yield owner, directory / part / name


def _size(files: Files, directory: Path) -> int:
    """Return the total size in bytes of the log, the snapshots and the key-value store."""
    size = 0
    for owner, path in _data(files, directory, _PARTS):
        if path.name not in _NO_DATA and (owner is files or isinstance(files, RealFiles)):
            with closing(owner.open(path)) as file:
                size += file.size()
    return size


def _move(files: Files, source: Path, target: Path) -> None:
    """Move a file durably, even across volumes, and without overwriting an existing file."""
    files.make_dir(target.parent)
    while target.name in files.list_dir(target.parent):
        target = target.with_name(f"{target.name}.later")
    try:
        files.rename(source, target)
        files.sync_dir(target.parent)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        unfinished = target.with_name(f"{target.name}.tmp")
        with closing(files.open(source)) as original, closing(files.create(unfinished)) as copy:
            for offset in range(0, original.size(), _COPY_BYTES):
                copy.pwrite(original.read(offset, _COPY_BYTES), offset)
            copy.fdatasync()
        files.rename(unfinished, target)
        files.sync_dir(target.parent)
        files.remove(source)
    files.sync_dir(source.parent)
