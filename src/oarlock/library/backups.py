"""Backups of a `Replica`: a snapshot in a standalone file."""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path

from oarlock.errors import CorruptSnapshot, StorageError
from oarlock.host.clock import monotonic
from oarlock.library.large_captures import LargeCaptures
from oarlock.machine import Capture, CaptureFailed, MachineAdapter
from oarlock.machine.snapshots.census import Stepwise
from oarlock.raft.types import Snapshot
from oarlock.runtime.pacing import throttled
from oarlock.runtime.runtime import Runtime
from oarlock.storage.files import RealFile, RealFiles
from oarlock.storage.snapshot_file import BLOCK_BYTES, BlockReader, BlockWriter, read_footer

_log = logging.getLogger("oarlock.library")


async def back_up(runtime: Runtime, machine: MachineAdapter, path: Path, large: LargeCaptures | None) -> int:
    """Write the current state to a backup, and return its index. Raises `StorageError`.

    Args:
        large: Captures the state if it is large.
    """
    snapshot = runtime.describe_applied()

    def begin() -> Stepwise[Capture]:
        nonlocal snapshot
        snapshot = runtime.describe_applied()
        return machine.capture_steps()

    try:
        capture = await large.snapshot(begin) if large is not None and large.is_needed else machine.capture()
        with closing(capture):
            await asyncio.to_thread(write_backup, path, snapshot, _paced(capture.chunks()))
    except CaptureFailed as error:
        raise StorageError(f"{path}: cannot write the backup: {error}") from error
    for each in getattr(capture, "omissions", ()):
        _log.warning("%s: the backup is incomplete: %s", path, each)
    return snapshot.index


def check_target(path: Path) -> None:
    """Raise `StorageError` if the path is inside a data directory, where a backup could overwrite data."""
    for directory in path.resolve().parents:
        if os.path.exists(directory / "IDENTITY") and os.path.exists(directory / "LOCK"):
            raise StorageError(f"{path}: cannot write the backup into the data directory {directory}")


def _paced(chunks: Iterator[bytes]) -> Iterator[bytes]:
    while True:
        with throttled(monotonic):
            if (chunk := next(chunks, None)) is None:
                return
            yield chunk


def write_backup(path: Path, snapshot: Snapshot, chunks: Iterable[bytes]) -> None:
    """Write and fsync a backup that only its owner can read. Blocks. Raises `StorageError`.

    An existing file is replaced atomically. A backup that this one does not continue is kept beside it.
    """
    files, temporary = RealFiles(), None
    try:
        descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", suffix=".tmp", dir=path.parent)
        os.close(descriptor)
        file = files.open(temporary := Path(name))
        try:
            writer = BlockWriter(file, BLOCK_BYTES)
            for chunk in chunks:
                writer.add(chunk)
            writer.finish(snapshot)
        finally:
            file.close()
        _keep_unless_continued(path, snapshot)
        files.rename(temporary, path)
        files.sync_dir(path.parent)
    except OSError as error:
        raise StorageError(f"{path}: cannot write the backup: {error.strerror or error}") from None
    finally:
        if temporary is not None:
            with suppress(OSError):
                temporary.unlink(missing_ok=True)


def _keep_unless_continued(path: Path, snapshot: Snapshot) -> None:
    """Keep a nightly job from replacing a good backup with that of a cluster that has lost its data."""
    try:
        old, _ = read_backup(path)
    except StorageError:
        return
    history = old.configuration.history
    if history in (0, snapshot.configuration.history) and old.index <= snapshot.index:
        return
    kept = path.with_name(f"{path.name}.{history:x}-{old.index}")
    try:
        os.link(path, kept)
    except OSError:  # Some file systems have no hard links.
        os.replace(path, kept)
    _log.warning("%s was a backup of another cluster, or of a later state, so it was kept as %s", path, kept)


def read_backup(path: Path) -> tuple[Snapshot, Iterator[bytes]]:
    """Return the metadata and the data of a backup or snapshot file. Blocks are verified as they are read.

    Raises:
        StorageError: The file cannot be read, or is not a backup. The returned iterator can also raise
            `StorageError`.
    """
    try:
        file = ReadOnlyFiles().open(path)
        try:
            footer = read_footer(file, path)
        finally:
            file.close()
    except OSError as error:
        raise StorageError(f"{path}: cannot read the backup: {error.strerror or error}") from None
    except CorruptSnapshot as error:
        raise StorageError(f"{path}: this is not a complete backup of a Replica: {error.reason}") from None

    def chunks() -> Iterator[bytes]:
        try:
            with closing(ReadOnlyFiles().open(path)) as file:
                yield from BlockReader(file, path, footer.stored.size, footer.block_bytes).pieces()
        except OSError as error:
            raise StorageError(f"{path}: cannot read the backup: {error.strerror or error}") from None
        except CorruptSnapshot as error:
            raise StorageError(f"{path}: the backup is damaged: {error.reason}") from None

    return footer.stored.snapshot, chunks()


class ReadOnlyFiles(RealFiles):
    """Opens files read-only, because a copy or a backup may not be writable."""

    def open(self, path: Path) -> RealFile:
        return self._file(os.open(path, os.O_RDONLY))
