"""Decides whether a member whose process was killed can trust its key-value store.

A server does not fsync its store while it runs. If only the process is killed, nothing is lost, because the
writes are in the page cache. After other failures, such as a power cut, the store may be damaged yet look
intact. The process therefore keeps a small file in shared memory, the *dirty marker*, and the next process
trusts the store only if:

- The marker still exists. A container restart, for example, deletes the marker.
- The machine has not rebooted, and the store's file system was not unmounted.
- Nothing, such as a restore from backup, has modified the store's file since the last process exited.
- The kernel reports no writeback error for the store's file.
- The previous process was killed externally, and did not crash. If a process crashed in LMDB, the same store
  could crash the next process too.

A store that cannot be trusted is rebuilt from the snapshot and the log, which costs only time.
"""

import ctypes
import faulthandler
import mmap
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from time import time_ns

from oarlock.host.unix import fcntl
from oarlock.storage.write_back import WritebackError, wait_for_pages

STORE_FILE = "data.mdb"
"""The store's file, which is never synced."""
MARKS_MAX = 256
"""Maximum number of marker files per user, so that the markers of deleted data directories do not pile up."""
MEMORY = ("/dev/shm", "/run")
"""Usually tmpfs mounts. It is harmless if a marker file survives a reboot, because the file contains the boot
ID."""

TRANSACTION_NS = 1_000_000_000
"""Maximum duration of a transaction that was in progress when the process was killed."""
_MARKER_BYTES = 256
"""Size of the marker. A crash traceback, or the reason passed to `DirtyMarkerFile.doubt`, may follow in the
marker file."""
_CRASH_BYTES = 4096
_CRASH_LINES = 8
"""Lines of a traceback to report: the signal and the innermost frames."""
_STATX_MNT_ID_UNIQUE = 0x4000


class DirtyMarkerFile:
    """A file in shared memory that records whether a member's key-value store can still be trusted.

    If there is no shared memory, this object does nothing, and the next start only trusts the store after a
    clean shutdown.

    Args:
        directory: the store's directory.
        boot_id: the machine's boot ID.
    """

    def __init__(self, directory: Path, boot_id: str) -> None:
        self._fd: int | None = None
        self._memory: mmap.mmap | None = None
        self._path: Path | None = None
        self._records_crashes = False
        self._written = memoryview(bytearray(8)).cast("q")
        remove_marker(directory)
        facts = _fingerprint(directory, boot_id)
        for place in _marker_dirs() if facts else ():
            path = place / _name(directory)
            with suppress(OSError):  # another member may be deleting a marker
                _evict_oldest(place)
            with suppress(OSError):
                self._fd = os.open(
                    path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600
                )
                self._path = path
                fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Write every byte now: faulting in a page on a full tmpfs would crash the process later.
                os.write(self._fd, struct.pack("=q", time_ns()) + facts)
                self._memory = mmap.mmap(self._fd, _MARKER_BYTES)
                self._written = memoryview(self._memory)[:8].cast("q")
                return
            self.remove()

    def writing(self, nanoseconds: int = TRANSACTION_NS) -> None:
        """Record that the store's file is about to be modified, within the next `nanoseconds`."""
        self._written[0] = time_ns() + nanoseconds

    def written(self) -> None:
        """Record that the file has changed, and will not change again before the next call of `writing`."""
        self._written[0] = time_ns()

    def note_crashes(self) -> None:
        """Have faulthandler write its traceback into the marker if this process crashes."""
        if self._fd is not None and not faulthandler.is_enabled():
            faulthandler.enable(self._fd, all_threads=False)
            self._records_crashes = True

    def doubt(self, reason: str) -> None:
        """Record why the store may be damaged. The next start rebuilds the store, and logs the reason."""
        if self._fd is None:
            return
        try:
            os.write(self._fd, reason.encode("utf-8", "replace")[:_CRASH_BYTES] + b"\n")
        except OSError:
            self.remove()

    def close(self) -> None:
        """Close the marker file without deleting it, so that the next start sees an unclean shutdown.

        Idempotent.
        """
        if self._records_crashes:
            faulthandler.disable()
            self._records_crashes = False
        self._written = memoryview(bytearray(8)).cast("q")
        if self._memory is not None:
            self._memory.close()
            self._memory = None
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def remove(self) -> None:
        """Delete the marker, because the store was closed cleanly or must not be trusted. Idempotent."""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()
            self._path = None
        self.close()


def remove_marker(directory: Path) -> None:
    """Delete the marker of the store in `directory`, if any, so that the store is not trusted."""
    for place in _marker_dirs():
        with suppress(OSError):
            (place / _name(directory)).unlink()


def reason_to_distrust(directory: Path, boot_id: str) -> str:
    """Return why a store may have lost data in an unclean shutdown, or "" if the store can be trusted."""
    mark = _read_marker(directory)
    if not mark:
        return (
            "it is unknown how its last use ended, for example because a container restarted, or because an "
            "older version used it"
        )
    written, facts, crash = struct.unpack_from("=q", mark)[0], mark[8:_MARKER_BYTES], mark[_MARKER_BYTES:]
    if facts != _fingerprint(directory, boot_id):
        return "its file system was mounted again since its last use"
    if crash:
        lines = [line.strip() for line in crash.decode("utf-8", "replace").split("\n") if line.strip()]
        return f"something went wrong in its last use ({'; '.join(lines[:_CRASH_LINES])})"
    try:
        fd = os.open(directory / STORE_FILE, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return ""  # the process ended before it created the store
    except OSError as error:
        return f"it cannot be read: {error.strerror}"
    try:
        if os.fstat(fd).st_ctime_ns > written:
            return "its file was changed after its last use"
        if _write_failed(fd):
            return "the disk failed to store some of it"
    finally:
        os.close(fd)
    return ""


def _marker_dirs() -> list[Path]:
    """Return the tmpfs directories that are private to this user."""
    places: list[Path] = []
    if fcntl is None:
        return places  # Windows has none, so a store is only trusted after a clean shutdown.
    for parent in MEMORY:
        place = Path(parent, f"oarlock-{os.geteuid()}")
        with suppress(OSError):
            place.mkdir(mode=0o700, exist_ok=True)
            found = place.lstat()
            if stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077:
                places.append(place)
    return places


def _evict_oldest(place: Path) -> None:
    """If there are too many markers, delete the oldest one that is not in use."""
    marks = sorted(place.iterdir(), key=lambda mark: mark.lstat().st_mtime_ns)
    for mark in marks:
        if len(marks) < MARKS_MAX:
            return
        fd = os.open(mark, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            mark.unlink()
            return
        except BlockingIOError:
            pass
        finally:
            os.close(fd)


def _name(directory: Path) -> str:
    """Return a marker's file name.

    The name is derived from the inode number instead of the path, because the directory may be moved.
    """
    found = directory.stat()
    return f"{found.st_dev:x}-{found.st_ino:x}"


def _read_marker(directory: Path) -> bytes:
    for place in _marker_dirs():
        with suppress(OSError), (place / _name(directory)).open("rb") as file:
            mark = file.read(_MARKER_BYTES + _CRASH_BYTES)
            if len(mark) >= _MARKER_BYTES:
                return mark
    return b""


def _fingerprint(directory: Path, boot_id: str) -> bytes:
    """Return the boot ID, inode and mount that the next start must match; empty if any is unknown."""
    mounted = _mounted(directory)
    if not boot_id or not mounted:
        return b""
    return f"{boot_id} {_name(directory)} {mounted}".encode().ljust(_MARKER_BYTES - 8)[: _MARKER_BYTES - 8]


def _mounted(directory: Path) -> str:
    """Return a value that identifies the current mount of a file system; "" if there is none.

    Mount IDs are reused. The kernel creates a node in /sys for each mounted ext4, xfs or f2fs, and never
    reuses its inode number. For other file systems, Linux 6.8 has unique mount IDs. Mount IDs have a
    drawback: a service with its own mount namespace, such as a container or many systemd units, has different
    mounts after each start.
    """
    device = directory.stat().st_dev
    try:
        name = os.readlink(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").rpartition("/")[2]
        for kind in ("ext4", "xfs", "f2fs"):
            with suppress(FileNotFoundError):
                return f"{kind} {os.stat(f'/sys/fs/{kind}/{name}').st_ino}"
    except OSError:
        pass  # no block device, or no /sys
    found = ctypes.create_string_buffer(256)
    try:
        failed = ctypes.CDLL(None).statx(-100, os.fsencode(directory), 0, _STATX_MNT_ID_UNIQUE, found)
    except AttributeError, OSError:
        return ""  # the system is not Linux, or its C library is old
    if failed or not struct.unpack_from("=I", found)[0] & _STATX_MNT_ID_UNIQUE:
        return ""
    return f"mount {struct.unpack_from('=Q', found, 144)[0]}"


def _write_failed(fd: int) -> bool:
    """Return whether the kernel has an unreported writeback error for the file.

    The check writes nothing, and waits for at most one page.
    """
    try:
        wait_for_pages(fd, 0, 1, write=False)
    except (OSError, AttributeError) as error:  # other systems lack the call, and never trust a store
        return isinstance(error, WritebackError)
    return False
