"""`CommandWatch`: reports a slow command on the leader, and ends one that keeps others waiting for too long.

A command that is no longer wanted fails at its next statement. If it runs none, it gets an exception in its
thread. That cannot reach a command that waits in a system call, so its member has to stop.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable

from oarlock.machine.execution.on_leader.executor import Batch, Executor
from oarlock.runtime.command_thread import CommandThread

_log = logging.getLogger("oarlock.runtime")

WARNING_SECONDS = 1.0
"""A command is reported after this time, and again each time its duration has quadrupled."""
UNHEALTHY_SECONDS = 30.0
"""A member is unhealthy while one command has run for this long."""
_INTERRUPT_SECONDS, GIVE_UP_SECONDS = 1.0, 5.0
"""How long a command has to reach its next statement, and how long to end at all."""


class CommandWatch:
    """Follows one batch that takes long. Only its last command can be the cause.

    Args:
        limit: See `RuntimeLimits.command_timeout`.
    """

    def __init__(
        self, thread: CommandThread[Batch], executor: Executor, clock: Callable[[], float], limit: float
    ) -> None:
        self._thread, self._executor, self._clock, self._limit = thread, executor, clock, limit
        self._began, self._patience = clock(), WARNING_SECONDS
        self._delays_since = self._ending_since = math.inf

    @property
    def seconds(self) -> float:
        return self._clock() - self._began

    @property
    def is_ending(self) -> bool:
        return self._ending_since < math.inf

    def warn_if_due(self) -> None:
        if self.seconds > self._patience:
            text = "%s has run for %g s, and other commands wait for it\n%s"
            _log.warning(text, self._executor.running, self._patience, self._thread.stack())
            self._patience *= 4

    def interrupt_if_abandoned(self) -> None:
        """Interrupt a long command whose outcome is discarded anyway, as on a deposed leader.

        If that fails, the member still waits for the limit before it stops.
        """
        if self._executor.should_stop and self._executor.is_in_command and self.seconds >= GIVE_UP_SECONDS:
            self._thread.interrupt()

    def is_overdue(self, delays_others: Callable[[], bool]) -> bool:
        """Whether a command has kept others waiting for the limit. An upgrade has none."""
        if not self._executor.is_in_command:
            return False
        if self._delays_since == math.inf and delays_others():
            self._delays_since = self._clock()
        return self._clock() >= self._delays_since + self._limit

    def overdue_error(self) -> TimeoutError:
        return TimeoutError(
            f"{self._executor.running} was undone, because it had kept other commands waiting for "
            f"{self._limit:g} s: correct it, or raise RuntimeLimits.command_timeout. It was at\n"
            f"{self._thread.stack()}"
        )

    def end(self) -> None:
        """Begin to end the batch, whose outcome is then discarded."""
        self._executor.should_stop, self._ending_since = True, self._clock()

    def insist(self) -> bool:
        """Go on ending the batch. Return False if that has failed."""
        seconds = self._clock() - self._ending_since
        if seconds >= _INTERRUPT_SECONDS and (self._executor.is_in_command or self._executor.is_upgrading):
            self._thread.interrupt()
        return seconds < GIVE_UP_SECONDS
