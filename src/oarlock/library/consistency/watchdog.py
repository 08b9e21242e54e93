"""`Watchdog`: logs slow commands with their stack traces.

Commands run on the event loop, so only another thread can report a command that hangs.
"""

import logging

from oarlock.host.concurrency.threads import stack_of, start_thread, unpatched
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.execution.failures import skip_advice
from oarlock.machine.values.calls import decode_call
from oarlock.machine.versions import SWITCH

_log = logging.getLogger("oarlock.library")

SLOW_SECONDS = 1.0
"""A command is reported after this time, and again each time its duration has quadrupled."""


class Watchdog:
    """Watches the commands that the current thread applies, until `close`."""

    def __init__(self, machine: MachineAdapter) -> None:
        self._machine = machine
        self._watched = unpatched("_thread", "get_ident")()
        self._open = unpatched("_thread", "allocate_lock")()
        self._open.acquire()
        start_thread(self._watch, "oarlock-watchdog")

    def close(self) -> None:
        self._open.release()

    def _watch(self) -> None:
        seen, seconds, due = None, 0.0, SLOW_SECONDS
        while not self._open.acquire(timeout=SLOW_SECONDS / 2):
            command = self._machine.running
            if command is None or command is not seen:
                seen, seconds, due = command, 0.0, SLOW_SECONDS
                continue
            seconds += SLOW_SECONDS / 2
            if seconds >= due:
                due *= 4
                self._report(command, seconds)

    def _report(self, command: Command, seconds: float) -> None:
        stack = stack_of(self._watched)
        if (name := decode_call(command.data).name) == SWITCH:  # An upgrade cannot be skipped.
            _log.warning(
                "an upgrade has run for %g s, and this member's calls wait for it\n%s", seconds, stack
            )
        elif not self._machine.execution.replay_runs_code:
            _log.warning(
                "the entry at index %d has blocked this member for %g s\n%s", command.index, seconds, stack
            )
        else:
            _log.error(
                "the command %r at index %d has run for %g s, and is blocking this member. %s\n%s",
                *(name, command.index, seconds, skip_advice(command), stack),
            )
