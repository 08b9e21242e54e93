"""`Failure`: transmits an exception from a member to a client.

The member sends the name of the exception's class, the arguments and the attributes. The client rebuilds the
exception if its class is allowed, and otherwise raises `CommandFailed`. The client never imports a module to
rebuild an exception, and never calls an `__init__` that is written in Python. Oarlock's own exceptions have
pinned names (`oarlock.library.remote.wire_names`), and are always allowed.

Each argument and attribute is sent as a scalar or as text. If it is data, it is also sent exactly
(`oarlock.library.remote.exception_data`), and the text is for a client that cannot rebuild it.
"""

from __future__ import annotations

import builtins
import sys
import types
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock import errors
from oarlock.errors import ChangeReason, ChangeRefused, CommandFailed, ResultTooLarge, with_code
from oarlock.library.remote.exception_data import DataEncoder, decode_data, is_record_or_enum
from oarlock.library.remote.wire_names import pinned_class, pinned_module
from oarlock.library.type_reference import module_of
from oarlock.machine.encoding.codec import was_interrupted
from oarlock.machine.error_texts import FRAMES

_TEXT_MAX = 10_000
"""The maximum length of a transmitted text, in characters. Longer texts are truncated."""
_NOTES_MAX = 4
_INTEGER_MAX = 1 << 63
_SCALARS = (int, float, type(None), str, bytes)

FindClass = Callable[[str, str], Any]
"""Looks up a class by module name and qualified name, and returns it or None."""


def any_imported(module: str, name: str) -> Any:
    """Find a class in any imported module. Only safe if the member runs as the same user as the client."""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    return found


def known_to(machines: Collection[object]) -> FindClass:
    """Accept the classes in `builtins`, in `oarlock.errors`, and in the state machine's modules."""
    modules = {kind.__module__ for machine in machines for kind in type(machine).__mro__}
    scopes: list[Mapping[str, Any]] = [vars(kind) for machine in machines for kind in type(machine).__mro__]
    scopes += [vars(sys.modules[name]) for name in sorted(modules) if name in sys.modules]
    candidates = [*vars(builtins).values(), *vars(errors).values()]
    candidates += [value for scope in scopes for value in scope.values()]
    kinds = [each for each in candidates if issubclass(type(each), type)]  # `isinstance` wakes proxies.

    def find(module: str, name: str) -> type | None:
        named = {module_of(kind): kind for kind in kinds if kind.__qualname__ == name and _is_accepted(kind)}
        # One side may run the state machine's module as its main program.
        own = [kind for each, kind in named.items() if each in modules - {"builtins"}]
        return named.get(module, own[-1] if own else None)

    return find


def _is_accepted(kind: Any) -> bool:
    if isinstance(kind, type) and issubclass(kind, Exception):
        return not isinstance(kind.__new__, types.FunctionType)
    return is_record_or_enum(kind)


class Failure(msgspec.Struct, frozen=True, tag="failure"):
    """An exception as data."""

    module: str
    name: str
    arguments: list[Any]
    attributes: dict[str, Any]
    cause: Failure | None = None
    """The exception that a command raised."""
    index: int = 0
    """The member's applied index. A command that fails may have changed the state."""
    subclass: str = ""
    """The exact class, if `name` is that of its base class. The log has such failures of SQLite commands."""
    data: dict[str | int, bytes] = {}
    """By position or name: the exact arguments and attributes that have become text."""
    notes: list[str] | msgspec.UnsetType = msgspec.UNSET
    """Only a response has this field, and only if there are notes. A log entry never grows by them."""

    @classmethod
    def of(cls, error: BaseException, *, is_brief: bool = False) -> Failure:
        """Describe an exception.

        Args:
            is_brief: Whether a value that is no data, or too large, only gets the name of its class.
        """
        if type(error) is ResultTooLarge:
            base = with_code(errors.OarlockError(*error.args), error.code)
            return replace(cls.of(base), subclass=type(error).__name__)
        cause = error.__cause__ if isinstance(error, CommandFailed) else None
        attributes = {name: value for name, value in vars(error).items() if not name.startswith("__")}
        module = pinned_module(type(error))
        if module and isinstance(error, errors.OarlockError):
            attributes["code"] = error.code  # Even that of its class, so that the client ignores the text.
        data = _data([*enumerate(error.args), *attributes.items()])

        def plain(key: str | int, value: object) -> Any:
            if is_brief and key not in data and not isinstance(value, _SCALARS):
                return f"<{type(value).__name__}>"
            return _plain(value)

        return cls(
            module or module_of(type(error)),
            type(error).__qualname__,
            [plain(*each) for each in enumerate(error.args)],
            {name: plain(name, value) for name, value in attributes.items()},
            None if cause is None else cls.of(cause, is_brief=is_brief),
            data=data,
        )

    def with_notes(self, error: BaseException, frames: str) -> Failure:
        """Add the latest notes of the exception that this describes, and one about its frames."""
        own = vars(error).get("__notes__")
        notes = [_plain(each) for each in [*(own if type(own) is list else ()), frames] if type(each) is str]
        cause = self.cause
        if cause is not None and error.__cause__ is not None:
            cause = cause.with_notes(error.__cause__, getattr(error, FRAMES, ""))
        return replace(self, cause=cause, notes=[*filter(None, notes)][-_NOTES_MAX:] or msgspec.UNSET)

    def exception(self, find: FindClass = any_imported) -> Exception:
        """Rebuild the exception, or return a `CommandFailed` if `find` does not accept its class."""

        def build(kind: Any) -> Exception:
            return self._with_data(find)._build(kind)

        name = self.subclass or self.name
        kind = pinned_class(self.module, name) or find(self.module, name)
        error: Exception | None = None
        accepted = isinstance(kind, type) and issubclass(kind, Exception)
        if accepted and not issubclass(kind, StopIteration | StopAsyncIteration):  # they would end a loop
            try:
                error = build(kind)
            except Exception:  # an argument has become text, such as the list in an `ExceptionGroup`
                if was_interrupted(build, kind):
                    raise
        if error is None:
            error = CommandFailed(f"{self.name}: {', '.join(map(str, self.arguments))}")
        elif self.cause is not None:
            error.__cause__ = self.cause.exception(find)
        if self.notes:
            vars(error)["__notes__"] = [*self.notes]  # `add_note` fails if the class is frozen.
        return error

    def _with_data(self, find: FindClass) -> Failure:
        def exact(key: str | int, text: Any) -> Any:
            return decode_data(self.data[key], find, text) if key in self.data else text

        return replace(
            self,
            arguments=[exact(*each) for each in enumerate(self.arguments)],
            attributes={name: exact(name, each) for name, each in self.attributes.items()},
        )

    def _build(self, kind: Any) -> Exception:
        error: Exception = kind.__new__(kind, *self.arguments)
        if not isinstance(kind.__init__, types.FunctionType):
            with suppress(TypeError):  # an argument has become text
                kind.__init__(error, *self.arguments)
        error.args = tuple(self.arguments)
        vars(error).update((name, each) for name, each in self.attributes.items() if name[:2] != "__")
        if isinstance(error, ChangeRefused):
            error.reason = ChangeReason(error.reason)
        return error


def _data(values: list[tuple[str | int, object]]) -> dict[str | int, bytes]:
    encoder = DataEncoder()
    found = {key: encoder.encode(value) for key, value in values if not _is_sent_exactly(value)}
    return {key: each for key, each in found.items() if each}


def _is_sent_exactly(value: object) -> bool:
    return type(value) in (int, float, bool, type(None), str, bytes) and _plain(value) == value


def _plain(value: object) -> Any:
    """Return a value unchanged if it can be serialized, and otherwise convert it to a string."""
    if (type(value) is int and abs(value) < _INTEGER_MAX) or type(value) in (float, bool, type(None)):
        return value
    if isinstance(value, ChangeReason):
        return int(value)
    if type(value) is bytes:
        return value[:_TEXT_MAX]
    try:
        text = str(value)
    except Exception:  # raised by its `__repr__`
        text = f"<{type(value).__name__}>"
    return text[:_TEXT_MAX].encode("utf-8", "replace").decode()
