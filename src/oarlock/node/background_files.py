"""Non-blocking writes to the small files of a data directory."""

import asyncio
import logging
from collections.abc import Awaitable
from pathlib import Path

import msgspec

from oarlock.host.concurrency.cleanups import shielded
from oarlock.machine.ports import InThread
from oarlock.storage.datadir import write_file
from oarlock.storage.files import Files

_log = logging.getLogger("oarlock.node")


async def to_completion[T](work: Awaitable[T]) -> T:
    """Wait for a worker thread even if cancelled, so that the data directory stays locked while in use."""
    running = asyncio.ensure_future(work)
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        await asyncio.wait([running])
        raise


class BackgroundFiles:
    """Writes files sequentially in a worker thread.

    Use this class only where it is acceptable to lose a file's latest update in a crash.
    """

    def __init__(self, files: Files, directory: Path, in_thread: InThread) -> None:
        self._files = files
        self._directory = directory
        self._in_thread = in_thread
        self._pending: dict[str, msgspec.Struct] = {}
        self._writing = ""
        self._task: asyncio.Task[None] | None = None
        self._closed = False

    def write(self, name: str, content: msgspec.Struct) -> None:
        """Schedule a file to be replaced. Pending writes to the same file are coalesced."""
        self._pending[name] = content
        if not self._closed and (self._task is None or self._task.done()):
            self._task = asyncio.get_running_loop().create_task(self._write_pending())

    def is_pending(self, name: str) -> bool:
        """Return whether a write to a file is scheduled or in progress."""
        return name in self._pending or name == self._writing

    async def close(self) -> None:
        """Wait for pending writes, and start no new ones."""
        self._closed = True
        if self._task is not None:
            await asyncio.wait([self._task])

    async def _write_pending(self) -> None:
        while self._pending:
            self._writing = name = next(iter(self._pending))
            try:
                await self._in_thread(write_file, self._files, self._directory, name, self._pending.pop(name))
            except OSError as error:
                _log.warning("%s: cannot write %s: %s", self._directory, name, error.strerror or error)
        self._writing = ""
