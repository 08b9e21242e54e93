"""`Failure`: transmits an exception from a member to a client.

The member sends the name of the exception's class, the arguments and the attributes. The client rebuilds the
exception if its class is allowed, and otherwise raises `CommandFailed`. It runs no import for that, other
than a `lazy import` of the state machine's module, and no constructor that is written in Python.
Oarlock's own exceptions have pinned names (`oarlock.library.remote.wire_names`), and are always allowed.

Each argument and attribute is sent as a scalar or as text. If it is data, it is also sent exactly
(`oarlock.library.remote.exception_data`), and the text is for a client that cannot rebuild it.
"""

import builtins
import sys
from collections.abc import Collection, Mapping
from functools import cache, partial
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock import errors
from oarlock.errors import ChangeReason, CommandFailed, ResultTooLarge, with_code
from oarlock.library.remote.exception_content import ITEMS, Contents, rebuilt, stand_in, validation_error
from oarlock.library.remote.exception_content import FindClass as FindClass
from oarlock.library.remote.exception_data import NOTES_MAX, DataEncoder, decode_data, is_record_or_enum
from oarlock.library.type_reference import module_of
from oarlock.machine.analysis.lazy_imports import run_lazy_import
from oarlock.machine.error_texts import FRAMES

_TEXT_MAX = 10_000
"""The maximum length of a transmitted text, in characters. Longer texts are truncated."""
_ITEMS_MAX = (None, 500, 150, 50, 15, 5, 1)
"""How many members a group keeps, in each attempt to fit it into the limits for data."""
_INTEGER_MAX = 1 << 63
_SCALARS = (int, float, type(None), str, bytes)


def any_imported(module: str, name: str) -> Any:
    """Find a class in any imported module. Only safe if the member runs as the same user as the client."""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    return _defined_exception(module, name) if found is None else found


def _defined_exception(module: str, name: str) -> type | None:
    """Find the latest exception class that a function has defined with this name."""
    kinds: list[type] = [Exception]
    for kind in kinds:
        children: list[type] = type.__subclasses__(kind)
        kinds += [each for each in children if _first_exception_base(each) is kind]
    return next(
        (each for each in kinds[::-1] if each.__qualname__ == name and module_of(each) == module), None
    )


def _first_exception_base(kind: type) -> type:
    return next(each for each in kind.__bases__ if issubclass(each, Exception))


def known_to(machines: Collection[object]) -> FindClass:
    """Accept the classes in `builtins`, `oarlock.errors` and the state machine's modules, and Pydantic's."""
    modules = {kind.__module__ for machine in machines for kind in type(machine).__mro__}
    scopes: list[Mapping[str, Any]] = [vars(kind) for machine in machines for kind in type(machine).__mro__]
    scopes += [vars(sys.modules[name]) for name in sorted(modules) if name in sys.modules]

    def find(module: str, name: str) -> type | None:
        candidates = [*vars(builtins).values(), *vars(errors).values(), validation_error()]
        candidates += [value for scope in scopes for value in [*scope.values()]]
        kinds = [each for each in candidates if issubclass(type(each), type)]  # `isinstance` wakes proxies.
        named = {module_of(kind): kind for kind in kinds if kind.__qualname__ == name and _is_accepted(kind)}
        # One side may run the state machine's module as its main program.
        own = [kind for each, kind in named.items() if each in modules - {"builtins"}]
        return named.get(module, own[-1] if own else None)

    return with_lazy_imports(find, machines)


def with_lazy_imports(find: FindClass, machines: Collection[object]) -> FindClass:
    """Also find the classes that the state machine's modules import lazily, and have not used yet."""
    modules = sorted({kind.__module__ for machine in machines for kind in type(machine).__mro__})

    def find_after_import(module: str, name: str) -> Any:
        if (found := find(module, name)) is not None:
            return found
        for each in modules:
            run_lazy_import(each, name)
        return find(module, name)

    return find_after_import


def _is_accepted(kind: Any) -> bool:
    return issubclass(kind, Exception) or is_record_or_enum(kind)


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

        def as_text(value: object) -> Any:
            return (
                f"<{type(value).__name__}>" if is_brief and not isinstance(value, _SCALARS) else _plain(value)
            )

        contents = Contents()
        for items_max in _ITEMS_MAX:
            module, name, arguments, attributes = contents.of(error, items_max)
            encoder = DataEncoder(contents, as_text, items_max)
            data = _data([*enumerate(arguments), *attributes.items()], encoder)
            if ITEMS in data or ITEMS not in attributes:
                break

        def plain(key: str | int, value: object) -> Any:
            return None if key == ITEMS else _plain(value) if key in data else as_text(value)

        return cls(
            module,
            name,
            [plain(*each) for each in enumerate(arguments)],
            {key: plain(key, value) for key, value in attributes.items()},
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
        return replace(self, cause=cause, notes=[*filter(None, notes)][-NOTES_MAX:] or msgspec.UNSET)

    def exception(self, find: FindClass = any_imported) -> Exception:
        """Rebuild the exception, or return a `CommandFailed` if `find` does not accept its class."""
        error = rebuilt(self.module, self.subclass or self.name, find, partial(self._exact_parts, find))
        if error is None:
            error = stand_in(self.name, self.arguments)
        elif self.cause is not None:
            error.__cause__ = self.cause.exception(find)
        if self.notes:
            vars(error)["__notes__"] = [*self.notes]  # `add_note` fails if the class is frozen.
        return error

    def _exact_parts(self, find: FindClass) -> tuple[list[Any], dict[str, Any]]:
        find = cache(find) if self.data else find  # The members of a group have few classes.

        def exact(key: str | int, text: Any) -> Any:
            return decode_data(self.data[key], find, text) if key in self.data else text

        arguments = [exact(*each) for each in enumerate(self.arguments)]
        return arguments, {name: exact(name, each) for name, each in self.attributes.items()}


def _data(values: list[tuple[str | int, object]], encoder: DataEncoder) -> dict[str | int, bytes]:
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
