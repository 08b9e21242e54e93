"""Finds what a function uses that differs between members: the clock, randomness, and the order of a set.

A class is refused for what is found here. So unlike `Reach`, this search only follows a call whose target
it knows: that of a method of `self`, of a global function, of a default factory, or of a record's hook.
"""

import inspect
import typing
from collections.abc import Iterator, Sequence
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from oarlock.machine.analysis.contents import Program, describe, globals_of, loaded_module, package_of
from oarlock.machine.analysis.hooks import field_names, hooks_of
from oarlock.machine.analysis.reach import default_factories, is_written_in
from oarlock.machine.analysis.source_names import is_source_name
from oarlock.machine.analysis.uses import (
    Reference,
    classes_called_in,
    codes_in,
    fallback_lines,
    references_in,
)
from oarlock.machine.annotations import attribute_hints, signature_of
from oarlock.machine.direct_calls import original_function

_SELF = "<self>"
"""The root of the paths that begin with the first parameter of a method."""
_BUILT = "<built>"
"""The same for a hook, whose first parameter is the new object or its class."""
_WALL_CLOCK = ("time.time", "time.time_ns", "time.clock_gettime", "time.clock_gettime_ns")
_SEEDING = ("random.seed", "random.setstate")


class Source(NamedTuple):
    """A place where a function uses a value that differs between members."""

    what: str
    """Such as "uuid.uuid4()"."""
    place: str
    is_certain: bool
    """False if the value may be harmless, or if the function only names the source without calling it."""
    failure: str = ""
    """Why the search has not got through the function that `what` then names."""

    @property
    def text(self) -> str:
        return f"{self.what} at {self.place}"


class _Callee(NamedTuple):
    function: Any
    is_method: bool = False
    """Whether its first parameter is the state machine."""
    is_certain: bool = True
    """False behind a default factory whose field the caller may have given."""
    builds: type | None = None
    """The class whose hook it is."""
    lines: frozenset[int] | None = None
    """For a hook, the only lines whose sources are certain."""


class Default(NamedTuple):
    """A default factory that may run when a function builds a record."""

    record: type
    field: str
    factory: Any
    line: int | None
    is_certain: bool


class _Construction(NamedTuple):
    cls: type
    line: int | None
    omitted: list[str] | None
    """The fields that the call leaves out. None for one like `Order(**form)`, which may leave out any."""

    def defaults(self) -> Iterator[Default]:
        for field, factory in default_factories(self.cls):
            if self.omitted is None or field in self.omitted:
                yield Default(self.cls, field, factory, self.line, is_certain=self.omitted is not None)


def sources_from(function: Any, program: Program, machine: Any = None) -> list[Source]:
    """Return the sources in a function of the application, and in those that it plainly calls.

    A function that cannot be searched to its end gives a `Source` with a `failure`, and the search goes on.

    Args:
        machine: The state machine, if the function is one of its methods.
    """
    sources: list[Source] = []
    callees = [*_callees_behind(function, program, is_method=machine is not None)]
    for callee in callees:
        try:
            # A helper may only use a source for callers that give no value. A command's caller is anybody.
            optional = set() if callee is callees[0] else fallback_lines(callee.function)
            for line, found in _findings_in(callee, program, machine, optional):
                if not callee.is_certain or (callee.lines is not None and line not in callee.lines):
                    found = found._replace(is_certain=False)
                if isinstance(found, Source):
                    sources.append(found)
                elif found not in callees:
                    callees.append(found)
        except Exception as error:  # Looking at a program can run any of its code.
            code = callee.function.__code__
            place = f"{code.co_filename}:{code.co_firstlineno}"
            sources.append(Source(code.co_qualname, place, is_certain=False, failure=describe(error)))
    is_seeded = any(each.what.removesuffix("()") in _SEEDING for each in sources)
    return [
        each._replace(is_certain=False) if is_seeded and package_of(each.what) == "random" else each
        for each in sources
    ]


def _findings_in(
    callee: _Callee, program: Program, machine: Any, skipped: set[int]
) -> Iterator[tuple[int | None, Source | _Callee]]:
    """Yield the sources that a function uses, and the functions that it calls, each with its line."""
    function, code = callee.function, callee.function.__code__
    values: dict[str, Any] = {_SELF: machine, _BUILT: callee.builds}

    def path_of(value: Any) -> str:
        values[path := _path_of(value)] = value
        return path

    root = _SELF if callee.is_method else _BUILT if callee.builds else ""
    own = {code.co_varnames[0]: root} if code.co_argcount else {}
    for reference in references_in(function, path_of, own):
        if (line := reference.line) in skipped:
            continue
        path, place = reference.path, f"{code.co_filename}:{line}"
        if name := _set_picked_from(reference, machine):
            yield line, Source(f"the order of the set {name}", place, is_certain=True)
        elif _is_source(path, program, reference.arguments):
            yield line, Source(f"{path}()", place, reference.is_called and _is_harmful(path))
        elif reference.is_called and _is_source(held := _held_in(path, machine), program):
            yield line, Source(f"{held}()", place, is_certain=False)  # The attribute may get another value.
        elif reference.is_called or type(_value_at(path, values)) is property:
            is_own = path.rpartition(".")[0] == _SELF
            for each in _callees_behind(_value_at(path, values), program, is_method=is_own):
                yield line, each
    yield from _findings_in_constructions(function, program)


def _findings_in_constructions(
    function: FunctionType, program: Program
) -> Iterator[tuple[int | None, Source | _Callee]]:
    """Like `_findings_in`, for the default factories and the hooks of the objects that a function builds."""
    for built in _constructions_in(function):
        line = built.line
        for default in built.defaults():
            if _is_source(path := _path_of(default.factory), program):
                place = f"{function.__code__.co_filename}:{line}"
                yield line, Source(f"{path}()", place, default.is_certain and _is_harmful(path))
            for each in _callees_behind(default.factory, program, is_method=False):
                yield line, each._replace(is_certain=default.is_certain)
        for hook in hooks_of(built.cls):
            for each in _callees_behind(hook.function, program, is_method=False):
                lines = hook.filling_lines(each.function, built.cls, built.omitted or ())
                yield line, each._replace(builds=built.cls if hook.is_method else None, lines=lines)


def _held_in(path: str, machine: Any) -> str:
    """Return the full name of the function in an attribute, as after `self.clock = time.time`, or ""."""
    root, _, name = path.partition(".")
    return _path_of(vars(machine).get(name)) if root == _SELF else ""


def _is_source(path: str, program: Program, arguments: int | None = 0) -> bool:
    module = package_of(path)
    is_own = module in ("oarlock", _SELF, _BUILT)
    return is_source_name(path, arguments) and not is_own and not program.has(module)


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
    if type(value) is FunctionType and is_written_in(program, value):
        yield _Callee(value, is_method)


def _path_of(value: Any) -> str:
    """Return the full name of a module, a class or a function. Any other object may be a lazy proxy."""
    cls = type(value)
    if cls is partial:
        path = _path_of(value.func)
        # The arguments of `partial(uuid8, 1, 2)` count together with those of a later call.
        return path if is_source_name(path, None) or not (value.args or value.keywords) else ""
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
    for default in (each for built in _constructions_in(function) for each in built.defaults()):
        if _is_source(path := _path_of(default.factory), program):
            if _is_harmful(path):
                yield default
        elif any(each.is_certain for each in sources_from(default.factory, program)):
            yield default


def _constructions_in(function: FunctionType) -> Iterator[_Construction]:
    """Yield the calls with which a function builds an object of a global class."""
    plain = []
    for code in codes_in(function.__code__):
        for cls, positional, keywords, line in classes_called_in(code, function.__globals__):
            plain.append((cls, line))
            yield _Construction(cls, line, _omitted_fields(cls, positional, keywords))
    for cls, line in _classes_built_in(function):
        if (cls, line) not in plain:
            yield _Construction(cls, line, None)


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


def _omitted_fields(cls: type, positional: int, keywords: Sequence[str]) -> list[str]:
    """Return the fields that a call surely leaves out."""
    if not (fields := field_names(cls)):
        return []
    try:
        given = signature_of(cls).bind_partial(*range(positional), **dict.fromkeys(keywords)).arguments
    except TypeError, ValueError:  # The class has no signature, or the call does not fit.
        return []
    if not given.keys() <= {*fields}:  # An alias or an `InitVar` may stand for any field.
        return []
    return [name for name in fields if name not in given]
