"""File descriptors: raise their limit, keep some in reserve, and wait if there are none."""

from __future__ import annotations

import asyncio
import errno
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

_log = logging.getLogger(__name__)
Result = TypeVar("Result")

EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE})
"""Error numbers of a call that found no free descriptor. Such a call has done nothing."""
RESERVE = 256
"""Descriptors that clients cannot take, for files and peers. At most a quarter of the limit is reserved."""
RETRY_SECONDS = 0.05
_ENOUGH = (1 << 20, 10_240)
"""Soft limits to try: Linux's usual maximum, and that of macOS, whose hard limit is infinite."""


def raise_limit() -> None:
    """Raise the soft limit of open files to the hard limit, as Go programs such as etcd do."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for enough in _ENOUGH:
        wanted = enough if hard == resource.RLIM_INFINITY else min(enough, hard)
        with suppress(OSError, ValueError):
            if soft != resource.RLIM_INFINITY and soft < wanted:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return


def is_in_reserve(connection: asyncio.BaseTransport) -> bool:
    """Return whether a new connection has taken a descriptor of the reserve.

    The system hands out the lowest free number. So the reserve consists of the highest numbers, and nothing
    has to be counted.
    """
    socket = connection.get_extra_info("socket")
    if socket is None:
        return False
    try:
        import resource
    except ImportError:  # Windows
        return False
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return limit != resource.RLIM_INFINITY and bool(socket.fileno() >= limit - min(RESERVE, limit // 4))


def with_descriptor(call: Callable[[], Result]) -> Result:
    """Return the result of a call that needs a descriptor. If there is none, wait, as for a slow disk.

    An event loop does not wait, and gets the `OSError`: it may have to close connections first.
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
