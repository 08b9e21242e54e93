"""Flushes a key-value store's dirty pages in small steps, so that they never stall the log.

The store need not be durable, but the kernel writes its dirty pages back anyway, usually in one burst every
30 seconds. The log's syncs queue behind the kernel's writeback, which stalls every client. A background
thread therefore flushes the file continuously.

The thread normally uses a small fraction of the disk's time. Under heavy load it lets a backlog of dirty
pages accumulate, because a page that changes repeatedly is then written only once. When the backlog reaches
`BACKLOG_BYTES`, the thread catches up in larger steps, so the kernel never finds much to flush.
"""

import ctypes
import errno
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

_log = logging.getLogger(__name__)

SHARE = 0.05
"""Fraction of the time for which the thread may keep the disk busy, unless it is catching up."""
BACKLOG_BYTES = 16 << 20
"""Dirty bytes at which the thread catches up, using up to half of the disk's time."""
CATCH_UP_STEP_BYTES = 512 << 10
"""Average number of dirty bytes that one step flushes while the thread is catching up."""
ENTRY_BYTES_MAX = 16 << 10
"""Maximum bytes written per applied entry, in addition to twice the size of its command.

This cap limits disk wear if the kernel caches the file in large folios, where one changed page dirties the
whole folio.
"""
ENTRIES_PER_SECOND_MAX = 5000
"""Rate above which the thread flushes only a full backlog, because more flushes would slow down clients."""
POLL_SECONDS = 0.25
"""Minimum interval between two flushes of the whole file."""
REST_SECONDS = 5.0
"""For this long after a flush, the thread flushes only a full backlog.

Most dirty pages are reused within seconds, and the first write to a flushed page costs a page fault.
"""
FEW_BYTES = 512 << 10
"""The file is flushed only if more than this many bytes are dirty."""
STEP_SECONDS = 0.001
"""Target duration for flushing one range of the file: about as long as one fsync of the log."""
STEP_BYTES_MIN, STEP_BYTES_MAX = 256 << 10, 8 << 20
PAUSE_SECONDS_MAX = 0.5
"""Maximum pause after flushing one range, so that one disk stall cannot idle the thread for a minute."""

_WRITE, _WAIT_AFTER = 2, 4
"""Flags of sync_file_range."""
_UNSUPPORTED = frozenset({errno.ENOSYS, errno.EPERM, errno.EINVAL, errno.ESPIPE, errno.EOPNOTSUPP})
"""Errno values that mean sync_file_range is unavailable. Any other errno may be a disk error."""


class WritebackError(OSError):
    """Writeback of a dirty page failed. The kernel may drop the page and reread its old content."""


class WriteBack:
    """A thread that flushes a store's dirty pages. Has no effect except on Linux.

    Create this object in the thread that modifies the store, because that thread's I/O counters determine
    when to flush.

    Args:
        file: the store's file. A snapshot may replace the file at any time.
        applied_index: returns the store's applied index.
        on_lost: called in the flushing thread, which then exits, after a writeback error. The kernel reports
            such an error only once, so the next start would miss it.
        applied_bytes: returns the total size of the commands applied since the store was opened.
    """

    def __init__(
        self,
        file: Path,
        applied_index: Callable[[], int],
        on_lost: Callable[[WritebackError], None],
        applied_bytes: Callable[[], int] = lambda: 0,
    ) -> None:
        self._file = file
        self._applied_index = applied_index
        self._applied_bytes = applied_bytes
        self._on_lost = on_lost
        self._writer_thread = threading.get_native_id()
        self._first_index = applied_index()
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="oarlock-write-back", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. Idempotent."""
        self._closing.set()
        self._thread.join()

    def _run(self) -> None:
        if sys.platform != "linux":
            return
        polled_at, polled_index = time.monotonic(), self._first_index
        written, spent, flushed_at = 0, ENTRY_BYTES_MAX * polled_index, polled_at
        while not self._closing.wait(POLL_SECONDS):
            try:
                changed, size = changed_bytes(self._writer_thread), self._file.stat().st_size
                now, applied = time.monotonic(), self._applied_index()
                busy = applied - polled_index > ENTRIES_PER_SECOND_MAX * (now - polled_at)
                polled_at, polled_index = now, applied
                dirty = min(changed - written, size)
                budget = ENTRY_BYTES_MAX * applied + 2 * self._applied_bytes()
                resting = busy or now < flushed_at + REST_SECONDS
                if (BACKLOG_BYTES if resting else FEW_BYTES) < dirty <= budget - spent:
                    self._pass(size, changed - dirty)
                    written, spent, flushed_at = changed, budget, time.monotonic()
            except WritebackError as error:
                return self._on_lost(error)
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):  # transient
                    return _log.info("leaving writeback of %s to the kernel: %s", self._file, error)

    def _pass(self, end: int, written: int) -> None:
        """Flush the file up to `end`. `written` is the part of `changed_bytes` that is already flushed."""
        offset, size, backlog = 0, STEP_BYTES_MIN, 0
        while offset < end:
            if backlog <= BACKLOG_BYTES:
                backlog = min(changed_bytes(self._writer_thread) - written, end)
            if behind := backlog > BACKLOG_BYTES:
                # Under load, a step's duration is mostly the wait for the GIL, so it cannot set the size.
                size = min(end * CATCH_UP_STEP_BYTES // backlog, STEP_BYTES_MAX)
            began = time.monotonic()
            write_range(self._file, offset, size)
            taken = time.monotonic() - began
            offset += size
            size = min(2 * size, STEP_BYTES_MAX) if taken < STEP_SECONDS else max(size // 2, STEP_BYTES_MIN)
            if self._closing.wait(min(taken if behind else taken / SHARE, PAUSE_SECONDS_MAX)):
                return


def changed_bytes(thread: int) -> int:
    """Return how many bytes of page cache a thread has dirtied so far. Raises `OSError`.

    A page counts again if it is dirtied after writeback.
    """
    counts = Path(f"/proc/self/task/{thread}/io").read_bytes().split()
    return int(counts[counts.index(b"write_bytes:") + 1])


def write_range(file: Path, offset: int, size: int) -> None:
    """Write back the dirty pages in a range of a file, without making them durable.

    Raises:
        WritebackError: writeback of a page of the file failed, now or earlier.
        OSError: nothing was written.
    """
    fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
    try:
        wait_for_pages(fd, offset, size, write=True)
    finally:
        os.close(fd)


def wait_for_pages(fd: int, offset: int, size: int, *, write: bool) -> None:
    """Wait for in-flight writeback of a range. Raises like `write_range`."""
    flags = _WRITE | _WAIT_AFTER if write else _WAIT_AFTER
    if _libc().sync_file_range(fd, ctypes.c_int64(offset), ctypes.c_int64(size), flags):
        number = ctypes.get_errno()
        raise (OSError if number in _UNSUPPORTED else WritebackError)(number, os.strerror(number))


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
