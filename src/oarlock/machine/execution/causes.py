"""`Causes`: takes a command's exception to the member that has the caller, and keeps it for a retry."""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from traceback import walk_tb

from oarlock.errors import OarlockError, UsageError, WrongVersion
from oarlock.machine.analysis.contents import Program
from oarlock.machine.backends.entries import Failed, Fault
from oarlock.machine.built_in.sessions import FAILED, Outcome
from oarlock.machine.error_texts import FRAMES, command_failure
from oarlock.machine.values.calls import Call

_TEXT_MAX, _CAUSE_BYTES_MAX = 1 << 16, 1 << 18
_FRAMES_MAX = 4
_NOTED_FRAMES_MAX = 12
_RECENT_MAX, _RECENT_BYTES_MAX = 10_000, 16 << 20
"""How many exceptions of sessions are kept for retries. Sessions store only their messages."""


class Origin:
    """The process in which exceptions are raised: what notes call it, and how exceptions leave it.

    This class suits a process without peers, such as a tool, and so encodes nothing. A member has a subclass.
    """

    def __init__(self, name: str = "the member") -> None:
        self._name = name

    def own_name(self) -> str:
        return self._name

    def leader_name(self, term: int) -> str:
        return f"the leader of term {term}"

    def encode(self, error: BaseException, is_brief: bool) -> bytes:
        """See `Causes.as_data`. This can raise anything."""
        return b""

    def decode(self, data: bytes) -> BaseException | None:
        return None


class Causes:
    """Turns exceptions into data and back.

    Args:
        machines: The state machine and its parts.

    Attributes:
        is_of_program: Returns whether a module belongs to the application.
        origin: That of a tool, until `run_in` is called.
    """

    def __init__(self, machines: Iterable[object]) -> None:
        self.is_of_program = cache(Program(base for each in machines for base in type(each).__mro__).has)
        self.origin = Origin()
        self._originals: dict[Failed, deque[BaseException]] = {}
        """The exceptions of this leader's latest batch, which its own callers get with their tracebacks."""
        self._recent: dict[tuple[int, int], tuple[bytes, str]] = {}
        """The latest exceptions and their notes, by session and serial number. This is no state."""
        self._recent_bytes = 0

    def run_in(self, origin: Origin) -> None:
        """Begin to serve a member or a reader, which cannot be built before its state machine."""
        self.origin = origin

    def forget(self) -> None:
        self._originals.clear()

    def describe(self, error: BaseException) -> Failed:
        text = f"{type(error).__name__}: {text_of(error)}"
        failed = Failed(Fault.RAISED, text, self.as_data(error), _place_of(error))
        self._originals.setdefault(failed, deque()).append(error)
        return failed

    def frames_note(self, error: BaseException) -> str:
        """Return the application's frames in a traceback, for a caller in another process; "" for none.

        The note has neither variables nor source code.
        """
        lines = [
            f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_qualname}'
            for frame, line in walk_tb(error.__traceback__)
            if self.is_of_program(str(frame.f_globals.get("__name__")))
        ]
        if len(lines) > _NOTED_FRAMES_MAX:
            lines[_NOTED_FRAMES_MAX // 2 : -_NOTED_FRAMES_MAX // 2] = ["  …"]
        heading = f"It was raised on {self.origin.own_name()} (most recent call last):"
        return "\n".join([heading, *lines]) if lines else ""

    def keep_frames(self, failure: BaseException) -> None:
        """Save the note for the cause of a failed command, before its traceback is dropped."""
        if failure.__cause__ is not None and (note := self.frames_note(failure.__cause__)):
            setattr(failure, FRAMES, note)

    def place_note(self, failed: Failed, term: int) -> str:
        """Return the note for a failure that the leader of a term has logged, or ""."""
        if not failed.place:
            return ""
        return (
            f"It was raised on {self.origin.leader_name(term)}, in {failed.place}. Unless a `raise` "
            "statement of the application raised it, that member's log has the traceback."
        )

    def as_data(self, error: BaseException, *, is_brief: bool = False) -> bytes:
        """Encode an exception, or return b"" if that fails, or if it is too large.

        Args:
            is_brief: Whether to do without the text of large values, which can take any time to compute.
        """
        cause = b""
        with suppress(Exception):  # The application's classes can raise anything.
            cause = self.origin.encode(error, is_brief)
        return cause if len(cause) <= _CAUSE_BYTES_MAX else b""

    def keep_for_retries(self, call: Call, cause: bytes, note: str) -> None:
        """Remember the exception of a session's command, whose caller may have stopped waiting for it."""
        if not cause or (call.session, call.serial) in self._recent:
            return
        self._recent[call.session, call.serial] = cause, note
        self._recent_bytes += len(cause) + len(note)
        while len(self._recent) > _RECENT_MAX or self._recent_bytes > _RECENT_BYTES_MAX:
            self._recent_bytes -= sum(map(len, self._recent.pop(next(iter(self._recent)))))

    def error_for_retry(self, call: Call, outcome: Outcome) -> OarlockError:
        """Return the exception of a cached outcome, with its cause if this member still has that."""
        error = outcome.error()
        if outcome.kind == FAILED and (kept := self._recent.get((call.session, call.serial))) is not None:
            self._add_cause(error, *kept)
        return error

    def error_of(self, failed: Failed, term: int, *, has_caller: bool) -> OarlockError:
        """Return the exception for the caller of a logged failure."""
        if failed.fault is Fault.WRONG_RESULT:
            return UsageError(failed.text)
        if failed.fault is Fault.WRONG_VERSION:
            return WrongVersion(failed.text)
        failure = command_failure(failed.text)
        if has_caller and failed.cause:
            self._add_cause(failure, failed.cause, self.place_note(failed, term))
        if originals := self._originals.get(failed):
            original = originals.popleft()
            # The leader's caller must not be able to catch what the caller on another member cannot.
            if failure.__cause__ is None or _classes_in(failure.__cause__) == _classes_in(original):
                failure.__cause__ = original
        return failure

    def _add_cause(self, failure: OarlockError, data: bytes, note: str) -> None:
        with suppress(Exception):
            failure.__cause__ = cause = self.origin.decode(data)
            if cause is not None and note:
                # `add_note` fails if the class is frozen.
                vars(cause).setdefault("__notes__", []).append(note)


def text_of(error: BaseException) -> str:
    """Return the message of any exception, in a form that can be logged."""
    try:
        return str(error)[:_TEXT_MAX].encode(errors="backslashreplace").decode()
    except Exception:
        return "its message cannot be shown"


def _classes_in(error: BaseException) -> list[str]:
    """Return the names of the classes of an exception and of its members, if it is a group."""
    found = [error]
    for each in found:
        found += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
    return [type(each).__qualname__ for each in found]


def _place_of(error: BaseException) -> str:
    places = [
        f"{module}.{frame.f_code.co_qualname}:{line}"
        for frame, line in walk_tb(error.__traceback__)
        if not (module := str(frame.f_globals.get("__name__"))).startswith("oarlock.")
    ]
    if len(places) > _FRAMES_MAX:
        places[_FRAMES_MAX - 1 : -1] = ["…"]
    return " > ".join(places)
