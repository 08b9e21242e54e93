"""Translates between the values of two releases that run in one process.

The simulator and its checkers know this release's classes. `today` returns their equivalent of a value of the
previous release: an enum member or a struct of the same name, or a `View` of any other object. `earlier` does
the opposite, for arguments.
"""

import enum
import inspect
import sys
from collections.abc import Awaitable, Callable
from types import MethodType
from typing import Any

import msgspec

from oarlock.machine import TakesLong
from oarlock.sim.checks.machines import _equal
from tests.sim.releases.package import NAME

_STRUCTS_MAX = 10_000
_structs: dict[int, tuple[msgspec.Struct, Any]] = {}
"""Translated structs by the identity of the original, which is kept, so that no other object gets it."""
_translators: dict[type, Callable[[Any], Any]] = {}


def today(value: Any) -> Any:
    """Return a value of the previous release as this release's value."""
    kind = type(value)
    translate = _translators.get(kind)
    if translate is None:
        translate = _translators[kind] = _translator(kind)
    return translate(value)


def _translator(kind: type) -> Callable[[Any], Any]:
    """Return the function that translates the values of a type."""
    if kind in (list, tuple):
        return lambda value: kind(map(today, value))
    if kind is dict:
        return lambda value: {key: today(each) for key, each in value.items()}
    if kind is MethodType:
        return lambda value: _Method(value) if _is_earlier(type(value.__self__)) else value
    equivalent = _equivalent(kind, "oarlock")
    if not _is_earlier(kind) or (issubclass(kind, msgspec.Struct) and equivalent is None):
        return lambda value: value
    if issubclass(kind, enum.Enum):
        return {member: equivalent[member.name] for member in kind}.__getitem__
    if issubclass(kind, msgspec.Struct):
        return lambda value: _translated_struct(value, equivalent)
    if issubclass(kind, Exception):
        return lambda value: _translated_error(value, equivalent)
    if issubclass(kind, tuple):
        return lambda value: value
    return View


def _translated_error(error: Exception, kind: type) -> Exception:
    translated = kind.__new__(kind, *error.args)
    vars(translated).update(today(vars(error)))
    return translated


def _translated_struct(value: msgspec.Struct, kind: type) -> Any:
    """Return the equivalent struct. The checkers look at the same ones again and again."""
    found = _structs.get(id(value))
    if found is None:
        if len(_structs) > _STRUCTS_MAX:
            _structs.clear()
        found = _structs[id(value)] = (value, _copy(value, kind, today))
    return found[1]


def earlier(value: Any) -> Any:
    """Return a value of this release as the previous release's value."""
    if isinstance(value, View):
        return value._inner
    if type(value) in (tuple, list):
        return type(value)(map(earlier, value))
    kind = _equivalent(type(value), NAME)
    if kind not in (None, type(value)) and isinstance(value, msgspec.Struct):
        return _copy(value, kind, earlier)
    return value


class View:
    """An object of the previous release, whose attributes and results are this release's values."""

    def __init__(self, inner: Any) -> None:
        object.__setattr__(self, "_inner", inner)

    @property
    def __class__(self) -> type:
        """The class of the same name, so that the checkers recognise it with `isinstance`."""
        return _equivalent(type(self._inner), "oarlock") or View

    def __getattr__(self, name: str) -> Any:
        return today(getattr(self._inner, name))

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._inner, name, value)

    def __repr__(self) -> str:
        return repr(self._inner)


class _Method:
    def __init__(self, method: Any) -> None:
        self._method = method

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        try:
            result = self._method(
                *map(earlier, args), **{name: earlier(each) for name, each in kwargs.items()}
            )
        except TakesLong as long:
            beside = long.beside
            raise TakesLong(lambda in_thread: _later(beside(in_thread))) from None
        return _later(result) if inspect.iscoroutine(result) else today(result)


async def _later(result: Awaitable[Any]) -> Any:
    return today(await result)


def _copy(value: Any, kind: type, translate: Any) -> Any:
    fields = [name for name in kind.__struct_fields__ if hasattr(value, name)]
    return kind(**{name: translate(getattr(value, name)) for name in fields})


def _is_earlier(kind: type) -> bool:
    return kind.__module__.partition(".")[0] == NAME


def _equivalent(kind: type, package: str) -> type | None:
    """Return the class with the same module and name in this release's package, or in the previous one's."""
    module = kind.__module__.partition(".")[2]
    name = f"{package}.{module}"
    return getattr(sys.modules.get(name), kind.__name__, None)


def equal(one: Any, other: Any) -> bool:
    """Whether two members' results are equal. The texts of errors may differ between releases."""
    if isinstance(one, Exception) and isinstance(other, Exception):
        related = isinstance(one, type(other)) or isinstance(other, type(one))
        return related and vars(one) == vars(other)
    return _equal(one, other)
