"""Decides whether a member whose process was killed can trust its key-value store.

A server does not sync its store while it runs. If only the process is killed, the store loses nothing,
because the operating system still has what was written. In other cases, the store may be damaged and still
look intact. So the process keeps a small file in shared memory, the *mark*. The next process trusts the store
only if:

- The mark still exists. A restart of the member's container, for example, deletes it.
- The machine has not restarted, and the store's file system was not unmounted.
- Nobody has changed the store's file since the last process ended, for example by restoring a backup.
- The kernel does not report a failed write to the store's file.
- The last process was killed from outside. If an error in LMDB ended it, the same store could crash the next
  process, too.

If in doubt, the store is rebuilt from the snapshot and the log, which only takes time.
"""

from __future__ import annotations

import ctypes
import faulthandler
import fcntl
import mmap
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from time import time_ns

from oarlock.storage.write_back import PagesLost, wait_for_pages

STORE_FILE = "data.mdb"
"""The store's file, which is never synced."""
MARKS_MAX = 256
"""Maximum number of marks for each user of a machine. Without it, marks of deleted data directories would
remain."""
MEMORY = ("/dev/shm", "/run")
"""These are usually file systems in memory. Others do no harm, because marks also name the boot."""

TRANSACTION_NS = 1_000_000_000
"""Maximum duration of a transaction that was in progress when the process was killed."""
_MARK_BYTES = 256
"""Size of the mark. After it, there may be text from a crash or from `DirtyMarkerFile.doubt`."""
_CRASH_BYTES = 4096
_CRASH_LINES = 8
"""The signal, and the innermost functions."""
_STATX_MNT_ID_UNIQUE = 0x4000


class DirtyMarkerFile:
    """A mark in shared memory that shows whether a member's key-value store can still be trusted.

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
        self._notes_crashes = False
        self._written = memoryview(bytearray(8)).cast("q")
        remove_mark(directory)
        facts = _facts(directory, boot_id)
        for place in _places() if facts else ():
            path = place / _name(directory)
            with suppress(OSError):
                _make_room(place)
                self._fd = os.open(
                    path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600
                )
                self._path = path
                fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Write all bytes now: if memory were full later, a missing page would crash the process.
                os.write(self._fd, struct.pack("=q", time_ns()) + facts)
                self._memory = mmap.mmap(self._fd, _MARK_BYTES)
                self._written = memoryview(self._memory)[:8].cast("q")
                return
            self.remove()

    def writing(self, nanoseconds: int = TRANSACTION_NS) -> None:
        """Record that the store's file is about to change, for at most this long."""
        self._written[0] = time_ns() + nanoseconds

    def written(self) -> None:
        """Record that the file has changed, and will not change again before the next call of `writing`."""
        self._written[0] = time_ns()

    def note_crashes(self) -> None:
        """Let Python write its traceback into the mark if this process crashes."""
        if self._fd is not None and not faulthandler.is_enabled():
            faulthandler.enable(self._fd, all_threads=False)
            self._notes_crashes = True

    def doubt(self, reason: str) -> None:
        """Record why the store may be damaged. The next start rebuilds it, and logs the reason."""
        if self._fd is None:
            return
        try:
            os.write(self._fd, reason.encode("utf-8", "replace")[:_CRASH_BYTES] + b"\n")
        except OSError:
            self.remove()

    def close(self) -> None:
        """Stop using the store without having closed it cleanly. Idempotent."""
        if self._notes_crashes:
            faulthandler.disable()
            self._notes_crashes = False
        self._written = memoryview(bytearray(8)).cast("q")
        if self._memory is not None:
            self._memory.close()
            self._memory = None
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def remove(self) -> None:
        """Delete the mark, because the store was closed cleanly or must not be trusted. Idempotent."""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()
            self._path = None
        self.close()


def remove_mark(directory: Path) -> None:
    """Delete the mark of the store in `directory`, if there is one, so that the store is not trusted."""
    for place in _places():
        with suppress(OSError):
            (place / _name(directory)).unlink()


def reason_for_doubt(directory: Path, boot_id: str) -> str:
    """Return why a store that was not closed cleanly may have lost data; "" if it has not."""
    mark = _read_mark(directory)
    if not mark:
        return (
            "it is unknown how its last use ended, for example because a container restarted, or because an "
            "older version used it"
        )
    written, facts, crash = struct.unpack_from("=q", mark)[0], mark[8:_MARK_BYTES], mark[_MARK_BYTES:]
    if facts != _facts(directory, boot_id):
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


def _places() -> list[Path]:
    """Return the directories in memory that belong only to this user."""
    places = []
    for parent in MEMORY:
        place = Path(parent, f"oarlock-{os.geteuid()}")
        with suppress(OSError):
            place.mkdir(mode=0o700, exist_ok=True)
            found = place.lstat()
            if stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077:
                places.append(place)
    return places


def _make_room(place: Path) -> None:
    """If there are too many marks, delete the oldest one that is not in use."""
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
    """Return the name of a store's mark. It does not depend on the path, because a directory may be moved."""
    found = directory.stat()
    return f"{found.st_dev:x}-{found.st_ino:x}"


def _read_mark(directory: Path) -> bytes:
    for place in _places():
        with suppress(OSError), (place / _name(directory)).open("rb") as file:
            mark = file.read(_MARK_BYTES + _CRASH_BYTES)
            if len(mark) >= _MARK_BYTES:
                return mark
    return b""


def _facts(directory: Path, boot_id: str) -> bytes:
    """Return what must be the same at the next start; empty if this is unknown."""
    mounted = _mounted(directory)
    if not boot_id or not mounted:
        return b""
    return f"{boot_id} {_name(directory)} {mounted}".encode().ljust(_MARK_BYTES - 8)[: _MARK_BYTES - 8]


def _mounted(directory: Path) -> str:
    """Return a value that identifies the current mount of a file system; "" if there is none.

    Mount IDs are reused. But the kernel creates a node in /sys for each mounted ext4, xfs or f2fs, and never
    reuses its number. For other file systems, Linux 6.8 has unique mount IDs. Their drawback: a service with
    its own mount namespace, such as a container or many systemd units, has different mounts after each start.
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
    except (AttributeError, OSError):
        return ""  # the system is not Linux, or its C library is old
    if failed or not struct.unpack_from("=I", found)[0] & _STATX_MNT_ID_UNIQUE:
        return ""
    return f"mount {struct.unpack_from('=Q', found, 144)[0]}"


def _write_failed(fd: int) -> bool:
    """Return whether the kernel failed to write a page of the file, and has not reported it yet.

    This writes nothing, and waits for at most one page.
    """
    try:
        wait_for_pages(fd, 0, 1, write=False)
    except (OSError, AttributeError) as error:  # other systems lack the call, and never trust a store
        return isinstance(error, PagesLost)
    return False
