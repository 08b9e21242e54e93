"""`Causes`: takes a command's exception to the member that has the caller, and keeps it for a retry."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_tb

from oarlock.errors import OarlockError, UsageError, WrongVersion
from oarlock.machine.backends.entries import Failed, Fault
from oarlock.machine.built_in.sessions import FAILED, Outcome
from oarlock.machine.error_texts import command_failure
from oarlock.machine.values.calls import Call

_TEXT_MAX, _CAUSE_BYTES_MAX = 1 << 16, 1 << 18
_FRAMES_MAX = 4
_RECENT_MAX, _RECENT_BYTES_MAX = 10_000, 16 << 20
"""How many exceptions of sessions are kept for retries. Sessions store only their messages."""


class Causes:
    """Turns exceptions into data and back.

    Attributes:
        encode, decode: Convert an exception. A member uses the format of its client protocol.
    """

    def __init__(self) -> None:
        self.encode: Callable[[BaseException, bool], bytes] = lambda error, is_brief: b""
        self.decode: Callable[[bytes], BaseException | None] = lambda data: None
        self._originals: dict[Failed, deque[BaseException]] = {}
        """The exceptions of this leader's latest batch, which its own callers get with their tracebacks."""
        self._recent: dict[tuple[int, int], tuple[bytes, str]] = {}
        """The latest exceptions and their places, by session and serial number. This is no state."""
        self._recent_bytes = 0

    def forget(self) -> None:
        self._originals.clear()

    def describe(self, error: BaseException) -> Failed:
        text = f"{type(error).__name__}: {text_of(error)}"
        failed = Failed(Fault.RAISED, text, self.as_data(error), _place_of(error))
        self._originals.setdefault(failed, deque()).append(error)
        return failed

    def as_data(self, error: BaseException, *, is_brief: bool = False) -> bytes:
        """Encode an exception, or return b"" if that fails, or if it is too large.

        Args:
            is_brief: Whether to do without the text of large values, which can take any time to compute.
        """
        cause = b""
        with suppress(Exception):  # The application's classes can raise anything.
            cause = self.encode(error, is_brief)
        return cause if len(cause) <= _CAUSE_BYTES_MAX else b""

    def keep_for_retries(self, call: Call, cause: bytes, place: str = "") -> None:
        """Remember the exception of a session's command, whose caller may have stopped waiting for it."""
        if not cause or (call.session, call.serial) in self._recent:
            return
        self._recent[call.session, call.serial] = cause, place
        self._recent_bytes += len(cause)
        while len(self._recent) > _RECENT_MAX or self._recent_bytes > _RECENT_BYTES_MAX:
            oldest, _ = self._recent.pop(next(iter(self._recent)))
            self._recent_bytes -= len(oldest)

    def error_for_retry(self, call: Call, outcome: Outcome) -> OarlockError:
        """Return the exception of a cached outcome, with its cause if this member still has that."""
        error = outcome.error()
        if outcome.kind == FAILED and (kept := self._recent.get((call.session, call.serial))) is not None:
            self._add_cause(error, *kept)
        return error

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
            self._add_cause(failure, failed.cause, failed.place)
        return failure

    def _add_cause(self, failure: OarlockError, data: bytes, place: str) -> None:
        with suppress(Exception):
            failure.__cause__ = cause = self.decode(data)
            if cause is not None and place:
                cause.add_note(f"It was raised on the leader, in {place}.")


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
