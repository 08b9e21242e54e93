"""`now`: returns the time of the running command, which is the same on every member."""

import math
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.blocks import block

SECONDS_MAX = 24 * 60 * 60.0
"""The maximum lease duration of a lock or of a task in a work queue."""


class CommandClock:
    """Exposes the timestamp of the current log entry to the commands of one state machine.

    Attributes:
        milliseconds: The running command's time on the cluster clock, or None outside a command.
        extensions: The state machine's `Extensions`, or None in a unit test.
    """

    __slots__ = ("_tokens", "extensions", "milliseconds")

    def __init__(self, milliseconds: int | None = None, extensions: Any = None) -> None:
        self.milliseconds = milliseconds
        self.extensions = extensions

    def __enter__(self) -> None:
        """Install this clock as the source of `oarlock.now`."""
        self._tokens = _current.set(self), query_clock.set(None)

    def __exit__(self, *_: object) -> None:
        self.milliseconds = None
        _current.reset(self._tokens[0])
        query_clock.reset(self._tokens[1])


class QueryClock:
    """The cluster time at which a query runs, and the time until which the query's result remains valid.

    Attributes:
        valid_until: The earliest future deadline that the query has checked with `has_passed`.
    """

    __slots__ = ("now", "valid_until")

    def __init__(self, now: float) -> None:
        self.now = now
        self.valid_until = math.inf


_current: ContextVar[CommandClock | None] = ContextVar("oarlock_command_clock", default=None)
query_clock: ContextVar[QueryClock | None] = ContextVar("oarlock_query_clock", default=None)
on_test_time: list[Callable[[float], None]] = []
"""Callbacks that receive the new time whenever a unit test sets the clock."""


def now() -> float:
    """Return the time of the running command in seconds, on the cluster clock.

    The leader timestamps each log entry, so a command's time is the same on every member and on replay, and
    never decreases. The cluster clock starts at bootstrap, advances only while the cluster has a leader, and
    has millisecond resolution. The result is not wall-clock time: use it for timeouts and intervals.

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


def deadline(seconds: float) -> float:
    """Return the cluster time `seconds` from now. Raises `UsageError`."""
    if not 0 < seconds <= SECONDS_MAX:
        raise UsageError(f"a time limit must be more than 0 s and at most a day, not {seconds} s")
    return now() + seconds


def has_passed(until: float) -> bool:
    """Return whether a deadline has passed for the running query.

    If a replicated command calls the query, the result is False, so that replaying existing log entries gives
    the same results as before.
    """
    clock = query_clock.get()
    if clock is None:
        return False
    if clock.now < until < clock.valid_until:
        clock.valid_until = until
    return until <= clock.now


def running_extensions() -> Any:
    """Return the built-in lock and TTL state of the state machine whose command is running, or None."""
    clock = _current.get()
    return None if clock is None else clock.extensions


def running_epoch() -> int:
    """Return the epoch of the running command. Lower fencing tokens were issued before a restore."""
    clock = _current.get()
    return 0 if clock is None or clock.extensions is None else int(clock.extensions.epoch.number)


@block
def at(seconds: float) -> Iterator[None]:
    """Set the time for commands that a unit test calls without a replica: ``with at(5.0): locks.acquire(…)``.

    Raises:
        UsageError: `at` was called inside a command, where the time is fixed by the log entry.
    """
    clock = _current.get()
    if clock is not None and clock.milliseconds is not None:
        raise UsageError("a command cannot change its time, which must be the same on every member")
    with CommandClock(round(seconds * 1000)):
        for callback in on_test_time:
            callback(now())
        yield
