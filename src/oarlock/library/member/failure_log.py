"""`FailureLog`: reports those exceptions of commands and queries that look like bugs.

A program refuses a call with a `raise` statement, and knows what it has changed by then. Any other
exception has struck at a place that the program has not chosen.
"""

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from inspect import unwrap
from traceback import format_tb
from types import TracebackType

import msgspec

from oarlock.errors import CommandFailed
from oarlock.host.escaping import one_line
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import is_known_library
from oarlock.machine.analysis.uses import is_at_raise
from oarlock.machine.declare import queries_of
from oarlock.machine.execution.causes import text_of
from oarlock.machine.recent_commands import CommandRecord

_log = logging.getLogger("oarlock.library")

QUIET_SECONDS = 60.0
"""How long further failures of a method in the same line are only counted."""
_TEXT_MAX = 500
"""An exception's message may quote an argument of any size."""
_NOT_UNDONE = (
    ". Commands are not undone, so its earlier changes remain: let the command validate its input before it "
    "changes the state, and refuse bad input with `raise`"
)

BUG_REPORT = "_oarlock_bug"
"""The attribute with the `BugReport`, or None, of an exception that another process has raised."""

_Place = tuple[str, bytes, int]
"""A method's name, and a line of the program. So the program's size bounds the number of places."""


class BugReport(msgspec.Struct, frozen=True):
    """A query's unexpected exception, on its way from a reader to the member's log."""

    place: _Place
    text: str
    frames: str


class BugFinder:
    """Finds the line at which an exception has struck unexpectedly."""

    def __init__(self, machine: MachineAdapter) -> None:
        self._is_of_program = machine.causes.is_of_program
        self._queries = {
            getattr(unwrap(query), "__code__", None): query.__name__
            for each in (machine.backend.machine, *machine.parts)
            for query in queries_of(type(each))
        }

    def place_in_command(self, name: str, error: BaseException) -> _Place | None:
        return None if (line := self._unexpected_line(error)) is None else _place_of(name, line)

    def place_in_query(self, error: BaseException) -> _Place | None:
        if (line := self._unexpected_line(error)) is None:
            return None
        codes = (each.tb_frame.f_code for each in _frames(error))
        name = next(filter(None, map(self._queries.get, codes)), line.tb_frame.f_code.co_qualname)
        return _place_of(name, line)

    def report_of_query(self, error: BaseException) -> BugReport | None:
        if (place := self.place_in_query(error)) is None:
            return None
        shown = _shown(error)
        frames = "".join(format_tb(shown.__traceback__)).encode(errors="backslashreplace").decode()
        return BugReport(place, str(shown), frames.rstrip())

    def _unexpected_line(self, error: BaseException) -> TracebackType | None:
        """Return the program's last line in an exception's traceback, unless it has meant to raise it."""
        frames = _frames(error)
        own = [each for each in frames if self._is_of_program(_module_of(each))]
        if not own:
            # A library's decorator may raise after the method has run. A battery's own command has no such
            # line, and changes nothing if it fails.
            return next((each for each in frames if not is_known_library(_module_of(each))), None)
        is_refusal = own[-1] is frames[-1] and is_at_raise(own[-1])
        return None if is_refusal and not isinstance(error, AssertionError | NotImplementedError) else own[-1]


class FailureLog:
    """A `FailureObserver` that logs the unexpected exceptions of the methods that one member runs.

    Listeners get a `Gap` for each such command that was not undone.

    Args:
        replayed: Returns the index up to which the member has applied the commands before, and logged them.
    """

    def __init__(self, machine: MachineAdapter, replayed: Callable[[], int]) -> None:
        self._machine, self._bugs = machine, BugFinder(machine)
        self._replayed = replayed
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._quiet_until: dict[_Place, float] = {}
        self._omitted: Counter[_Place] = Counter()

    def attach(self) -> None:
        """Begin to receive the failures of the state machine."""
        self._machine.report_failures_to(self)

    def note_failed_command(self, name: str, index: int, error: BaseException) -> None:
        """Report an exception that a command has just raised, unless it is a refusal."""
        if (place := self._bugs.place_in_command(name, error)) is None:
            return
        if (recent := self._machine.recent) is not None:
            why = f"the command {name} failed with {type(error).__name__}, and may have changed the state"
            recent.add(CommandRecord.of_failure(self._machine.extensions.epoch.number + index, why))
        if index > self._replayed():
            self._log_or_count(place, partial(_shown, error), f"command {name} at index {index}", _NOT_UNDONE)

    def note_undone_command(self, name: str, error: BaseException) -> None:
        if (place := self._bugs.place_in_command(name, error)) is not None:
            self._log_or_count(place, partial(_shown, error), f"command {name}", ". It was undone")

    def note_failed_query(self, error: BaseException) -> None:
        if (report := vars(error).get(BUG_REPORT)) is not None:
            self._log_or_count(
                report.place, partial(_shown_from_reader, report), f"query {report.place[0]}", ""
            )
        elif (place := self._bugs.place_in_query(error)) is not None:
            self._log_or_count(place, partial(_shown, error), f"query {place[0]}", "")

    def _log_or_count(self, place: _Place, shown: Callable[[], CommandFailed], call: str, then: str) -> None:
        """Log that a call has failed, and what follows from that, unless this was logged a moment ago."""
        now = self._loop.time()
        if now < self._quiet_until.get(place, now):
            self._omitted[place] += 1
            return
        self._quiet_until[place] = now + QUIET_SECONDS
        # The program's handlers and filters must not run in the middle of a batch, in the commands' context.
        write = partial(_write, call, shown(), self._omitted.pop(place, 0), then)
        with suppress(RuntimeError):  # The event loop has been closed.
            self._loop.call_soon_threadsafe(write, context=self._context)


def _place_of(name: str, line: TracebackType) -> _Place:
    return name, os.fsencode(line.tb_frame.f_code.co_filename), line.tb_lineno


def _shown(error: BaseException) -> CommandFailed:
    # A handler would print the messages of the exception and of its causes with their line breaks.
    text = one_line(f"{type(error).__name__}: {text_of(error)}"[:_TEXT_MAX])
    first = next(each for each in _frames(error) if not is_known_library(_module_of(each)))
    return CommandFailed(text).with_traceback(first)


def _shown_from_reader(report: BugReport) -> CommandFailed:
    error = CommandFailed(report.text)
    error.add_note(f"Traceback in a reader process (most recent call last):\n{report.frames}")
    return error


def _write(call: str, error: CommandFailed, omitted: int, then: str) -> None:
    more = f" ({omitted:,} more times since the last report)" if omitted else ""
    _log.error("the %s failed with %s%s%s", call, error, more, then, exc_info=error)


def _frames(error: BaseException) -> list[TracebackType]:
    """Return the entries of an exception's traceback, beginning with the outermost call."""
    frames, frame = [], error.__traceback__
    while frame is not None:
        frames.append(frame)
        frame = frame.tb_next
    return frames


def _module_of(frame: TracebackType) -> str:
    return str(frame.tb_frame.f_globals.get("__name__"))
