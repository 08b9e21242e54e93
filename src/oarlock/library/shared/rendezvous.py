"""Finds or starts the process that runs a member with ``shared=True``.

The data directory has two files for finding the process::

    SHARED    locked with flock by the member's process as long as it exists
    SOCKET    its listening socket, or a symlink to it if this path is too long for a socket

A worker that can lock SHARED knows that no member's process exists. The worker that holds the lock creates
the socket and starts the member's process. The new process inherits both the socket and the lock, so no other
worker can take the lock in between. If the process is killed, SOCKET remains, and the next start replaces it.
"""

import asyncio
import os
import socket
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from oarlock.errors import DataDirError, UsageError
from oarlock.host.concurrency.threads import unpatched
from oarlock.host.forks import keep_from_children
from oarlock.host.interpreter import find_interpreter
from oarlock.host.unix import fcntl
from oarlock.storage import RealFiles
from oarlock.storage.datadir import reason_of

_PATH_BYTES_MAX = 100
"""Longest path of a socket. Linux allows 107 bytes, and other systems a few less."""
_POLL_SECONDS = 0.02
_BACKLOG = 1024
"""Number of workers that can wait for a member that is still starting."""

_PROGRAM = (
    "import os, sys; os.fork() and os._exit(0); os.setsid(); "
    "os.closerange(3, int(sys.argv[2])); "
    "os.closerange(int(sys.argv[3]) + 1, min(os.sysconf('SC_OPEN_MAX'), 1 << 20)); "  # macOS has no cap
    "sys.path[:] = sys.argv[4:]; from oarlock.library.shared.process import main; main()"
)
"""Starts the member's process as a daemon, because the worker might exit or wait for its children.
The process has its own POSIX session, so Ctrl-C reaches only the workers; the member exits after them."""


async def connect(directory: Path, start: bytes) -> socket.socket:
    """Connect to the process of the member in a data directory. Start the process if necessary.

    Args:
        start: The encoded `Start` for the new process.

    Raises:
        DataDirError: The directory cannot be used.
        UsageError: No process can be started.
    """
    try:
        while (connection := _try_to_connect(directory)) is None:
            if not await asyncio.to_thread(_start_if_none_runs, directory, start):
                await asyncio.sleep(_POLL_SECONDS)  # the process is starting or exiting
    except OSError as error:
        raise DataDirError(
            f"{directory}: processes cannot share a member here: {reason_of(error)}"
        ) from error
    return connection


def socket_path(directory: Path) -> str:
    """Return the address of the member's socket. Raises `OSError`."""
    path = directory / "SOCKET"
    return os.readlink(path) if path.is_symlink() else os.fspath(path)


def remove_socket(directory: Path) -> None:
    """Remove the socket of a process that has exited, or is about to."""
    path = directory / "SOCKET"
    with suppress(FileNotFoundError):
        if path.is_symlink():
            target = Path(os.readlink(path))
            with suppress(OSError):  # the temporary directory has been cleaned up
                target.unlink(missing_ok=True)  # asyncio removes it, too
                target.parent.rmdir()
        path.unlink()


def _try_to_connect(directory: Path) -> socket.socket | None:
    """Return a connection, or None if no process is listening."""
    path = directory / "SOCKET"
    connection = socket.socket(socket.AF_UNIX)
    try:
        if os.path.lexists(path):
            connection.setblocking(False)
            connection.connect(socket_path(directory))
            return connection
    except FileNotFoundError, ConnectionRefusedError, BlockingIOError:
        pass  # the process was killed or is exiting, or the backlog is full
    except BaseException:
        connection.close()
        raise
    connection.close()
    return None


def _start_if_none_runs(directory: Path, start: bytes) -> bool:
    """Start the member's process, unless one exists. Return whether it was started."""
    RealFiles().make_dir(directory)
    with ExitStack() as stack:
        lock = os.open(directory / "SHARED", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        stack.callback(os.close, lock)
        keep_from_children(lock)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        listener = stack.enter_context(_listen(directory))
        try:
            _spawn(directory, start, lock, listener.fileno())
        except (OSError, UsageError) as error:
            raise UsageError(f"a shared Replica cannot start the member's process: {error}") from None
    return True


def _spawn(directory: Path, start: bytes, lock: int, listener: int) -> None:
    """Start the member's process. Avoids gevent's `subprocess`, which only works in the main thread."""
    python = find_interpreter()
    reading, writing = os.pipe()
    with open(reading, "rb") as output, suppress(BrokenPipeError), open(writing, "wb") as pipe:
        keep_from_children(writing)
        first = max(lock, listener, reading, 2) + 1
        arguments = [str(directory), str(first), str(first + 1), *map(str, sys.path)]
        child = unpatched("os", "posix_spawn")(
            python,
            [python, *["-O"] * sys.flags.optimize, "-c", _PROGRAM, *arguments],
            dict(os.environ),
            file_actions=[
                (os.POSIX_SPAWN_DUP2, lock, first),
                (os.POSIX_SPAWN_DUP2, listener, first + 1),
                (os.POSIX_SPAWN_DUP2, reading, 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
            ],
            setsigmask=(),
        )
        output.close()
        with suppress(ChildProcessError):  # the program reaps all children
            if code := os.waitstatus_to_exitcode(unpatched("os", "waitpid")(child, 0)[1]):
                raise UsageError(f"{python} exited with code {code}")
        pipe.write(start)


def _listen(directory: Path) -> socket.socket:
    """Create the socket, which only this user can open."""
    remove_socket(directory)
    path = address = directory / "SOCKET"
    if len(os.fsencode(path)) > _PATH_BYTES_MAX:
        address = Path(tempfile.mkdtemp(prefix="oarlock-")) / "SOCKET"
        path.symlink_to(address)
    listener = socket.socket(socket.AF_UNIX)
    try:
        keep_from_children(listener.fileno())
        listener.bind(os.fspath(address))
        address.chmod(0o600)  # before `listen`, so that no other user can connect
        listener.listen(_BACKLOG)
    except BaseException:
        listener.close()
        raise
    return listener
