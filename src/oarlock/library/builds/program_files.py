"""`ProgramFiles`: finds the source files on which commands depend, without importing any."""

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
    """Reads the `import` statements of a program, each file once.

    Args:
        used: The names that the commands use, including those of their functions.
    """

    def __init__(self, adapter: MachineAdapter, used: set[str]) -> None:
        self._used, self._imports = used, dict[_File, list[_Import]]()
        own = [_loaded(each) for each in source_modules(adapter, used, self._providers) if is_program(each)]
        self._of_class = [*own, *(found for file in own for found in self._imported_in(file, used))]

    def of_class(self) -> set[str]:
        """Return the files of the class, of the modules to which they refer, and of those it imports from."""
        return {each.path for each in self._of_class}

    def imported_by_class(self) -> set[str]:
        """Return those files with all that they import."""
        return self._with_imports(self._of_class)

    def imported_by(self, functions: Iterable[FunctionType]) -> set[str]:
        """Return the files that some functions import while they run, with all that these import."""
        files: list[_File] = []
        for each in functions:
            names = {code.co_name for code in codes_in(each.__code__)}
            files += self._imported_in(_loaded(each.__globals__.get("__name__", "")), names)
        return self._with_imports(files)

    def _with_imports(self, files: Iterable[_File]) -> set[str]:
        """Follow the imports at the top of files, and in those functions whose names the commands use."""
        left, found, functions = [*files], set[_File](), {_AT_IMPORT, *self._used}
        while left:
            if (file := left.pop()) not in found:
                found.add(file)
                left += self._imported_in(file, functions)
        return {each.path for each in found}

    def _providers(self, module: str) -> Iterator[str]:
        """Yield the modules from which a module imports used names. A constant does not know its module."""
        own = globals_of(sys.modules.get(module))
        for each in self._imports_of(_loaded(module)):
            is_used = each.name == "*" or (each.bound_as in self._used and each.bound_as in own)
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
