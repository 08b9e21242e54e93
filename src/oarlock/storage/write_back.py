"""Writes the changed pages of a key-value store to the disk in small steps, so that the log never waits long.

The store need not be durable, but the system writes its changed pages nevertheless: usually every 30 seconds,
and all at once. The log's syncs wait behind them, and so does every client. So a thread passes through the
file several times a second, and leaves little for the system.

The thread's share of the disk is limited. If the store changes faster than that, the system writes the rest.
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
"""The part of the time in which the thread may keep the disk busy. A slow disk gets fewer pages."""
BYTES_PER_SECOND_MAX = 32 << 20
"""Limits the wear of a fast disk. The system may count a megabyte as changed for a single page."""
ENTRIES_PER_SECOND_MAX = 5000
"""Above this rate, the thread rests: it would take time from the clients, and still not keep up."""
LOOK_SECONDS = 0.25
"""Least time between two passes."""
FEW_BYTES = 512 << 10
"""Changes that are not worth a pass."""
STEP_SECONDS = 0.001
"""How long a step should take: about as long as a sync of the log."""
STEP_BYTES_MIN, STEP_BYTES_MAX = 256 << 10, 8 << 20

_WRITE_AND_WAIT = 2 | 4
"""SYNC_FILE_RANGE_WRITE and SYNC_FILE_RANGE_WAIT_AFTER."""
_LOST = frozenset({errno.EIO, errno.ENOSPC, errno.EDQUOT})


class WriteBack:
    """A thread that writes a store's changed pages to the disk. Except on Linux, it does nothing.

    Create it in the thread that changes the store.

    Args:
        file: the store's file. A snapshot may replace it at any time.
        applied_index: returns how far the store has applied the log.
        on_lost: called in the thread if the disk has failed to store a page. The system reports that only
            once, so the next start will not notice it by itself.
    """

    def __init__(
        self, file: Path, applied_index: Callable[[], int], on_lost: Callable[[OSError], None]
    ) -> None:
        self._file = file
        self._applied_index = applied_index
        self._on_lost = on_lost
        self._changer = threading.get_native_id()
        self._looked = time.monotonic(), applied_index()
        """When the rate of entries was last measured, and the applied index then."""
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
        written, pause = 0, LOOK_SECONDS
        while self._rest(pause):
            began, pause = time.monotonic(), LOOK_SECONDS
            try:
                changed = changed_bytes(self._changer) - written
                if changed > FEW_BYTES:
                    written += changed
                    size = self._file.stat().st_size
                    self._pass(size)
                    pause = max(pause, began + min(changed, size) / BYTES_PER_SECOND_MAX - time.monotonic())
            except OSError as error:
                if error.errno in _LOST:
                    self._on_lost(error)
                elif error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
                    _log.info("the system alone decides when to write %s: %s", self._file, error)
                    return

    def _pass(self, end: int) -> None:
        """Write the file up to `end`. Steps are large where few pages have changed."""
        offset, size = 0, STEP_BYTES_MIN
        while offset < end:
            began = time.monotonic()
            write_range(self._file, offset, size)
            taken = time.monotonic() - began
            offset += size
            size = min(2 * size, STEP_BYTES_MAX) if taken < STEP_SECONDS else max(size // 2, STEP_BYTES_MIN)
            if not self._rest(taken / SHARE):
                return

    def _rest(self, seconds: float) -> bool:
        """Wait this long, and then while the store is busy. Return False if the thread has to end."""
        while not self._closing.wait(seconds):
            (then, before), now = self._looked, time.monotonic()
            if max(now - then, seconds) < LOOK_SECONDS:
                return True
            self._looked = now, self._applied_index()
            if self._looked[1] - before <= ENTRIES_PER_SECOND_MAX * (now - then):
                return True
            seconds = LOOK_SECONDS
        return False


def changed_bytes(thread: int) -> int:
    """Return how many bytes of files a thread has changed so far. Raises `OSError`.

    A page counts again once the system has written it.
    """
    counts = Path(f"/proc/self/task/{thread}/io").read_bytes().split()
    return int(counts[counts.index(b"write_bytes:") + 1])


def write_range(file: Path, offset: int, size: int) -> None:
    """Write the changed pages in a part of a file, without making them durable. Raises `OSError`."""
    fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if _libc().sync_file_range(fd, ctypes.c_int64(offset), ctypes.c_int64(size), _WRITE_AND_WAIT):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(file))
    finally:
        os.close(fd)


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
