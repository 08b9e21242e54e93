"""`ProgramFiles`: finds the source files on which commands depend, without importing any."""

from __future__ import annotations

import ast
import sys
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import FunctionType
from typing import NamedTuple
from zlib import crc32

from oarlock.library.source_code import code_of, is_program, source_modules
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import file_of, globals_of, is_installed, package_of
from oarlock.machine.analysis.uses import codes_in

_AT_IMPORT = ""
"""Stands for the function of a statement that runs when its own module is imported."""


class _File(NamedTuple):
    path: str
    module: str
    package: str
    """The package to which its relative imports refer."""


class _Import(NamedTuple):
    module: str
    name: str
    """What the statement takes from the module, or ""."""
    bound_as: str
    function: str
    """The name of the function that has the statement."""


class ProgramFiles:
    """Reads the `import` statements of a program, each file once."""

    def __init__(self) -> None:
        self._imports: dict[_File, list[_Import]] = {}

    def of_class(self, adapter: MachineAdapter, used: Container[str]) -> set[str]:
        """Return the files of a class, of the modules to which they refer, and of those that it imports from.

        Args:
            used: The names that its commands use, including those of their functions.
        """
        modules = source_modules(adapter, used, lambda module: self._providers(module, used))
        own = [_loaded(each) for each in modules if is_program(each)]
        imported = [found for file in own for found in self._imported_in(file, used)]
        return {each.path for each in (*own, *imported)}

    def imported_by(self, functions: Iterable[FunctionType]) -> set[str]:
        """Return the files that some functions import while they run, and those that these import in turn.

        The imports in a function of such a file only count if one of the given functions uses its name.
        """
        left: list[_File] = []
        used = {_AT_IMPORT}
        for each in functions:
            used.update(name for code in codes_in(each.__code__) for name in code.co_names)
            names = {code.co_name for code in codes_in(each.__code__)}
            left += self._imported_in(_loaded(each.__globals__.get("__name__", "")), names)
        found: set[_File] = set()
        while left:
            if (file := left.pop()) not in found:
                found.add(file)
                left += self._imported_in(file, used)
        return {each.path for each in found}

    def _providers(self, module: str, used: Container[str]) -> Iterator[str]:
        """Yield the modules from which a module imports some names. A constant does not know its module."""
        own = globals_of(sys.modules.get(module))
        for each in self._imports_of(_loaded(module)):
            is_used = each.name == "*" or (each.bound_as in used and each.bound_as in own)
            if is_used and each.function == _AT_IMPORT:
                yield each.module

    def _imported_in(self, file: _File, functions: Container[str]) -> Iterator[_File]:
        """Yield the program's files that some functions of a file import."""
        for each in self._imports_of(file):
            if each.function in functions and is_program(each.module):
                is_own = package_of(each.module) == package_of(file.module)
                files = _files_along(f"{each.module}.{each.name}".rstrip("."))
                yield from (found for found in files if is_own or not is_installed(found.path))

    def _imports_of(self, file: _File) -> list[_Import]:
        if file not in self._imports:
            self._imports[file] = [*_imports_in(file)]
        return self._imports[file]


def checksum_of_text(files: Iterable[str]) -> int:
    """Like `code_of`, but independent of line endings, which can differ between the checkouts of hosts."""
    sums = []
    for file in files:
        with suppress(OSError):  # The module may be in an archive.
            sums.append(crc32(Path(file).read_bytes().replace(b"\r\n", b"\n")))
    return code_of((), sums)


def _loaded(module: str) -> _File:
    return _File(file_of(module), module, globals_of(sys.modules.get(module)).get("__package__") or "")


def _files_along(name: str) -> Iterator[_File]:
    """Yield the files of a module and of its packages, without importing any."""
    path, parents = None, ""
    for part in name.split("."):
        spec = None
        with suppress(ImportError, ValueError):  # A module such as `__main__` may have no specification.
            # Only the first part can need another finder, such as that of an editable install.
            spec = PathFinder.find_spec(part, path) if parents else find_spec(part)
        if spec is None:
            return
        path, own = [*(spec.submodule_search_locations or ())], f"{parents}.{part}".lstrip(".")
        if spec.origin:
            yield _File(spec.origin, own, own if path else parents)
        parents = own


def _imports_in(file: _File) -> Iterator[_Import]:
    left: list[tuple[ast.AST, str]] = []
    with suppress(OSError, SyntaxError, ValueError):  # The module may have no source file.
        left.append((ast.parse(Path(file.path).read_bytes()), _AT_IMPORT))
    while left:
        node, function = left.pop()
        if isinstance(node, ast.Import):
            yield from (_Import(each.name, "", "", function) for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # A script may try a relative import first.
                source = resolve_name("." * node.level + (node.module or ""), file.package)
                yield from (
                    _Import(source, each.name, each.asname or each.name, function) for each in node.names
                )
        elif not isinstance(node, ast.expr):
            inside = node.name if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
            left += [(child, inside) for child in ast.iter_child_nodes(node)]
