"""Takes an exception apart into arguments and attributes, and puts it together again.

The members of a group, and the errors of Pydantic's `ValidationError`, are the attribute `ITEMS`. A client
that does not know that name ignores it, like all that begin with two underscores.
"""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, MemberDescriptorType
from typing import Any, NamedTuple, cast

from oarlock.errors import ChangeReason, ChangeRefused, CommandFailed, OarlockError
from oarlock.library.remote.wire_names import pinned_class, pinned_module
from oarlock.library.type_reference import module_of
from oarlock.machine.encoding.codec import was_interrupted

ITEMS = "__items__"
_LINES_MAX = 2000
"""More errors of a `ValidationError` never fit into the limits for data."""
_SHOWN_BYTES = 50
"""Pydantic's message leaves out the middle of a longer input."""
_NATIVE_ATTRIBUTES: dict[type, tuple[str, ...]] = {
    OSError: ("errno", "strerror", "filename", "filename2"),
    ImportError: ("name", "path"),
    NameError: ("name",),
    AttributeError: ("name",),
}
"""The attributes of Python's exceptions that their arguments may lack."""

FindClass = Callable[[str, str], Any]
"""Looks up a class by module name and qualified name, and returns it or None."""


class Content(NamedTuple):
    """What a receiver needs to rebuild an exception."""

    module: str
    name: str
    arguments: list[Any]
    attributes: dict[str, Any]


class DataOrText:
    """A value inside `ITEMS` that is sent as text if it is no data, so that the others still arrive."""

    def __init__(self, value: object) -> None:
        self.value = value


class Items:
    """An argument that repeats `ITEMS`. Its text is for a receiver that cannot rebuild the exception."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __str__(self) -> str:
        return str(self._value)


class _Validation(NamedTuple):
    title: str
    hides_input: bool
    lines: list[tuple[Any, ...]]
    """The first errors."""
    total: int


class Contents:
    """Takes exceptions apart, in several attempts. It reads each `ValidationError` once, which is slow."""

    def __init__(self) -> None:
        self._validations: dict[BaseException, _Validation] = {}

    def of(self, error: BaseException, items_max: int | None) -> Content:
        """Take an exception apart. Beyond `items_max`, one more item says how many are missing."""
        if type(error) is not validation_error():
            return _content_of(error, items_max)
        if error not in self._validations:
            self._validations[error] = _read_validation(error)
        content, items = _content_of(error, None), _items_of_validation(self._validations[error], items_max)
        return content._replace(arguments=[Items(error)], attributes=content.attributes | {ITEMS: items})


def _content_of(error: BaseException, items_max: int | None) -> Content:
    cls, arguments = type(error), [*error.args]
    attributes = {name: value for name, value in vars(error).items() if not name.startswith("__")}
    for name, slot in _slots_of(cls).items():
        with suppress(AttributeError):  # It is not assigned.
            if (value := slot.__get__(error)) is not None or slot.__objclass__ not in _NATIVE_ATTRIBUTES:
                attributes[name] = value
    module = pinned_module(cls)
    if module and isinstance(error, OarlockError):
        attributes["code"] = error.code  # Even that of its class, so that the client ignores the text.
    if isinstance(error, BaseExceptionGroup):
        places = [place for place, each in enumerate(arguments) if _has_members(each, error)]
        arguments = [Items(each) if place in places else each for place, each in enumerate(arguments)]
        members = _limited(error.exceptions, items_max)
        attributes[ITEMS] = [DataOrText(error.message), places, *members]
    return Content(module or module_of(cls), cls.__qualname__, arguments, attributes)


def rebuilt(
    module: str, name: str, find: FindClass, parts: Callable[[], tuple[Any, Any]]
) -> Exception | None:
    """Return an exception, or None if `find` does not accept its class, or the parts do not fit that.

    Args:
        parts: Returns the arguments and the attributes.
    """

    def build(kind: Any) -> Exception:
        return _build(kind, *parts())

    kind = pinned_class(module, name) or find(module, name)
    accepted = isinstance(kind, type) and issubclass(kind, Exception)
    if accepted and not issubclass(kind, StopIteration | StopAsyncIteration):  # They would end a loop.
        try:
            return build(kind)
        except Exception:  # For example, the class needs an argument that has become text.
            if was_interrupted(build, kind):
                raise
    return None


def stand_in(name: str, arguments: Sequence[Any]) -> CommandFailed:
    """Return what takes the place of an exception that cannot be rebuilt."""
    return CommandFailed(f"{name}: {', '.join(map(str, arguments))}")


def validation_error() -> Any:
    """Return Pydantic's `ValidationError`, or None if the program does not use Pydantic."""
    return getattr(sys.modules.get("pydantic_core"), "ValidationError", None)


def _build(kind: Any, arguments: list[Any], attributes: dict[str, Any]) -> Exception:
    """Create an exception without running any code of the application."""
    error: Any
    if issubclass(kind, BaseExceptionGroup):
        message, places, *members = attributes[ITEMS]
        error = ExceptionGroup.__new__(kind, message, members)
        arguments = [members if place in places else each for place, each in enumerate(arguments)]
    elif kind is validation_error():
        error, arguments = _validation_error_of(*attributes[ITEMS]), []
    else:
        # A generator that is dropped halfway would swallow the exception of a signal handler.
        constructors = [vars(base).get("__new__") for base in kind.__mro__]
        built_in = [each for each in constructors if type(each) is BuiltinFunctionType]
        error = built_in[0](kind, *arguments)
        if not isinstance(kind.__init__, FunctionType):
            with suppress(TypeError):  # An argument has become text.
                kind.__init__(error, *arguments)
    vars(BaseException)["args"].__set__(error, tuple(arguments))  # The class may be frozen.
    slots = _slots_of(kind)
    for name, value in attributes.items():
        if name in slots:
            slots[name].__set__(error, value)
        elif name[:2] != "__":
            vars(error)[name] = value
    if isinstance(error, ChangeRefused):
        error.reason = ChangeReason(error.reason)
    return cast(Exception, error)


def _slots_of(cls: type) -> dict[str, Any]:
    """Return the descriptors of the attributes that an exception keeps outside its `__dict__`."""
    slots = {}
    for base in reversed(cls.__mro__):
        for name in vars(base) if "__slots__" in vars(base) else _NATIVE_ATTRIBUTES.get(base, ()):
            if type(slot := vars(base)[name]) is MemberDescriptorType and name[:2] != "__":
                slots[name] = slot
    return slots


def _has_members(argument: Any, group: BaseExceptionGroup[Any]) -> bool:
    return type(argument) in (list, tuple) and [*map(id, argument)] == [*map(id, group.exceptions)]


def _limited(members: Sequence[BaseException], items_max: int | None) -> Sequence[BaseException]:
    if items_max is None or len(members) <= items_max:
        return members
    return [*members[:items_max], CommandFailed(_too_much(len(members) - items_max))]


def _too_much(count: int) -> str:
    return f"{count:,} more errors were too much to send"


def _items_of_validation(validation: _Validation, items_max: int | None) -> list[Any]:
    lines = validation.lines[:items_max]
    if missing := validation.total - len(lines):
        lines.append(("too_many_errors", (), _too_much(missing), None, None))
    return [validation.title, validation.hides_input, *lines]


def _read_validation(error: Any) -> _Validation:
    title, details, _, hides_input = error.__reduce__()[1]  # The last one has no attribute.
    lines = [
        (
            getattr(each["type"], "type", each["type"]),  # It may be a `PydanticCustomError`.
            *(each["loc"], DataOrText(each["msg"])),
            None if hides_input else DataOrText(_as_shown(each["input"])),
            {name: DataOrText(value) for name, value in each["ctx"].items()} if "ctx" in each else None,
        )
        for each in details[:_LINES_MAX]
    ]
    return _Validation(title, hides_input, lines, len(details))


def _as_shown(given: object) -> object:
    """Return an input if Pydantic's message shows all of it, and otherwise the text that it shows.

    The input of a missing field is the whole record, which may have a secret that the log must not keep.
    """
    try:
        text = repr(given).encode(errors="replace")
    except Exception:  # The application's classes can raise anything.
        return None
    if len(text) <= _SHOWN_BYTES:
        return given
    half = _SHOWN_BYTES // 2
    return (text[:half] + b"..." + text[1 - half :]).decode(errors="ignore")


def _validation_error_of(title: str, hides_input: bool, *lines: Any) -> Any:
    details = [_details_of(*each) for each in lines]
    return validation_error().from_exception_data(title, details, hide_input=hides_input)


def _details_of(kind: str, place: Any, message: str, given: Any, context: Any) -> dict[str, Any]:
    """Describe one error by its type, if Pydantic derives the same message from that."""
    details = {"type": kind, "loc": place, "input": given} | ({} if context is None else {"ctx": context})
    with suppress(KeyError, TypeError):
        if validation_error().from_exception_data("", [details]).errors()[0]["msg"] == message:
            return details
    # Pydantic takes the message for a template, whose replacements could multiply each other.
    if context is not None and any(f"{{{name}}}" in message for name in context):
        context = None
    return details | {"type": sys.modules["pydantic_core"].PydanticCustomError(kind, message, context)}
