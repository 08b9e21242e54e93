"""The result of checking one of a learner's functions. The terminal and the page show the same fields."""

import reprlib
from typing import Literal

import msgspec

from oarlock.lab.run import Run

FILE_NAME = "<exercises>"
"""The name of the learner's file in tracebacks."""
FILE = "file"
"""The name of the verdict on whether the file can be loaded."""
TOGETHER = "together"
"""The name of the verdict on all functions that have passed, in the same cluster."""


class _Repr(reprlib.Repr):
    def repr_instance(self, x: object, level: int) -> str:
        if x is None or type(x) in (bool, float):
            return repr(x)
        # The `repr` of other objects often contains an address, which differs from one check to the next.
        return f"<{type(x).__name__} object>"


_repr = _Repr()
_repr.maxlist = _repr.maxset = 60


class Call(msgspec.Struct, frozen=True):
    """One call of a learner's function."""

    text: str
    """The call as Python source, with the names of the arguments."""
    result: str | None
    """None if the function gave no usable result."""
    expected: str | None
    """What the rule in the paper gives, if it prescribes one result."""
    time: float | None = None
    """None if the call was not part of a run."""
    member: int = 0
    """The member that made the call, or 0 if it is not known."""
    output: str = ""
    """What the call printed."""


class Flaw(msgspec.Struct, frozen=True):
    """A call whose result `oarlock.lab.exercises.safe_results` does not allow."""

    kind: str
    """One of "unsafe", "disruptive" and "slow"."""
    reason: str
    call: Call


class ScriptLine(msgspec.Struct, frozen=True):
    """One of the lab's commands in a run."""

    time: float
    command: str
    meaning: str
    """What the command does, as a sentence."""


class Verdict(msgspec.Struct, frozen=True):
    """Whether a function is correct, and if not, why."""

    name: str
    """The name of the function, `FILE` or `TOGETHER`."""
    status: Literal["passed", "failed", "empty", "missing", "skipped"]
    runs: int = 0
    """The number of scenarios that the function has passed."""
    violated: str | None = None
    """The name of the violated property, or None if no run has violated one."""
    promise: str = ""
    """What that property promises."""
    text: str = ""
    """What went wrong."""
    line: int | None = None
    call: Call | None = None
    """The call that decided a failed run, or in which the code itself failed."""
    flaw: Flaw | None = None
    """A result that is not allowed: that of `call` if possible, and otherwise one for a small input."""
    run: Run | None = None
    """The shrunk run, which ends with the failure. If the function passed: its first run."""
    script: tuple[ScriptLine, ...] = ()
    """The commands of a failed run, with what each one does."""


def shown(value: object) -> str:
    """Return a plain value as Python source of bounded length, with the elements of a set in order."""
    return _repr.repr(value)
