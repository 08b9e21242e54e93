"""Writes the changed pages of a key-value store to the disk in small steps, so that the log never waits long.

The store need not be durable, but the system writes its changed pages nevertheless: usually every 30 seconds,
and all at once. The log's syncs wait behind them, and so does every client. So a thread passes through the
file again and again, and leaves little for the system.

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
ENTRY_BYTES_MAX = 16 << 10
"""Most bytes to write for each applied entry. It limits the disk's wear if the system holds the file in large
pieces, and counts a whole one as changed for a single page."""
ENTRIES_PER_SECOND_MAX = 5000
"""Above this rate, the thread rests: it would take time from the clients, and still not keep up."""
LOOK_SECONDS = 0.25
"""Least time between two passes."""
FEW_BYTES = 512 << 10
"""Changes that are not worth a pass."""
STEP_SECONDS = 0.001
"""How long a step should take: about as long as a sync of the log."""
STEP_BYTES_MIN, STEP_BYTES_MAX = 256 << 10, 8 << 20
REST_SECONDS_MAX = 2.0
"""Longest rest after a step. One stall of the disk must not stop the thread for a minute."""

_WRITE, _WAIT_AFTER = 2, 4
"""Flags of sync_file_range."""
_REFUSALS = frozenset({errno.ENOSYS, errno.EPERM, errno.EINVAL, errno.ESPIPE, errno.EOPNOTSUPP})
"""The errors with which a system refuses that call. Any other may come from the disk, which has many."""


class PagesLost(OSError):
    """The disk has failed to store a changed page. The system may drop it, and read its old content again."""


class WriteBack:
    """A thread that writes a store's changed pages to the disk. Except on Linux, it does nothing.

    Create it in the thread that changes the store: the bytes that this thread writes make a pass due.

    Args:
        file: the store's file. A snapshot may replace it at any time.
        applied_index: returns how far the store has applied the log.
        on_lost: called in the thread, which then ends, if the disk has failed to store a page. The system
            reports that only once, so the next start would not notice it.
    """

    def __init__(
        self, file: Path, applied_index: Callable[[], int], on_lost: Callable[[PagesLost], None]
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
        written, index = 0, self._looked[1]
        while self._rest(LOOK_SECONDS):
            try:
                changed, size = changed_bytes(self._changer), self._file.stat().st_size
                applied = self._applied_index()
                if FEW_BYTES < min(changed - written, size) <= ENTRY_BYTES_MAX * (applied - index):
                    written, index = changed, applied
                    self._pass(size)
            except PagesLost as error:
                return self._on_lost(error)
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):  # these may pass
                    return _log.info("the system alone decides when to write %s: %s", self._file, error)

    def _pass(self, end: int) -> None:
        """Write the file up to `end`. Steps are large where few pages have changed."""
        offset, size = 0, STEP_BYTES_MIN
        while offset < end:
            began = time.monotonic()
            write_range(self._file, offset, size)
            taken = time.monotonic() - began
            offset += size
            size = min(2 * size, STEP_BYTES_MAX) if taken < STEP_SECONDS else max(size // 2, STEP_BYTES_MIN)
            if not self._rest(min(taken / SHARE, REST_SECONDS_MAX)):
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
    """Write the changed pages in a part of a file, without making them durable.

    Raises:
        PagesLost: the disk has failed to store a page of the file, now or earlier.
        OSError: nothing was written.
    """
    fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
    try:
        wait_for_pages(fd, offset, size, write=True)
    finally:
        os.close(fd)


def wait_for_pages(fd: int, offset: int, size: int, *, write: bool) -> None:
    """Wait for the pages of a range that are on their way to the disk. Raises like `write_range`."""
    flags = _WRITE | _WAIT_AFTER if write else _WAIT_AFTER
    if _libc().sync_file_range(fd, ctypes.c_int64(offset), ctypes.c_int64(size), flags):
        number = ctypes.get_errno()
        raise (OSError if number in _REFUSALS else PagesLost)(number, os.strerror(number))


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
