"""Backups of a `Replica`: a snapshot in a standalone file."""

import asyncio
import errno
import logging
import os
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import cast

from oarlock.errors import CorruptSnapshot, StorageError
from oarlock.host.clock import monotonic
from oarlock.host.files import open_descriptor, remove, replace
from oarlock.library.in_thread import in_thread
from oarlock.library.large_captures import LargeCaptures
from oarlock.machine import Capture, CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.captures import Captures
from oarlock.machine.snapshots.census import Stepwise
from oarlock.raft.types import Snapshot
from oarlock.runtime.pacing import throttled
from oarlock.runtime.runtime import Runtime
from oarlock.storage.files import File, RealFile, RealFiles
from oarlock.storage.snapshot_file import (
    BLOCK_BYTES,
    BlockReader,
    BlockWriter,
    Label,
    checksum_of,
    read_footer,
)
from oarlock.storage.snapshots import snapshot_name

_log = logging.getLogger("oarlock.library")

INCOMPLETE = "INCOMPLETE"
"""The backup in a data directory that stands in for a snapshot which would omit state. No member loads it."""
READER_SECONDS = 5.0
"""How long a named pipe may be without a reader."""
_POLL_SECONDS = 0.05

type Describe = Callable[[], Label]
"""Returns a backup's label. It is called after the last chunk, because only then all omissions are known."""


def new_label(build: str | None = None, omitted: str = "") -> Label:
    return Label(int(time.time()), build, omitted=omitted)


def describe_capture(machine: MachineAdapter, capture: Capture) -> Describe:
    build, may_omit = machine.extensions.tenure.build, machine.backend.may_omit_state
    return lambda: new_label(build, getattr(capture, "omitted_state", "") if may_omit else "")


async def back_up(
    runtime: Runtime, machine: MachineAdapter, captures: Captures, path: Path, large: LargeCaptures | None
) -> int:
    """Write the current state to a backup, and return its index. Raises `StorageError`.

    Args:
        large: Captures the state if it is large.
    """
    while machine.backend.is_busy:  # The database is ahead of the applied index.
        if runtime.halted is not None:
            raise StorageError(f"{path}: cannot write the backup: {runtime.halted}")
        await asyncio.sleep(_POLL_SECONDS)
    snapshot = runtime.describe_applied()

    def begin() -> Stepwise[Capture]:
        nonlocal snapshot
        snapshot = runtime.describe_applied()
        return captures.snapshot_steps()

    try:
        if large is not None and large.is_needed:
            capture = await large.snapshot(begin)
        else:
            capture = captures.snapshot()
        with closing(capture):
            describe = describe_capture(machine, capture)
            await asyncio.to_thread(write_backup, path, snapshot, _paced(capture.chunks()), describe)
    except CaptureFailed as error:
        raise StorageError(f"{path}: cannot write the backup: {error}") from error
    for each in getattr(capture, "omissions", ()):
        _log.warning("%s: the backup is incomplete: %s", path, each)
    return snapshot.index


async def file_to_copy(data_dir: Path, save: Callable[[Path | None], Awaitable[int]]) -> Path:
    """Return a file of a running member that has its present state, for a backup. Raises `StorageError`.

    Args:
        save: Writes a backup to a path, or a snapshot if it gets None, and returns the index.
    """
    incomplete = data_dir / INCOMPLETE
    try:
        index = await save(None)
    except StorageError as error:
        if error.code != "omits_state":
            raise
        await save(incomplete)
        return incomplete
    with suppress(OSError):
        await in_thread(partial(remove, incomplete, missing_ok=True))
    return data_dir / "snapshots" / snapshot_name(index)


def check_target(path: Path) -> None:
    """Raise `StorageError` if the path is inside a data directory, where a backup could overwrite data."""
    for directory in Path(os.path.realpath(path)).parents:
        if os.path.exists(directory / "IDENTITY") and os.path.exists(directory / "LOCK"):
            raise StorageError(f"{path}: cannot write the backup into the data directory {directory}")


def _paced(chunks: Iterator[bytes]) -> Iterator[bytes]:
    while True:
        with throttled(monotonic):
            if (chunk := next(chunks, None)) is None:
                return
            yield chunk


def write_backup(
    path: Path, snapshot: Snapshot, chunks: Iterable[bytes], describe: Describe = new_label
) -> None:
    """Write and fsync a backup that only its owner can read. Blocks. Raises `StorageError`.

    An existing file is replaced atomically. A backup that this one does not continue is kept beside it. A
    link is followed, and a pipe or a device is written to.
    """
    try:
        if path.exists() and not path.is_file():
            with open(_open_pipe(path), "wb") as pipe:
                stream_backup(pipe.write, snapshot, chunks, describe)
        else:
            _replace(Path(os.path.realpath(path)) if path.is_symlink() else path, snapshot, chunks, describe)
    except OSError as error:
        raise StorageError(f"{path}: cannot write the backup: {error.strerror or error}") from None


def stream_backup(
    write: Callable[[bytes], object], snapshot: Snapshot, chunks: Iterable[bytes], describe: Describe
) -> None:
    """Pass the bytes of a backup to a function, in order."""
    _fill(cast(File, _Stream(write)), snapshot, chunks, describe)


class _Stream:
    """As much of a `File` as a `BlockWriter` uses, which only appends."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write

    def pwrite(self, data: bytes, offset: int) -> None:
        self._write(data)

    def fdatasync(self) -> None:
        """Leave durability to the receiver."""


def _fill(file: File, snapshot: Snapshot, chunks: Iterable[bytes], describe: Describe) -> None:
    writer = BlockWriter(file, BLOCK_BYTES)
    for chunk in chunks:
        writer.add(chunk)
    writer.finish(snapshot, describe())


def _open_pipe(path: Path) -> int:
    if not path.is_fifo():
        return os.open(path, os.O_WRONLY)
    deadline = monotonic() + READER_SECONDS
    while monotonic() < deadline:
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            time.sleep(_POLL_SECONDS)
        else:
            os.set_blocking(descriptor, True)
            return descriptor
    raise OSError("no program reads this pipe: start the reader first")


def _replace(path: Path, snapshot: Snapshot, chunks: Iterable[bytes], describe: Describe) -> None:
    files, temporary = RealFiles(), None
    try:
        descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", suffix=".tmp", dir=path.parent)
        os.close(descriptor)
        with closing(files.open(temporary := Path(name))) as file:
            _fill(file, snapshot, chunks, describe)
        _keep_unless_continued(path, snapshot)
        files.rename(temporary, path)
        files.sync_dir(path.parent)
    finally:
        if temporary is not None:
            with suppress(OSError):
                remove(temporary, missing_ok=True)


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
        replace(path, kept)
    _log.warning("%s was a backup of another cluster, or of a later state, so it was kept as %s", path, kept)


def read_backup(path: Path) -> tuple[Snapshot, Iterator[bytes]]:
    """Return the metadata and the data of a backup or snapshot file. Blocks are verified as they are read.

    Raises:
        StorageError: The file cannot be read, or is not a backup. The returned iterator can also raise
            `StorageError`.
    """
    backup = BackupFile.at(path)
    return backup.snapshot, backup.chunks()


class BackupFile:
    """A complete backup, wherever it is stored. Everything blocks, and raises `StorageError`.

    Args:
        name: What messages call it.
        open_file: Opens it for reading.
    """

    def __init__(self, name: str, open_file: Callable[[], File]) -> None:
        self.name = name
        self._open_file = open_file
        with self._opened("this is not a complete backup of a Replica") as file:
            self.footer = read_footer(file, Path(name))
        self.snapshot = self.footer.stored.snapshot
        self.label = self.footer.label or Label(0)

    @classmethod
    def at(cls, path: Path) -> BackupFile:
        if os.path.exists(path) and path.is_fifo():
            raise StorageError(f"{path}: cannot read a backup from a pipe: save it to a file first")
        return cls(str(path), partial(ReadOnlyFiles().open, path))

    def chunks(self) -> Iterator[bytes]:
        """Yield the state, and verify it meanwhile."""
        path, footer = Path(self.name), self.footer
        with self._opened("the backup is damaged") as file:
            yield from BlockReader(file, path, footer.stored.size, footer.block_bytes).pieces()
            if read_footer(file, path) != footer:
                raise OSError("it was replaced meanwhile: try again")

    def verify(self) -> None:
        if checksum_of(self.chunks()) != self.footer.stored.checksum:
            raise StorageError(f"{self.name}: the backup is damaged: its data has a wrong checksum")

    @contextmanager
    def _opened(self, if_corrupt: str) -> Iterator[File]:
        try:
            with closing(self._open_file()) as file:
                yield file
        except OSError as error:
            raise StorageError(f"{self.name}: cannot read the backup: {error.strerror or error}") from None
        except CorruptSnapshot as error:
            raise StorageError(f"{self.name}: {if_corrupt}: {error.reason}") from None


class ReadOnlyFiles(RealFiles):
    """Opens files read-only, because a copy or a backup may not be writable."""

    def open(self, path: Path) -> RealFile:
        return self._file(open_descriptor(path, os.O_RDONLY))
