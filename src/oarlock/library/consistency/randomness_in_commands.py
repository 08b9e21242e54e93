"""Finds the commands that visibly read the clock or use randomness.

Members notice that only when their results differ, which a single member never does. Unlike
`oarlock.machine.analysis.randomness`, this search stays quiet in doubt, because its findings are warnings.
"""

from __future__ import annotations

import inspect
import logging
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, globals_of, package_of
from oarlock.machine.analysis.randomness import is_source_name
from oarlock.machine.analysis.reach import Reach, default_factories
from oarlock.machine.analysis.uses import called_as, classes_called_in, codes_in, names_in, paths_in
from oarlock.machine.encoding.records import Record, Style, style_of

_log = logging.getLogger("oarlock.library")


def randomness_warnings(adapter: MachineAdapter) -> list[str]:
    """Return a warning for each place where a command, or a function that it calls, uses such a source."""
    commands = adapter.commands.by_name
    classes = [type(each) for each in (adapter.backend.machine, *adapter.parts)]
    classes += [*adapter.backend.classes(), *(cls for each in commands.values() for cls in each.spec.classes)]
    program = Program(classes)
    functions = Reach(program, [*(each.method for each in commands.values()), *classes]).functions
    sources = {function: list(_sources_in(function, program)) for function in functions}
    if not any(sources.values()):
        return []
    by_name: defaultdict[str, list[FunctionType]] = defaultdict(list)
    for function in functions:
        by_name[called_as(function)].append(function)
    warnings: dict[str, str] = {}
    for name, command in commands.items():
        method = inspect.unwrap(getattr(command.method, "__func__", command.method))
        for function in _called_by(method, by_name) if method in sources else ():
            for source in sources[function]:
                warnings.setdefault(
                    source,
                    f"the command {name} uses {source}, which gives a different value on each member and "
                    "after each restart. If the state or the result depends on that value, pass it to the "
                    "command as an argument, or measure durations with oarlock.now()",
                )
    return list(warnings.values())


def _called_by(method: FunctionType, by_name: dict[str, list[FunctionType]]) -> list[FunctionType]:
    """Return a method, and the functions that it names, directly or through others."""
    found = [method]
    for function in found:
        names = {name for code in codes_in(function.__code__) for name in names_in(code)}
        found += [each for name in sorted(names) for each in by_name.get(name, ()) if each not in found]
    return found


def _sources_in(function: FunctionType, program: Program) -> Iterator[str]:
    for path, line in [*paths_in(function, _path_of), *_default_paths_in(function)]:
        module = package_of(path)
        if is_source_name(path) and module != "oarlock" and not program.has(module):
            yield f"{path}() at {function.__code__.co_filename}:{line}"


def _default_paths_in(function: FunctionType) -> Iterator[tuple[str, int | None]]:
    """Like `paths_in`, for the default factories that surely run when the function builds a record."""
    for code in codes_in(function.__code__):
        keywords = {name for each in code.co_consts if type(each) is tuple for name in each}
        for cls, arguments, line in classes_called_in(code, function.__globals__):
            for factory in _factories_used(cls, arguments, keywords):
                inner = paths_in(factory, _path_of) if _path_of(factory).endswith("<lambda>") else ()
                for path in [_path_of(factory), *(path for path, _ in inner)]:
                    yield path, line


def _factories_used(cls: Any, arguments: int, keywords: set[str]) -> list[Any]:
    """Return the default factories of the fields that a call with so many arguments cannot have given."""
    factories = dict(default_factories(cls))
    if not factories or (style := style_of(cls)) is None:
        return []
    try:
        fields = Record(cls, style).fields[0 if style is Style.MODEL else arguments :]
    except (TypeError, NameError):  # The class is no valid record.
        return []
    return [factories[each.name] for each in fields if each.name in factories.keys() - keywords]


def _path_of(value: Any) -> str:
    """Return the full name of a module, a class or a function. Any other object may be a lazy proxy."""
    cls = type(value)
    if issubclass(cls, ModuleType):
        return str(globals_of(value).get("__name__", ""))
    if cls is not type and cls not in (FunctionType, BuiltinFunctionType, MethodType):
        return ""
    owner = getattr(value, "__self__", None)
    place = _path_of(owner) if type(owner) is type else value.__module__ or type(owner).__module__
    return f"{place}.{value.__name__}"


def warn_of_randomness(adapter: MachineAdapter) -> None:
    """Log the `randomness_warnings` of a class."""
    with suppress(Exception):  # Looking at a program can run any of its code, and this is only advice.
        for warning in randomness_warnings(adapter):
            _log.warning("%s", warning)
