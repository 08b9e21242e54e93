"""`AbandonedJobs`: logs the jobs that a queue buries by itself, which no worker hears of."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from oarlock.library.recipes.verdicts import label_of, log_death

_log = logging.getLogger("oarlock.library")

LINES_MAX = 100
"""One command may bury all jobs of a queue, so only this many are named at once."""


class AbandonedJobs:
    """Logs the jobs that had no attempt left when a worker asked for the next one.

    Args:
        is_replaying: Whether the member has applied the running command before, and logged its jobs.
    """

    def __init__(self, is_replaying: Callable[[], bool]) -> None:
        self._is_replaying = is_replaying
        self._loop, self._context = asyncio.get_running_loop(), copy_context()
        self._named: list[tuple[str, int]] = []
        self._count = 0

    def note(self, entry: Any) -> None:
        """Note the entry of a queue that the running command has buried."""
        if self._is_replaying():
            return
        if not self._count:  # The program's handlers must not run in the middle of a command.
            self._loop.call_soon(self._write, context=self._context)
        self._count += 1
        if len(self._named) < LINES_MAX:
            with suppress(Exception):  # The item's `__repr__` must not change the outcome of a command.
                self._named.append((label_of(getattr(entry, "job", 0), entry.item), entry.attempts))

    def _write(self) -> None:
        named, others = self._named, self._count - len(self._named)
        self._named, self._count = [], 0
        for label, attempt in named:
            log_death(label, attempt, "no attempt is left, usually because its worker has died or hung")
        if others:
            _log.error("%d more jobs are dead, and are kept as dead letters", others)
