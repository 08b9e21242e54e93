"""Flushes a key-value store's dirty pages in small steps, so that they never stall the log.

The store need not be durable, but the kernel writes its dirty pages back anyway, usually in one burst every
30 seconds. The log's syncs queue behind the kernel's writeback, which stalls every client. A background
thread therefore flushes the file continuously.

The flushing thread only keeps the disk busy for a limited fraction of the time. The kernel writes back
whatever the thread cannot keep up with.
"""

from __future__ import annotations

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
"""Fraction of the time for which the thread may keep the disk busy."""
ENTRY_BYTES_MAX = 16 << 10
"""Maximum bytes written per applied entry.

This cap limits disk wear if the kernel caches the file in large folios, where one changed page dirties the
whole folio.
"""
ENTRIES_PER_SECOND_MAX = 5000
"""Rate above which the flushing thread pauses, because it would only slow down clients."""
POLL_SECONDS = 0.25
"""Minimum interval between two flushes of the whole file."""
FEW_BYTES = 512 << 10
"""The file is flushed only if more than this many bytes are dirty."""
STEP_SECONDS = 0.001
"""Target duration for flushing one range of the file: about as long as one fsync of the log."""
STEP_BYTES_MIN, STEP_BYTES_MAX = 256 << 10, 8 << 20
PAUSE_SECONDS_MAX = 2.0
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
    """

    def __init__(
        self, file: Path, applied_index: Callable[[], int], on_lost: Callable[[WritebackError], None]
    ) -> None:
        self._file = file
        self._applied_index = applied_index
        self._on_lost = on_lost
        self._writer_thread = threading.get_native_id()
        self._sample = time.monotonic(), applied_index()
        """Time and applied index of the last rate measurement."""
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
        written, index = 0, self._sample[1]
        while self._pause(POLL_SECONDS):
            try:
                changed, size = changed_bytes(self._writer_thread), self._file.stat().st_size
                applied = self._applied_index()
                if FEW_BYTES < min(changed - written, size) <= ENTRY_BYTES_MAX * (applied - index):
                    written, index = changed, applied
                    self._pass(size)
            except WritebackError as error:
                return self._on_lost(error)
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):  # transient
                    return _log.info("leaving writeback of %s to the kernel: %s", self._file, error)

    def _pass(self, end: int) -> None:
        """Flush the file up to `end`, in larger steps where few pages are dirty."""
        offset, size = 0, STEP_BYTES_MIN
        while offset < end:
            began = time.monotonic()
            write_range(self._file, offset, size)
            taken = time.monotonic() - began
            offset += size
            size = min(2 * size, STEP_BYTES_MAX) if taken < STEP_SECONDS else max(size // 2, STEP_BYTES_MIN)
            if not self._pause(min(taken / SHARE, PAUSE_SECONDS_MAX)):
                return

    def _pause(self, seconds: float) -> bool:
        """Sleep for `seconds`, then for as long as the store is busy. Return False if closed."""
        while not self._closing.wait(seconds):
            (then, before), now = self._sample, time.monotonic()
            if max(now - then, seconds) < POLL_SECONDS:
                return True
            self._sample = now, self._applied_index()
            if self._sample[1] - before <= ENTRIES_PER_SECOND_MAX * (now - then):
                return True
            seconds = POLL_SECONDS
        return False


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
