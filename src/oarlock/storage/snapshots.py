"""Stores snapshots in a directory. A crash never exposes an incomplete snapshot.

::

    00000000000186a0.snap                      a snapshot, named after its index
    00000000000186a0.tmp                       a snapshot that is being written; deleted after a crash
    00000000000186a0-3-5f5e100-8a9136aa.part   a snapshot that is being received: index, term, size, checksum

A file is written with a temporary name, synced and renamed, and then the directory is synced. The previous
snapshot is deleted only once the new one is durable (`DiskSnapshots.keep`). `oarlock.storage.snapshot_file`
describes the files.

**A damaged snapshot is an error**, because the log entries that it covers were deleted. A member with a
damaged snapshot has to fetch its data from its peers again.
"""

import errno
import logging
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from itertools import takewhile
from pathlib import Path

from oarlock.errors import CorruptSnapshot, DataDirError, DiskFull, StorageError, WireError, invariant
from oarlock.host.files import FileHeld, without_waiting
from oarlock.raft.types import Index, Snapshot, StoredSnapshot
from oarlock.storage.files import FULL, File, Files, RealFiles
from oarlock.storage.snapshot_file import (
    BLOCK_BYTES,
    BlockReader,
    BlockWriter,
    checksum_of,
    data_bytes,
    read_footer,
    snapshot_failure,
    valid_blocks,
)
from oarlock.storage.space import RESERVE_NAME, DiskSpace

_log = logging.getLogger(__name__)
_NAME = re.compile(r"([0-9a-f]{16})\.snap")
_TEMPORARY = re.compile(r"[0-9a-f]{16}\.tmp")
_PART = re.compile(r"([0-9a-f]{16})-[0-9a-f]+-[0-9a-f]+-[0-9a-f]+\.part")


class DiskSnapshots:
    """Stores snapshots on disk (implements `oarlock.runtime.ports.SnapshotStorage`).

    Args:
        directory: created if it does not exist. Only one process may use the directory: `DataDir` holds the
            lock.
        files: the file system.
        block_bytes: size of a checksummed block in new snapshots. Only tests set the block size.
        space: holds reserved disk space, which is released if a snapshot does not fit. None: no reserve.
    """

    def __init__(
        self,
        directory: Path,
        *,
        files: Files | None = None,
        block_bytes: int = BLOCK_BYTES,
        space: DiskSpace | None = None,
    ) -> None:
        self._space = space
        self._archive = None if space is None else space.archive
        self._directory = directory
        self._files: Files = RealFiles() if files is None else files
        self.may_lose_files = not getattr(self._files, "is_private", False)
        """Whether others can delete the files, so that `is_missing` is worth polling."""
        self._block_bytes = block_bytes
        self._stored: dict[Index, tuple[StoredSnapshot, int]] = {}
        """The complete snapshots, with their block sizes."""
        self._receivers: dict[str, DiskReceiver] = {}
        """Transfers in progress, by file name."""
        self._receiving = threading.Lock()
        """Held while transfers are started or removed."""
        self._naming = threading.Lock()
        """Held while snapshots are renamed or deleted. Only the archive's lock is acquired after this one."""
        self._loaded = False
        self._expected_bytes = 0

    def newest_index(self) -> Index:
        """Return the index of the newest snapshot according to its name; 0 if there is none.

        This method can be called before `load`. Raises `DataDirError`.
        """
        try:
            return _newest(self._files.list_dir(self._directory))
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise self._unusable(error) from None

    def newest(self) -> Snapshot | None:
        """Check and return the newest snapshot, without changing anything. Raises like `load`."""
        index = self.newest_index()
        return self._check(index).snapshot if index else None

    def load(self, can_wait: Callable[[StoredSnapshot], bool] = lambda _: False) -> StoredSnapshot | None:
        """Check and return the newest snapshot: see `oarlock.runtime.ports.SnapshotStorage.load`.

        All other files are deleted, except for the latest interrupted transfer of a newer snapshot.

        Args:
            can_wait: returns whether the caller will `check` the data of this snapshot later.
        """
        invariant(not self._loaded, "load() is called once, before anything else")
        self._loaded = True
        try:
            self._files.make_dir(self._directory)
            self._files.sync_dir(self._directory.parent)
            # A killed process may have left directory entries that are not durable yet.
            self._files.sync_dir(self._directory)
            names = self._files.list_dir(self._directory)
            newest = _newest(names)
            stored = self._check(newest, can_wait) if newest else None
            self._remove_obsolete(names, newest)
            self._want_archived(newest)  # This process may run other code than the previous one.
            return stored
        except OSError as error:
            if error.errno in FULL or error.errno == errno.EIO:
                raise snapshot_failure(error, self._directory) from error
            raise self._unusable(error) from None

    def _unusable(self, error: OSError) -> DataDirError:
        return DataDirError(f"{self._directory}: cannot use the snapshots: {error.strerror or error}")

    def _check(
        self, index: Index, can_wait: Callable[[StoredSnapshot], bool] = lambda _: False
    ) -> StoredSnapshot:
        path = self._path(index)
        file = self._files.open(path)
        try:
            footer = read_footer(file, path)
            if footer.stored.snapshot.index != index:
                raise CorruptSnapshot(
                    path, f"this is snapshot {footer.stored.snapshot.index} under the wrong name"
                )
            reader = BlockReader(file, path, footer.stored.size, footer.block_bytes)
            if not can_wait(footer.stored) and checksum_of(reader.pieces()) != footer.stored.checksum:
                raise CorruptSnapshot(path, "the data has a wrong checksum")
        finally:
            file.close()
        self._stored[index] = footer.stored, footer.block_bytes
        return footer.stored

    def check(self, stored: StoredSnapshot, is_wanted: Callable[[], bool]) -> None:
        """Read the data of a snapshot for as long as that is wanted. Blocks. Raises like `chunks`."""
        index = stored.snapshot.index
        checksum = checksum_of(takewhile(lambda _: is_wanted(), self.chunks(index)))
        if checksum != stored.checksum and is_wanted():
            raise CorruptSnapshot(self._path(index), "the data has a wrong checksum")

    def _remove_obsolete(self, names: list[str], newest: Index) -> None:
        """Delete older snapshots and leftovers."""
        parts = [name for name in names if (match := _PART.fullmatch(name)) and int(match[1], 16) > newest]
        for name in names:
            index = snapshot_index(name)
            temporary = _TEMPORARY.fullmatch(name) and name != RESERVE_NAME
            leftover = temporary or (_PART.fullmatch(name) and name not in parts[-1:])
            if index is not None and index < newest:
                self._retire(index)
            elif leftover:
                self._files.remove(self._directory / name)

    def _retire(self, index: Index) -> None:
        with suppress(FileNotFoundError):  # Somebody else has deleted it.
            if self._archive is None:
                self._files.remove(self._path(index))
            else:
                self._archive.retire(self._path(index), index)

    def _want_archived(self, index: Index) -> None:
        if self._archive is not None:
            self._archive.want_snapshot(index)

    def _failure(self, error: OSError, path: Path) -> StorageError:
        """Delete an unfinished file, and on a full disk also the archive. Return the error to raise."""
        self._discard(path)
        if error.errno in FULL and self._space is not None:
            self._space.clear_archive()
        return snapshot_failure(error, path)

    def check_space(self, size: int) -> None:
        """Raise `DiskFull` if a snapshot of `size` bytes would not fit even in the reserved disk space."""
        if self._space is None:
            return
        self._expected_bytes = size  # The event loop calls this, so only `write` may wait for the archive.
        try:
            if size > self._space.free and self._space.release():
                _log.warning("%s: using the reserved disk space for a snapshot", self._directory)
            free = self._space.free
        except OSError as error:
            raise snapshot_failure(error, self._directory) from error
        if size > free:
            raise DiskFull(
                f"{self._directory}: a snapshot needs {size >> 20} MiB, but only {free >> 20} MiB are free"
            )

    def write(self, snapshot: Snapshot, chunks: Iterable[bytes]) -> StoredSnapshot:
        """Write a snapshot: see `oarlock.runtime.ports.SnapshotStorage.write`.

        On failure, the unfinished file is deleted. Exceptions from `chunks` propagate.

        Raises:
            DiskFull, DiskFailure: only this snapshot is lost.
        """
        temporary = self._path(snapshot.index).with_suffix(".tmp")
        if self._space is not None:
            self._space.writing = True
            sizes = [each.size for each, _ in self._stored.copy().values()]
            self._space.make_way(max([self._expected_bytes, *sizes]))
        try:
            file = self._files.create(temporary)
            try:
                writer = BlockWriter(file, self._block_bytes, sparse=True)
                for chunk in chunks:
                    writer.add(chunk)
                stored = writer.finish(snapshot)
            finally:
                file.close()
            self._publish(temporary, stored)
        except OSError as error:
            raise self._failure(error, temporary) from error
        except Exception:
            self._discard(temporary)
            raise
        finally:
            if self._space is not None:
                self._space.writing = False
        return stored

    def open(self, index: Index) -> BlockReader | None:
        """Open a snapshot for reading; None if it does not exist. Raises `DiskFailure`."""
        found = self._stored.get(index)
        if found is None:
            return None
        stored, block_bytes = found
        path = self._path(index)
        try:
            return BlockReader(self._files.open(path), path, stored.size, block_bytes)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise snapshot_failure(error, path) from error

    def is_missing(self, index: Index) -> bool:
        """Return whether somebody has deleted or truncated a snapshot's file. Blocks.

        If so, this prepares for the replacement, because the directory and the reserve may be gone as well.
        Any other error of the disk is left to the next write.
        """
        with self._naming, suppress(OSError, StorageError):
            if (found := self._stored.get(index)) is None:
                return False
            stored, block_bytes = found
            with suppress(FileNotFoundError), closing(self._files.open(self._path(index))) as file:
                if file.size() > data_bytes(stored.size, block_bytes):
                    return False
            if self._directory.name not in self._files.list_dir(self._directory.parent):
                self._files.make_dir(self._directory)
            if self._space is not None and RESERVE_NAME not in self._files.list_dir(self._directory):
                self._space.has_reserve = False
            return True
        return False

    def receive(self, snapshot: Snapshot, size: int, checksum: int) -> DiskReceiver:
        """Start or resume a transfer: see `oarlock.runtime.ports.SnapshotStorage.receive`.

        Interrupted transfers of other snapshots are deleted. An open receiver of the same snapshot is closed.

        Raises:
            DiskFull, DiskFailure: there is no space, and the partial file was deleted.
        """
        with self._receiving:
            return self._receive(snapshot, size, checksum)

    def _receive(self, snapshot: Snapshot, size: int, checksum: int) -> DiskReceiver:
        name = f"{snapshot.index:016x}-{snapshot.term:x}-{size:x}-{checksum:08x}.part"
        if (before := self._receivers.get(name)) is not None:
            before.close()
        path = self._directory / name
        file: File | None = None
        try:
            names = self._files.list_dir(self._directory)
            self._remove_parts(other for other in names if other != name)
            file = self._files.open(path) if name in names else self._files.create(path)
            needed = data_bytes(size, self._block_bytes)
            if file.size() > needed:
                # Complete but not yet renamed. Start over: another version's footer may be longer than ours.
                file.close()
                file = self._files.create(path)
            if self._space is not None:
                self._space.make_way(needed)
            file.preallocate(needed)
            # Not sparse: zeros must be written too, because the file may contain old data.
            blocks, so_far = valid_blocks(file, size, self._block_bytes) if name in names else (0, 0)
        except OSError as error:
            if file is not None:
                file.close()
            raise self._failure(error, path) from error
        writer = BlockWriter(file, self._block_bytes, blocks=blocks, checksum=so_far)
        expected = StoredSnapshot(snapshot, size, checksum)
        self._receivers[name] = receiver = DiskReceiver(self, expected, path, file, writer)
        return receiver

    def chunks(self, index: Index) -> Iterator[bytes]:
        """Yield a snapshot's data in order.

        Raises:
            CorruptSnapshot: the data is damaged.
            DiskFailure: the disk failed.
            StorageError: there is no such snapshot.
        """
        reader = self.open(index)
        if reader is None:
            raise StorageError(f"{self._path(index)}: there is no such snapshot")
        try:
            yield from reader.pieces()
        finally:
            reader.close()

    def keep(self, indexes: Iterable[Index]) -> None:
        """Delete other snapshots: see `oarlock.runtime.ports.SnapshotStorage.keep`. Raises `DiskFailure`."""
        indexes = list(indexes)
        try:
            with self._naming:
                newest = max(self._stored, default=0)
                wanted = {*indexes, newest}
                for index in [index for index in self._stored if index not in wanted]:
                    found = self._stored.pop(index)
                    try:
                        with without_waiting():  # A wait under the archive's lock would stall the log.
                            self._retire(index)
                    except FileHeld:
                        self._stored[index] = found  # The next call tries again.
            with self._receiving:
                names = self._files.list_dir(self._directory)
                self._remove_parts(
                    name for name in names if (match := _PART.fullmatch(name)) and int(match[1], 16) <= newest
                )
        except OSError as error:
            raise snapshot_failure(error, self._directory) from error

    def close(self) -> None:
        """Do nothing: readers and receivers have their own `close`."""

    def _path(self, index: Index) -> Path:
        return self._directory / snapshot_name(index)

    def _publish(self, temporary: Path, stored: StoredSnapshot) -> None:
        """Give a complete file its final name."""
        index = stored.snapshot.index
        with self._naming:
            self._files.rename(temporary, self._path(index))
            self._files.sync_dir(self._directory)
            self._stored[index] = stored, self._block_bytes
        if self._space is not None:
            self._space.grow_reserve(stored.size)

    def _discard(self, path: Path) -> None:
        """Try to delete an unfinished file, to free its space. On failure, `load` deletes the file later."""
        try:
            self._files.remove(path)
        except OSError:
            pass

    def _remove_parts(self, names: Iterable[str]) -> None:
        for name in names:
            if _PART.fullmatch(name) and name not in self._receivers:
                self._files.remove(self._directory / name)


def snapshot_name(index: Index) -> str:
    return f"{index:016x}.snap"


def snapshot_index(name: str) -> Index | None:
    """Return the index in a snapshot's file name; None for any other file."""
    match = _NAME.fullmatch(name)
    return int(match[1], 16) if match else None


def _newest(names: list[str]) -> Index:
    return max((snapshot_index(name) or 0 for name in names), default=0)


class DiskReceiver:
    """A snapshot that is being received (implements `oarlock.runtime.ports.SnapshotReceiver`).

    Methods are serialized by a lock, so `close` waits for a call in progress.
    """

    def __init__(
        self, storage: DiskSnapshots, expected: StoredSnapshot, path: Path, file: File, writer: BlockWriter
    ) -> None:
        self._storage = storage
        self._expected = expected
        self._path = path
        self._file = file
        self._writer = writer
        self.received = writer.size
        self._lock = threading.Lock()
        self._closed = False

    def add(self, chunk: bytes) -> None:
        """Store the next chunk.

        Raises:
            WireError: the data exceeds the announced size. The file was deleted.
            DiskFull, DiskFailure: the disk failed. The file was deleted.
            StorageError: the receiver is closed, possibly because another one replaced it.
        """
        with self._lock:
            self._check_open()
            if self.received + len(chunk) > self._expected.size:
                self._abort()
                raise WireError(f"received more than the {self._expected.size} bytes of the snapshot")
            try:
                self._writer.add(chunk)
            except OSError as error:
                self._abort()
                raise snapshot_failure(error, self._path) from error
            self.received = self._writer.size

    def finish(self) -> StoredSnapshot:
        """Complete the snapshot: see `oarlock.runtime.ports.SnapshotReceiver.finish`."""
        with self._lock:
            self._check_open()
            expected = self._expected
            if (self._writer.size, self._writer.checksum) != (expected.size, expected.checksum):
                self._abort()
                raise WireError(
                    f"received {self._writer.size} bytes with checksum {self._writer.checksum:08x}, instead "
                    f"of {expected.size} bytes with checksum {expected.checksum:08x}"
                )
            try:
                stored = self._writer.finish(expected.snapshot)
                self._storage._publish(self._path, stored)
                self._storage._want_archived(stored.snapshot.index)  # The log has a gap before it.
            except OSError as error:
                self._abort()
                raise snapshot_failure(error, self._path) from error
            self._release()
            return stored

    def close(self) -> None:
        with self._lock:
            if not self._closed:
                self._release()

    def _check_open(self) -> None:
        if self._closed:
            raise StorageError(f"{self._path}: this transfer has ended")

    def _release(self) -> None:
        self._closed = True
        self._file.close()
        del self._storage._receivers[self._path.name]

    def _abort(self) -> None:
        # First delete the file: after the release, another receiver may create one with the same name.
        self._storage._discard(self._path)
        self._release()
