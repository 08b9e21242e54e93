"""Finds the commands that visibly read the clock or draw on chance.

Members notice that only when their results differ, which a single member never does. Unlike
`oarlock.machine.snapshots.chance`, this search stays quiet in doubt, because its findings are warnings.
"""

from __future__ import annotations

import dis
import inspect
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from oarlock.machine import MachineAdapter
from oarlock.machine.snapshots.chance import is_source_name
from oarlock.machine.snapshots.contents import Program, globals_of, package_of
from oarlock.machine.snapshots.reach import Reach, default_factories
from oarlock.machine.snapshots.uses import CONSTRUCTORS, codes_in, names_in, steps_of
from oarlock.machine.values.records import Record, Style, style_of


def chance_warnings(adapter: MachineAdapter) -> list[str]:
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
        by_name[_called_as(function)].append(function)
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


def _called_as(function: FunctionType) -> str:
    path = function.__qualname__.split(".")
    return path[-2] if path[-1] in CONSTRUCTORS and len(path) > 1 else path[-1]


def _called_by(method: FunctionType, by_name: dict[str, list[FunctionType]]) -> list[FunctionType]:
    """Return a method, and the functions that it names, directly or through others."""
    found = [method]
    for function in found:
        names = {name for code in codes_in(function.__code__) for name in names_in(code)}
        found += [each for name in sorted(names) for each in by_name.get(name, ()) if each not in found]
    return found


def _sources_in(function: FunctionType, program: Program) -> Iterator[str]:
    for path, line in [*_paths_in(function), *_default_paths_in(function)]:
        module = package_of(path)
        if is_source_name(path) and module != "oarlock" and not program.has(module):
            yield f"{path}() at {function.__code__.co_filename}:{line}"


def _paths_in(function: FunctionType) -> Iterator[tuple[str, int | None]]:
    """Yield the full names that a function uses, such as `datetime.datetime.now`, each with its line."""
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is not assigned yet.
            variables[name] = _path_of(cell.cell_contents)
    for code in codes_in(function.__code__):
        path, module, line = "", "", None
        for step in steps_of(code):
            if path and step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
                path += f".{step.argval}"
                continue
            if step.opname in ("STORE_FAST", "STORE_DEREF"):
                variables[step.argval] = path  # which is empty, except after an import or for an alias
            elif path:
                yield path, line
            path, line = "", step.positions.lineno if step.positions else None
            if step.opname == "LOAD_GLOBAL":
                path = _path_of(function.__globals__.get(step.argval))
            elif step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
                path = variables.get(step.argval, "")
            elif step.opname == "IMPORT_NAME":
                path = module = step.argval
            elif step.opname == "IMPORT_FROM":
                path = f"{module}.{step.argval}"


def _default_paths_in(function: FunctionType) -> Iterator[tuple[str, int | None]]:
    """Yield the same for the default factories that surely run when the function builds a record."""
    for code in codes_in(function.__code__):
        keywords = {name for each in code.co_consts if type(each) is tuple for name in each}
        steps = steps_of(code)
        for place, step in enumerate(steps):
            cls = function.__globals__.get(step.argval) if step.opname == "LOAD_GLOBAL" else None
            if not issubclass(type(cls), type) or (call := _call_of(steps[place:])) is None:
                continue
            for factory in _factories_used(cls, call.arg or 0, keywords):
                inner = _paths_in(factory) if _path_of(factory).endswith("<lambda>") else ()
                for path in [_path_of(factory), *(path for path, _ in inner)]:
                    yield path, step.positions.lineno if step.positions else None


def _call_of(steps: list[dis.Instruction]) -> dis.Instruction | None:
    """Return the instruction that calls what the first one loads, without `*` or `**`."""

    def start_of(step: dis.Instruction) -> tuple[int | None, int | None] | None:
        return step.positions and (step.positions.lineno, step.positions.col_offset)

    for step in steps[1:]:
        if start_of(step) == start_of(steps[0]) and step.opname.startswith(
            ("CALL", "LOAD_ATTR", "LOAD_METH")
        ):
            return step if step.opname in ("CALL", "CALL_KW") else None
    return None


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
