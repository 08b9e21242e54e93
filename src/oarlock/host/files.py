"""Opens, renames and deletes files by the rules of Unix, on every system.

On Windows, a file that another program has open may refuse all three. Virus scanners and indexers hold files
for a moment, so each function here then tries again for `HELD_SECONDS`, unless it runs on an event loop.
"""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import sys
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TypeVar

from oarlock.host.unix import fcntl

if sys.platform == "win32":
    from oarlock.host import windows_files as _windows

    positional = _windows
else:
    positional = os
"""The module that has `pread`, `pwrite` and `ftruncate`."""

T = TypeVar("T")

HELD_SECONDS = 10.0
"""How long a call waits for a file that another program holds. PostgreSQL waits as long for a rename."""
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.002, 0.1


def _once_released(call: Callable[[], T], errors: Collection[int]) -> T:
    """Run a call, and repeat it while it fails with one of these errors of Windows."""
    deadline, pause = time.monotonic() + HELD_SECONDS, _PAUSE_SECONDS_MIN
    while True:
        try:
            return call()
        except OSError as error:
            may_wait = asyncio._get_running_loop() is None and time.monotonic() < deadline
            if getattr(error, "winerror", None) not in errors or not may_wait:
                raise
        time.sleep(pause)
        pause = min(2 * pause, _PAUSE_SECONDS_MAX)


def open_descriptor(path: Path, flags: int, mode: int = 0o600) -> int:
    """Like `os.open`. On Windows, `mode` has no effect: a new file has the permissions of its directory."""
    if sys.platform == "win32":
        return _once_released(lambda: _windows.open_descriptor(path, flags), _windows.HELD)
    return os.open(path, flags, mode)


def replace(source: Path, target: Path) -> None:
    """Like `os.replace`. On Windows, the target must not be open, or be a directory."""
    if sys.platform == "win32":
        _once_released(lambda: _windows.replace(source, target), _windows.POSSIBLY_HELD)
    else:
        os.replace(source, target)


def remove(path: Path) -> None:
    """Like `os.unlink`."""
    if sys.platform == "win32":
        _once_released(lambda: _windows.remove(path), _windows.HELD)
    else:
        os.unlink(path)


def remove_tree(path: Path) -> None:
    """Like `shutil.rmtree`."""
    if sys.platform == "win32":
        _once_released(lambda: shutil.rmtree(path), _windows.POSSIBLY_HELD)
    else:
        shutil.rmtree(path)


def list_directory(path: Path) -> list[str]:
    """Like `os.listdir`, without the deleted files that Windows lists until they are closed."""
    if sys.platform == "win32":
        return [name for name in os.listdir(path) if not name.endswith(_windows.DELETED)]
    return os.listdir(path)


def try_lock(fd: int) -> bool:
    """Lock a file until `close_locked` or the end of the process. Return False if it is locked already."""
    if sys.platform == "win32":
        return _windows.try_lock(fd)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno not in (errno.EAGAIN, errno.EACCES):
            raise
        return False
    return True


def close_locked(fd: int) -> None:
    """Close a descriptor, and release its lock."""
    if sys.platform == "win32":
        _windows.unlock(fd)
    os.close(fd)
