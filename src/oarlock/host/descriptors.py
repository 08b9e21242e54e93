"""Raises the limit on file descriptors, keeps some in reserve, and waits when none is available."""

import asyncio
import errno
import logging
import sys
import time
from collections.abc import Callable
from contextlib import suppress

_log = logging.getLogger(__name__)

EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE})
"""Errno values for descriptor exhaustion. A call that fails with such an errno has no effect."""
RESERVE = 256
"""Number of descriptors reserved for files and peer connections: at most a quarter of the limit."""
RETRY_SECONDS = 0.05
_SOFT_LIMITS = (1 << 20, 10_240)
"""Soft limits to try: the usual maximums of Linux and of macOS, which reports an infinite hard limit."""


def raise_limit() -> None:
    """Raise the soft limit of open files to the hard limit, as Go programs such as etcd do."""
    try:
        import resource
    except ImportError:  # Windows has no such limit.
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for enough in _SOFT_LIMITS:
        wanted = enough if hard == resource.RLIM_INFINITY else min(enough, hard)
        with suppress(OSError, ValueError):
            if soft != resource.RLIM_INFINITY and soft < wanted:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return


def is_in_reserve(connection: asyncio.BaseTransport) -> bool:
    """Return whether a new connection uses one of the reserved descriptors.

    The kernel always allocates the lowest free descriptor, so the highest numbers can be reserved without
    counting open files.
    """
    socket, limit = connection.get_extra_info("socket"), open_files_max()
    return socket is not None and bool(socket.fileno() >= limit - min(RESERVE, limit // 4))


def open_files_max() -> int:
    """Return the limit on this process's descriptors, or a huge number if there is none."""
    try:
        import resource
    except ImportError:  # Windows
        return sys.maxsize
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit


def with_descriptor[Result](call: Callable[[], Result]) -> Result:
    """Run a call that opens a descriptor, and retry while descriptors are exhausted.

    If the caller runs on an event loop, the `OSError` is raised without a retry, because waiting would keep
    the loop from closing connections.
    """
    warned = False
    while True:
        try:
            return call()
        except OSError as error:
            if error.errno not in EXHAUSTED or asyncio._get_running_loop() is not None:
                raise
            if not warned:
                warned = True
                _log.warning(
                    "%s: waiting for a free file descriptor. Raise the limit of open files (ulimit -n)", error
                )
        time.sleep(RETRY_SECONDS)
