"""Identifies the code behind the name of a build, because a program can be edited and keep its name."""

from __future__ import annotations

import ast
import sys
from collections.abc import Container, Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from importlib.util import resolve_name
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from oarlock.library.source_code import code_of, is_program, source_modules
from oarlock.library.versions.code_identity import Survey
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import file_of, globals_of, is_installed, package_of
from oarlock.machine.built_in.tenure import Build, runs_application
from oarlock.machine.versions import SWITCH


class BuildIdentity(NamedTuple):
    """A member's build, with the checksums that `Tenure.commands` lists, by the name of the command."""

    build: Build
    commands: dict[str, int]


def identify_build(name: str, adapter: MachineAdapter, survey: Survey) -> BuildIdentity:
    """Describe the build of a state machine that is still in its initial state."""
    if not name:
        return BuildIdentity(Build(""), {})
    # All commands depend on a method such as `FlaskMachine.create_app`, although none of them names it.
    used = survey.names.union(getattr(type(adapter.backend.machine), "__oarlock_prepares__", ()))
    # Unlike `Code.sources`, this must not change with the release of Oarlock or of Python.
    modules = [*filter(is_program, source_modules(adapter, used, lambda module: _providers(module, used)))]
    files = {file for module in modules for file in (file_of(module), *_lazily_imported(module, used))}
    sources = crc32(type(adapter.backend.machine).__qualname__.encode(), code_of(map(Path, files))) or 1
    logic = survey.code.logic | {SWITCH: survey.upgrades}
    if adapter.backend.machine is not adapter.machine:  # All commands of a `Machine` run its method `apply`.
        logic = dict.fromkeys(logic, logic["apply"])
    commands = {each: crc32(each.encode(), logic[each]) for each in logic if runs_application(each)}
    return BuildIdentity(Build(name, sources), commands)


class _Import(NamedTuple):
    module: str
    name: str
    """What the statement takes from the module, or ""."""
    bound_as: str
    function: str
    """The function that has the statement, or "" if it runs when its own module is imported."""


def _providers(module: str, used: Container[str]) -> Iterator[str]:
    """Yield the modules from which a module imports some names. A constant does not know where it is from."""
    own = globals_of(sys.modules.get(module))
    for each in _imports_of(module):
        if not each.function and (each.name == "*" or (each.bound_as in used and each.bound_as in own)):
            yield each.module


def _lazily_imported(module: str, used: Container[str]) -> Iterator[str]:
    """Yield the program's files that the used functions of a module import, even if they have not run yet."""
    for each in _imports_of(module):
        if each.function in used and is_program(each.module):
            is_own = package_of(each.module) == package_of(module)
            files = _files_along(f"{each.module}.{each.name}".rstrip("."))
            yield from (file for file in files if is_own or not is_installed(file))


def _files_along(name: str) -> Iterator[str]:
    """Yield the files of a module and of its packages, without importing any."""
    path = None
    for part in name.split("."):
        if (spec := PathFinder.find_spec(part, path)) is None:
            return
        if spec.origin:
            yield spec.origin
        path = [*(spec.submodule_search_locations or ())]


def _imports_of(module: str) -> Iterator[_Import]:
    package = globals_of(sys.modules.get(module)).get("__package__")
    left: list[tuple[ast.AST, str]] = []
    with suppress(OSError, SyntaxError, ValueError):  # The module may have no source file.
        left.append((ast.parse(Path(file_of(module)).read_bytes()), ""))
    while left:
        node, function = left.pop()
        if isinstance(node, ast.Import):
            yield from (_Import(each.name, "", "", function) for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # A script may try a relative import first.
                source = resolve_name("." * node.level + (node.module or ""), package)
                yield from (
                    _Import(source, each.name, each.asname or each.name, function) for each in node.names
                )
        elif not isinstance(node, ast.expr):
            inside = node.name if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
            left += [(child, inside) for child in ast.iter_child_nodes(node)]
