"""`CommandWatch`: reports a slow command on the leader, and ends one that keeps others waiting for too long.

The statements of a command that is no longer wanted fail, including the one that is running. If the command
goes on, it gets an exception in its thread. That cannot reach a command that waits in a system call, and is
not safe without the GIL. The member then has to stop.
"""

import logging
import math
from collections.abc import Callable

from oarlock.library.sequencing.command_thread import CommandThread
from oarlock.machine.backends.entries import OVERDUE
from oarlock.machine.execution.on_leader.executor import Batch, Executor, RunningCommand

_log = logging.getLogger("oarlock.runtime")

WARNING_SECONDS = 1.0
"""A command is reported after this time, and again each time its duration has quadrupled."""
UNHEALTHY_SECONDS = 30.0
"""A member is unhealthy while one command has run for this long."""
INTERRUPT_SECONDS = 1.0
"""How long an interrupted command may go on before it gets an exception."""
GIVE_UP_SECONDS = 5.0
"""How long an interrupted command may go on before its member gives up, and stops."""
_STEP_SECONDS_MAX = 0.05
"""Only this much of the time between two interrupts counts toward that period. For the rest, the process
was paused, and the command has had no chance to end."""


class CommandWatch:
    """Follows one batch that takes long.

    Args:
        limit: See `RuntimeLimits.command_timeout`.
    """

    def __init__(
        self, thread: CommandThread[Batch], executor: Executor, clock: Callable[[], float], limit: float
    ) -> None:
        self._thread, self._executor, self._clock, self._limit = thread, executor, clock, limit
        self._began, self._patience = clock(), WARNING_SECONDS
        self._delaying: RunningCommand | None = None
        self._delays_since = self._ending_since = self._insisted_at = math.inf
        self._ending_seconds = 0.0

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
        """Interrupt a batch whose outcome is discarded anyway, as on a deposed leader.

        If the batch goes on regardless, the member does not stop before `command_timeout` has passed.
        """
        if self._executor.should_stop:
            self._executor.interrupt(raises=self._executor.is_in_command and self.seconds >= GIVE_UP_SECONDS)

    def overdue_command(self, delays_others: Callable[[], bool]) -> RunningCommand | None:
        """Return the running command if it has kept others waiting for too long. Upgrades have no limit."""
        if (command := self._executor.current) is None:
            return None
        if command is not self._delaying:
            if not delays_others():
                return None
            self._delaying, self._delays_since = command, self._clock()
        return command if self._clock() >= self._delays_since + self._limit else None

    def overdue_error(self) -> TimeoutError:
        return TimeoutError(
            f"{self._executor.running} {OVERDUE} for {self._limit:g} s: correct it, or raise "
            f"RuntimeLimits.command_timeout. It was at\n{self._thread.stack()}"
        )

    def end(self) -> None:
        """Begin to end the batch, whose outcome is then discarded."""
        self._executor.should_stop = True
        self._ending_since = self._insisted_at = self._clock()

    def insist(self) -> bool:
        """Interrupt the batch after `end`. Return False once it has had `GIVE_UP_SECONDS` to stop."""
        before, self._insisted_at = self._insisted_at, self._clock()
        self._ending_seconds += min(self._insisted_at - before, _STEP_SECONDS_MAX)
        self._executor.interrupt(raises=self._insisted_at - self._ending_since >= INTERRUPT_SECONDS)
        return self._ending_seconds < GIVE_UP_SECONDS
