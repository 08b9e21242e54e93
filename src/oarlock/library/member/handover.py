"""Waits for a data directory that the previous process of a program has not released yet.

On reload, a web server starts the new worker while the old worker is still finishing its requests. If the new
worker failed instead of waiting, gunicorn would shut down.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from oarlock.errors import DataDirError

HANDOVER_SECONDS = 35.0
"""gunicorn and Kubernetes give a process 30 seconds to exit."""
_POLL_SECONDS = 0.05

_log = logging.getLogger("oarlock.library")


async def when_released[T](directory: Path | None, start: Callable[[], Awaitable[T]]) -> T:
    """Start a member, retrying for a while if another process has locked its data directory."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + HANDOVER_SECONDS
    logged = False
    while True:
        try:
            return await start()
        except DataDirError as error:
            if directory is None or not _is_locked(error) or _is_ours(directory) or loop.time() >= deadline:
                raise
            if not logged:
                _log.warning("waiting up to %g s for the data directory: %s", HANDOVER_SECONDS, error)
                logged = True
        await asyncio.sleep(_POLL_SECONDS)


def _is_locked(error: BaseException | None) -> bool:
    while isinstance(error, DataDirError):
        error = error.__cause__ or error.__context__
    return isinstance(error, BlockingIOError)


def _is_ours(directory: Path) -> bool:
    """Whether this process holds the lock itself, so that waiting is pointless."""
    with suppress(OSError, ValueError):
        return int((directory / "LOCK").read_bytes()) == os.getpid()
    return False
