"""Close inherited files and sockets in forked children.

A forked child, such as a worker of `multiprocessing`, starts with a copy of every descriptor of its parent.
If a member is killed but a child survives, the child still holds the port and the data directory's lock, so
the member cannot restart. The surviving child also keeps the peer connections open, so the other members do
not detect the failure.
"""

import os
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    import asyncio


class _Socket(Protocol):
    def fileno(self) -> int: ...


_CAN_FORK = hasattr(os, "register_at_fork")
"""Whether the system has fork. Windows has no fork, and its sockets are not file descriptors."""
_private: dict[int, tuple[tuple[int, int], _Socket | None]] = {}
"""The device and inode of each registered descriptor, to detect when a descriptor number is reused.

On macOS, both are 0 for every TCP socket, so its object is kept too: that knows whether it was closed.
"""
_process = os.getpid()
"""The process that opened the descriptors in `_private`."""


def keep_from_children(file: int | _Socket) -> None:
    """Register a descriptor or socket to be closed in every child process, immediately after the fork."""
    if _CAN_FORK:
        close_inherited()
        descriptor, socket = (file, None) if isinstance(file, int) else (file.fileno(), file)
        identity = _identity(descriptor)
        _private[descriptor] = identity, None if any(identity) else socket


def keep_connection_from_children(transport: asyncio.BaseTransport) -> None:
    """Make forked children close the socket of a connection, if the connection has a real socket."""
    socket = transport.get_extra_info("socket")
    if socket is not None:
        keep_from_children(socket)


def _identity(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_dev, found.st_ino


def close_inherited() -> None:
    """Close the descriptors registered with `keep_from_children`, if this process is a forked child.

    This function runs as an at-fork handler. A program that forks in C, as uWSGI does, bypasses at-fork
    handlers.

    The child does not unlock files or shut down sockets, because that would also affect the parent. The
    descriptors are redirected to /dev/null, because inherited Python objects may still write to these
    descriptors or close them.
    """
    global _process, _private
    if _process == os.getpid():
        return
    inherited, _private, _process = _private, {}, os.getpid()
    try:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        null = -1  # too many open files: the descriptors are closed without a replacement
    for descriptor, (identity, socket) in inherited.items():
        try:
            if _identity(descriptor) != identity or (socket is not None and socket.fileno() != descriptor):
                continue
            if null < 0:
                os.close(descriptor)
            else:
                os.dup2(null, descriptor, inheritable=False)
        except OSError:
            continue  # it was closed before the fork
    if null >= 0:
        os.close(null)


if _CAN_FORK:
    os.register_at_fork(after_in_child=close_inherited)
