"""`now`: returns the time of the running command, which is the same on every member."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from oarlock.errors import UsageError


class CommandClock:
    """Exposes the timestamp of the current log entry to the commands of one state machine.

    Attributes:
        milliseconds: The running command's time on the cluster clock, or None outside a command.
    """

    __slots__ = ("milliseconds",)

    def __init__(self, milliseconds: int | None = None) -> None:
        self.milliseconds = milliseconds

    @contextmanager
    def running(self) -> Iterator[None]:
        """Make this the clock that `now` reads."""
        before = _current.set(self)
        try:
            yield
        finally:
            self.milliseconds = None
            _current.reset(before)


_current: ContextVar[CommandClock | None] = ContextVar("oarlock_command_clock", default=None)


def now() -> float:
    """Return the time of the running command in seconds, on the cluster clock.

    The leader stamps this time on the command's log entry, so it is the same on every member and on replay,
    and never decreases. It counts the seconds for which the cluster has had a leader since bootstrap, with
    millisecond resolution. It is not wall-clock time: use it for timeouts and intervals.

    Raises:
        UsageError: No command is running.
    """
    clock = _current.get()
    if clock is None or clock.milliseconds is None:
        raise UsageError(
            "oarlock.now() is the time of a command, and no command is running: call it in an "
            "@oarlock.command method or, in a unit test, inside `with oarlock.machine.at(seconds):`"
        )
    return clock.milliseconds / 1000


@contextmanager
def at(seconds: float) -> Iterator[None]:
    """Set the time for commands that a unit test calls without a replica: ``with at(5.0): locks.acquire(…)``.

    Raises:
        UsageError: Called inside a command, whose time is fixed by its log entry.
    """
    clock = _current.get()
    if clock is not None and clock.milliseconds is not None:
        raise UsageError("a command cannot change its time, which must be the same on every member")
    with CommandClock(round(seconds * 1000)).running():
        yield
