"""Finds what a function uses that differs between members: the clock, randomness, and the order of a set.

A class is refused for what is found here. So unlike `Reach`, this search only follows a call whose target
it knows: that of a method of `self`, of a global function, or of a default factory.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Iterator, Sequence
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from oarlock.machine.analysis.contents import Program, globals_of, loaded_module, package_of
from oarlock.machine.analysis.randomness import is_source_name
from oarlock.machine.analysis.reach import default_factories
from oarlock.machine.analysis.uses import (
    Reference,
    classes_called_in,
    codes_in,
    fallback_lines,
    references_in,
)
from oarlock.machine.annotations import attribute_hints
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.records import Record, style_of

_SELF = "<self>"
"""The root of the paths that begin with the first parameter of a method."""
_WALL_CLOCK = ("time.time", "time.time_ns", "time.clock_gettime", "time.clock_gettime_ns")
_SEEDING = ("random.seed", "random.setstate")


class Source(NamedTuple):
    """A place where a function uses a value that differs between members."""

    what: str
    """Such as "uuid.uuid4()"."""
    place: str
    is_certain: bool
    """False if the value may be harmless, or if the function only names the source without calling it."""

    @property
    def text(self) -> str:
        return f"{self.what} at {self.place}"


class _Callee(NamedTuple):
    function: Any
    is_method: bool = False
    """Whether its first parameter is the state machine."""
    is_certain: bool = True
    """False behind a default factory whose field the caller may have given."""


class Default(NamedTuple):
    """A default factory that may run when a function builds a record."""

    record: type
    field: str
    factory: Any
    line: int | None
    is_certain: bool


def sources_from(function: Any, program: Program, machine: Any = None) -> list[Source]:
    """Return the sources in a function of the application, and in those that it plainly calls.

    Args:
        machine: The state machine, if the function is one of its methods.
    """
    sources: list[Source] = []
    callees = [*_callees_behind(function, program, is_method=machine is not None)]
    for callee in callees:
        # A helper may only use a source for callers that give no value. A command's caller can be anybody.
        optional = set() if callee is callees[0] else fallback_lines(callee.function)
        for found in _findings_in(callee, program, machine, optional):
            found = found if callee.is_certain else found._replace(is_certain=False)
            if isinstance(found, Source):
                sources.append(found)
            elif found not in callees:
                callees.append(found)
    is_seeded = any(each.what.removesuffix("()") in _SEEDING for each in sources)
    return [
        each._replace(is_certain=False) if is_seeded and package_of(each.what) == "random" else each
        for each in sources
    ]


def _findings_in(
    callee: _Callee, program: Program, machine: Any, skipped: set[int]
) -> Iterator[Source | _Callee]:
    function, code = callee.function, callee.function.__code__
    values: dict[str, Any] = {_SELF: machine}

    def path_of(value: Any) -> str:
        values[path := _path_of(value)] = value
        return path

    own = {code.co_varnames[0]: _SELF} if callee.is_method and code.co_argcount else {}
    for reference in references_in(function, path_of, own):
        if reference.line in skipped:
            continue
        path, place = reference.path, f"{code.co_filename}:{reference.line}"
        if name := _set_picked_from(reference, machine):
            yield Source(f"the order of the set {name}", place, is_certain=True)
        elif _is_source(path, program):
            yield Source(f"{path}()", place, reference.is_called and _is_harmful(path))
        elif reference.is_called and _is_source(held := _held_in(path, machine), program):
            yield Source(f"{held}()", place, is_certain=False)  # The attribute may get another value.
        elif reference.is_called or type(_value_at(path, values)) is property:
            is_own = path.rpartition(".")[0] == _SELF
            yield from _callees_behind(_value_at(path, values), program, is_method=is_own)
    for default in _defaults_in(function):
        if _is_source(path := _path_of(default.factory), program):
            place = f"{code.co_filename}:{default.line}"
            yield Source(f"{path}()", place, default.is_certain and _is_harmful(path))
        else:
            for each in _callees_behind(default.factory, program, is_method=False):
                yield each._replace(is_certain=default.is_certain)


def _held_in(path: str, machine: Any) -> str:
    """Return the full name of the function in an attribute, as after `self.clock = time.time`, or ""."""
    root, _, name = path.partition(".")
    return _path_of(vars(machine).get(name)) if root == _SELF else ""


def _is_source(path: str, program: Program) -> bool:
    module = package_of(path)
    return is_source_name(path) and module not in ("oarlock", _SELF) and not program.has(module)


def _is_harmful(path: str) -> bool:
    """Whether a source is for more than measuring how long a command takes, or than a scratch file."""
    return path in _WALL_CLOCK or package_of(path) not in ("time", "tempfile")


def _callees_behind(value: Any, program: Program, *, is_method: bool) -> Iterator[_Callee]:
    """Yield the function of the application that runs if a value is called, or a property is read."""
    value = original_function(value)
    if type(value) is property:
        value = value.fget if is_method else None
    elif type(value) in (staticmethod, classmethod):
        value, is_method = value.__func__, is_method and type(value) is classmethod
    if type(value) is FunctionType:
        value = inspect.unwrap(value)
    if type(value) is FunctionType and program.has(value.__globals__.get("__name__", value.__module__)):
        yield _Callee(value, is_method)


def _path_of(value: Any) -> str:
    """Return the full name of a module, a class or a function. Any other object may be a lazy proxy."""
    cls = type(value)
    if cls is partial:
        return _path_of(value.func)
    if issubclass(cls, ModuleType):
        return str(globals_of(value).get("__name__", ""))
    if cls is not type and cls not in (FunctionType, BuiltinFunctionType, MethodType):
        return ""
    owner = getattr(value, "__self__", None)
    place = _path_of(owner) if type(owner) is type else value.__module__ or type(owner).__module__
    return f"{place}.{value.__name__}"


def _value_at(path: str, known: dict[str, Any]) -> Any:
    """Return what a path names in a module or a class, or None. The value of an attribute may change."""
    if path in known or "." not in path:
        return known.get(path, loaded_module(path))
    owner_path, _, name = path.rpartition(".")
    owner = known.get(owner_path, loaded_module(owner_path))
    if owner_path == _SELF:
        owner = None if name in vars(owner) else type(owner)
    if issubclass(type(owner), ModuleType):
        return globals_of(owner).get(name)
    return inspect.getattr_static(owner, name, None) if issubclass(type(owner), type) else None


# ---- Sets


def _set_picked_from(reference: Reference, machine: Any) -> str:
    """Return the set of strings in `self.free.pop()` or `next(iter(self.free))`, or ""."""
    root, *names = reference.path.split(".")
    if root != _SELF or not names:
        return ""
    picks = reference.is_called if names[1:] == ["pop"] else len(names) == 1 and reference.takes_first
    value = vars(machine).get(names[0])
    if not (picks and type(value) in (set, frozenset)):
        return ""
    has_strings = any(type(each) in (str, bytes) for each in value or ())
    return names[0] if has_strings or _names_strings(attribute_hints(type(machine)).get(names[0])) else ""


def _names_strings(hint: Any) -> bool:
    """Whether an annotation has a type whose hashes differ from one process to the next."""
    return hint is str or hint is bytes or any(map(_names_strings, typing.get_args(hint)))


# ---- Defaults


def random_defaults(function: FunctionType, program: Program) -> Iterator[Default]:
    """Yield the defaults that a function may leave to a record, and for whose use it would be refused."""
    for default in _defaults_in(function):
        if _is_source(path := _path_of(default.factory), program):
            if _is_harmful(path):
                yield default
        elif any(each.is_certain for each in sources_from(default.factory, program)):
            yield default


def _defaults_in(function: FunctionType) -> Iterator[Default]:
    """Yield the default factories that may run when a function builds a record."""
    plain = []
    for code in codes_in(function.__code__):
        for cls, positional, keywords, line in classes_called_in(code, function.__globals__):
            plain.append((cls, line))
            for field, factory in _factories_used(cls, positional, keywords):
                yield Default(cls, field, factory, line, is_certain=True)
    for cls, line in _classes_built_in(function):
        if (cls, line) not in plain:  # `Order(**form)` may leave out any field.
            for field, factory in default_factories(cls):
                yield Default(cls, field, factory, line, is_certain=False)


def _classes_built_in(function: FunctionType) -> Iterator[tuple[type, int | None]]:
    """Yield the global classes that a function calls in any way, or whose `model_validate` it calls."""
    names = {name for code in codes_in(function.__code__) for name in code.co_names}
    scope = function.__globals__
    classes = {f"<{name}>": scope[name] for name in sorted(names) if issubclass(type(scope.get(name)), type)}

    def path_of(value: Any) -> str:
        return next((path for path, cls in classes.items() if cls is value), "")

    for reference in references_in(function, path_of, {}):
        cls = classes.get(reference.path.removesuffix(".model_validate"))
        if reference.is_called and cls is not None:
            yield cls, reference.line


def _factories_used(cls: Any, positional: int, keywords: Sequence[str]) -> list[tuple[str, Any]]:
    """Return the fields that a call leaves out, with their default factories."""
    factories = dict(default_factories(cls))
    if not factories or (style := style_of(cls)) is None:
        return []
    try:
        fields = Record(cls, style).names
        given = inspect.signature(cls).bind_partial(*range(positional), **dict.fromkeys(keywords)).arguments
    except TypeError, ValueError, NameError:  # The class is no valid record, or the call does not fit.
        return []
    if not fields.issuperset(given):  # An alias may stand for any field.
        return []
    return [(name, factory) for name, factory in factories.items() if name not in given]
