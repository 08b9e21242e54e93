"""Makes files and their names durable, also on macOS, where fsync leaves data in the disk's cache."""

import errno
import os
import sys
from pathlib import Path

from oarlock.host.concurrency.threads import unpatched
from oarlock.host.descriptors import with_descriptor
from oarlock.host.unix import fcntl

if sys.platform == "win32":
    from oarlock.host import windows_files
    from oarlock.host.files import patiently

FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
"""The fcntl that also flushes the disk's cache on macOS, with all that was fsynced before."""
NOT_SUPPORTED = frozenset({errno.EOPNOTSUPP, errno.ENOTSUP, errno.EINVAL, errno.ENOTTY, errno.ENOSYS})
"""Errno values for an unsupported system call, which fails without side effects."""


def sync(fd: int) -> None:
    """Make a file, or the names in a directory, durable. On Windows, it has to be open for writing."""
    if sys.platform == "win32":
        return windows_files.sync(fd)
    if FULL_SYNC is not None:
        try:
            fcntl.fcntl(fd, FULL_SYNC)
            return
        except OSError as error:
            if error.errno not in NOT_SUPPORTED:
                raise  # never retry a sync: it would succeed although data was lost
    os.fsync(fd)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable."""
    if sys.platform == "win32":
        # Only opening the directory can fail with these errors, so no sync is repeated.
        return patiently(lambda: windows_files.sync_directory(path), path, windows_files.HELD)
    fd = with_descriptor(lambda: os.open(path, os.O_RDONLY | os.O_DIRECTORY))
    try:
        sync(fd)
    finally:
        # gevent would close it later, and could then fail another thread's call for the same number.
        unpatched("os", "close")(fd)


def sync_name(path: Path) -> None:
    """Make the name of a user's file durable, unless its directory is unreadable or cannot be synced."""
    try:
        sync_directory(path.parent)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EPERM, *NOT_SUPPORTED):
            raise
