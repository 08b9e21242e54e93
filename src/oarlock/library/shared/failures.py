"""`Failure`: passes an exception from the member's process to a worker.

The member's process sends the name of the exception's class, the arguments and the attributes. If the worker
has already imported this class, it creates the same exception, and otherwise a `CommandFailed`. It does not
call an `__init__` that is written in Python, because this may need other arguments.
"""

from __future__ import annotations

import sys
import types
from contextlib import suppress
from typing import Any

import msgspec

from oarlock.errors import ChangeReason, ChangeRefused, CommandFailed
from oarlock.library.shared.type_reference import module_of

_TEXT_MAX = 10_000
"""Longer texts are cut off, in characters."""
_INTEGER_MAX = 1 << 63


class Failure(msgspec.Struct, frozen=True, tag="failure"):
    """An exception as data."""

    module: str
    name: str
    arguments: list[Any]
    attributes: dict[str, Any]
    cause: Failure | None = None
    """The exception that a command raised."""

    @classmethod
    def of(cls, error: BaseException) -> Failure:
        """Describe an exception."""
        cause = error.__cause__ if isinstance(error, CommandFailed) else None
        return cls(
            module_of(type(error)),
            type(error).__qualname__,
            [_plain(each) for each in error.args],
            {name: _plain(value) for name, value in vars(error).items() if not name.startswith("__")},
            None if cause is None else cls.of(cause),
        )

    def exception(self) -> Exception:
        """Create the same exception, or a `CommandFailed` if this process does not know its class."""
        kind: Any = sys.modules.get(self.module)
        for part in self.name.split("."):
            kind = getattr(kind, part, None)
        error: Exception | None = None
        if isinstance(kind, type) and issubclass(kind, Exception):
            with suppress(Exception):  # an argument has become text, such as the list in an `ExceptionGroup`
                error = kind.__new__(kind, *self.arguments)
        if error is None:
            return CommandFailed(f"{self.name}: {', '.join(map(str, self.arguments))}")
        if not isinstance(kind.__init__, types.FunctionType):
            with suppress(TypeError):  # an argument has become text
                kind.__init__(error, *self.arguments)
        error.args = tuple(self.arguments)
        vars(error).update(self.attributes)
        if isinstance(error, ChangeRefused):
            error.reason = ChangeReason(error.reason)
        if self.cause is not None:
            error.__cause__ = self.cause.exception()
        return error


def _plain(value: object) -> Any:
    """Return a value unchanged if it can be sent, and otherwise its text."""
    if (type(value) is int and abs(value) < _INTEGER_MAX) or type(value) in (float, bool, type(None)):
        return value
    if isinstance(value, ChangeReason):
        return int(value)
    if type(value) is bytes:
        return value[:_TEXT_MAX]
    try:
        text = str(value)
    except Exception:  # of its `__repr__`
        text = f"<{type(value).__name__}>"
    return text[:_TEXT_MAX].encode("utf-8", "replace").decode()
