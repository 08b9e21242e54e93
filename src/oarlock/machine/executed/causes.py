"""`Causes`: takes a command's exception from the leader to the member that has the caller."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_tb

from oarlock.errors import OarlockError, UsageError, WrongVersion
from oarlock.machine.error_texts import command_failure
from oarlock.machine.executed.entries import Failed, Fault

_TEXT_MAX, _CAUSE_BYTES_MAX = 1 << 16, 1 << 18
_FRAMES_MAX = 4


class Causes:
    """Turns exceptions into data and back.

    Attributes:
        encode, decode: Convert an exception. A member uses the format of its client protocol.
    """

    def __init__(self) -> None:
        self.encode: Callable[[BaseException], bytes] = lambda error: b""
        self.decode: Callable[[bytes], BaseException | None] = lambda data: None
        self._originals: dict[Failed, deque[BaseException]] = {}
        """The exceptions of this leader's latest batch, which its own callers get with their tracebacks."""

    def forget(self) -> None:
        self._originals.clear()

    def describe(self, error: BaseException) -> Failed:
        cause = b""
        with suppress(Exception):  # The application's classes can raise anything.
            cause = self.encode(error)
        cause = cause if len(cause) <= _CAUSE_BYTES_MAX else b""
        failed = Failed(Fault.RAISED, f"{type(error).__name__}: {text_of(error)}", cause, _place_of(error))
        self._originals.setdefault(failed, deque()).append(error)
        return failed

    def error_of(self, failed: Failed, *, has_caller: bool) -> OarlockError:
        """Return the exception for the caller of a logged failure."""
        if failed.fault is Fault.WRONG_RESULT:
            return UsageError(failed.text)
        if failed.fault is Fault.WRONG_VERSION:
            return WrongVersion(failed.text)
        failure = command_failure(failed.text)
        if originals := self._originals.get(failed):
            failure.__cause__ = originals.popleft()
        elif has_caller and failed.cause:
            with suppress(Exception):
                failure.__cause__ = cause = self.decode(failed.cause)
                if cause is not None and failed.place:
                    cause.add_note(f"It was raised on the leader, in {failed.place}.")
        return failure


def text_of(error: BaseException) -> str:
    """Return the message of any exception, in a form that can be logged."""
    try:
        return str(error)[:_TEXT_MAX].encode(errors="backslashreplace").decode()
    except Exception:
        return "its message cannot be shown"


def _place_of(error: BaseException) -> str:
    places = [
        f"{module}.{frame.f_code.co_qualname}:{line}"
        for frame, line in walk_tb(error.__traceback__)
        if not (module := str(frame.f_globals.get("__name__"))).startswith("oarlock.")
    ]
    if len(places) > _FRAMES_MAX:
        places[_FRAMES_MAX - 1 : -1] = ["…"]
    return " > ".join(places)
