"""Opens, renames and deletes files by the rules of Unix, on every system.

On Windows, a file that another program has open may refuse all three. Virus scanners and indexers hold files
for a moment, so the functions here try again for `HELD_SECONDS`, and then raise `FileHeld`. On an event loop,
they raise it at once, and the caller either does without the change or repeats it with `once_released`.
"""

import asyncio
import errno
import os
import shutil
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import BinaryIO, Literal

from oarlock.host.unix import fcntl

if sys.platform == "win32":
    from oarlock.host import windows_files as _windows

    positional = _windows
else:
    positional = os
"""The module that has `pread`, `pwrite` and `ftruncate`."""


HELD_SECONDS = 10.0
"""How long a call waits for a file. SQLite waits for 1.4 seconds, and PostgreSQL for up to 30."""
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.002, 0.1
_DISCARD_SECONDS = 3600.0
"""How long `discard_tree` keeps trying. A thread of this process may still be copying a large database."""

_may_wait = ContextVar("may_wait", default=True)


class FileHeld(OSError):
    """Windows has refused a call because the file is open elsewhere. The call can be repeated."""


def is_held(error: BaseException | None) -> bool:
    """Return whether an error is a `FileHeld`, or was translated from one."""
    while error is not None and not isinstance(error, FileHeld):
        error = error.__cause__ or (error.__context__ if error.__suppress_context__ else None)
    return error is not None


@contextmanager
def without_waiting() -> Iterator[None]:
    """Raise `FileHeld` at once in this block, as on an event loop."""
    token = _may_wait.set(False)
    try:
        yield
    finally:
        _may_wait.reset(token)


async def once_released[T](
    step: Callable[[], Awaitable[T]], may_repeat: Callable[[], bool] = lambda: True
) -> T:
    """Run a step on the event loop, and repeat it for a while if it fails because a file is held."""
    for _ in range(int(HELD_SECONDS / _PAUSE_SECONDS_MAX)):
        try:
            return await step()
        except Exception as error:
            if not (is_held(error) and may_repeat()):
                raise
        await asyncio.sleep(_PAUSE_SECONDS_MAX)
    return await step()


def patiently[T](call: Callable[[], T], path: Path, codes: Collection[int]) -> T:
    """Run a call, and repeat it while it fails with one of these error codes of Windows."""
    deadline, pause = time.monotonic() + HELD_SECONDS, _PAUSE_SECONDS_MIN
    while True:
        try:
            return call()
        except OSError as error:
            if getattr(error, "winerror", None) not in codes:
                raise
            if asyncio._get_running_loop() or not _may_wait.get() or time.monotonic() >= deadline:
                text = (
                    f"{path.name} seems to be open in another program ({error.strerror}). If that is a virus "
                    "scanner or a backup program, exclude this directory from it"
                )
                raise FileHeld(errno.EBUSY, text, str(path)) from error
        time.sleep(pause)
        pause = min(2 * pause, _PAUSE_SECONDS_MAX)


def open_descriptor(path: Path, flags: int, mode: int = 0o600) -> int:
    """Like `os.open`. On Windows, `mode` has no effect: a new file has the permissions of its directory."""
    if sys.platform == "win32":
        return patiently(lambda: _windows.open_descriptor(path, flags), path, _windows.HELD)
    return os.open(path, flags, mode)


def open_binary(path: Path, mode: Literal["rb", "r+b", "wb", "xb"]) -> BinaryIO:
    """Like `open`, for a file that may be renamed or deleted meanwhile."""
    return open(path, mode, opener=lambda _, flags: open_descriptor(path, flags, 0o666))


def read_bytes(path: Path) -> bytes:
    """Like `Path.read_bytes`."""
    with open_binary(path, "rb") as file:
        return file.read()


def read_range(path: Path, offset: int, size: int) -> bytes:
    """Return `size` bytes of a file, or fewer at its end. On Windows, wait if some of them are locked."""
    fd = open_descriptor(path, os.O_RDONLY)
    try:
        if sys.platform == "win32":
            return patiently(lambda: pread_all(fd, offset, size), path, _windows.HELD)
        return pread_all(fd, offset, size)
    finally:
        os.close(fd)


def pread_all(fd: int, offset: int, size: int) -> bytes:
    """Return `size` bytes of an open file, or fewer at its end."""
    pieces = []
    while size > 0 and (piece := positional.pread(fd, size, offset)):
        pieces.append(piece)
        offset += len(piece)
        size -= len(piece)
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)


@contextmanager
def kept_renamable(path: Path) -> Iterator[None]:
    """Keep other programs from holding a temporary file that the block writes and then renames.

    Otherwise, a program that opens every new file could make each attempt fail.
    """
    if sys.platform == "win32":
        with _windows.kept_renamable(path):
            yield
    else:
        yield


@contextmanager
def kept_writable(*paths: Path, create: bool = False) -> Iterator[None]:
    """Keep other programs from holding files in a way that prevents writes, even after a rename.

    This raises only `FileHeld`. A file that is missing or read-only is left to the block. Other systems open
    and create nothing, because closing a descriptor would drop SQLite's locks on its file there.
    """
    with ExitStack() as opened:
        if sys.platform == "win32":
            flags = os.O_RDWR | os.O_CREAT if create else os.O_RDWR
            for path in paths:
                try:
                    opened.callback(os.close, open_descriptor(path, flags))
                except FileHeld:
                    raise
                except OSError:
                    continue
        yield


def replace(source: Path, target: Path) -> None:
    """Like `os.replace`. On Windows, the target must not be a directory."""
    if sys.platform == "win32":
        patiently(lambda: _windows.replace(source, target), target, _windows.POSSIBLY_HELD)
    else:
        os.replace(source, target)


def remove(path: Path, *, missing_ok: bool = False) -> None:
    """Like `Path.unlink`."""
    try:
        if sys.platform == "win32":
            patiently(lambda: _windows.remove(path), path, _windows.POSSIBLY_HELD)
        else:
            os.unlink(path)
    except FileNotFoundError:
        if not missing_ok:
            raise


def remove_tree(path: Path) -> None:
    """Like `shutil.rmtree`."""
    if sys.platform == "win32":
        patiently(lambda: shutil.rmtree(path), path, _windows.POSSIBLY_HELD)
    else:
        shutil.rmtree(path)


def discard_tree(path: Path) -> None:
    """Delete a directory whose name is never used again, without waiting and without errors.

    SQLite's files cannot be deleted on Windows while they are open, so a thread finishes the job there.
    """
    shutil.rmtree(path, ignore_errors=True)
    if sys.platform == "win32" and os.path.lexists(path):
        thread = threading.Thread(target=_discard_later, args=[path.absolute()], name="oarlock-discard")
        thread.daemon = True
        with suppress(RuntimeError):  # The interpreter is exiting.
            thread.start()


def _discard_later(path: Path) -> None:
    deadline, pause = time.monotonic() + _DISCARD_SECONDS, _PAUSE_SECONDS_MIN
    while os.path.lexists(path) and time.monotonic() < deadline:
        time.sleep(pause)
        pause = min(2 * pause, HELD_SECONDS)
        shutil.rmtree(path, ignore_errors=True)


def list_directory(path: Path) -> list[str]:
    """Like `os.listdir`, without the deleted files that Windows lists until they are closed."""
    names = os.listdir(path)
    if sys.platform == "win32":
        deleted = [name for name in names if name.endswith(_windows.DELETED)]
        for name in deleted:
            with suppress(OSError):  # This only succeeds if a power cut has left the file behind.
                os.unlink(path / name)
        return [name for name in names if name not in deleted]
    return names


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
