"""Detects whether two processes run the same state machine code."""

import os
import sys
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from zlib import crc32

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import file_of, globals_of, is_installed, package_of

_NOT_FOLLOWED = {"oarlock", *sys.stdlib_module_names} - {"__main__"}
"""Packages whose modules are ignored unless they define a class of the state machine."""
_imported: dict[bytes, int] = {}
"""The files as they were first seen, because a later change does not reach a module that is imported."""


def code_of(files: Iterable[Path], others: Iterable[int] = ()) -> int:
    """Return a checksum of the current contents of source files, independent of their paths.

    Args:
        others: The CRC-32 of each further file.
    """
    sums = [*others]
    for file in files:
        with suppress(OSError):  # the module may be in an archive
            sums.append(crc32(file.read_bytes()))
    return crc32(repr(sorted(sums)).encode())


def imported_files() -> dict[bytes, int]:
    """Return a checksum of the size and the modification time of each imported module's file, by its path."""
    for file in filter(None, map(file_of, list(sys.modules))):
        with suppress(OSError):  # the module may be in an archive
            status = Path(file).stat()
            _imported.setdefault(os.fsencode(file), crc32(b"%d %d" % (status.st_size, status.st_mtime_ns)))
    return _imported.copy()


def is_program(module: str) -> bool:
    """Whether a module belongs neither to Oarlock nor to the standard library."""
    return package_of(module) not in _NOT_FOLLOWED


def source_files(machine: MachineAdapter) -> list[Path]:
    """Return the files of the program's modules that a state machine uses."""
    return [Path(file_of(each)) for each in source_modules(machine)]


def source_modules(
    machine: MachineAdapter,
    submodules: Container[str] | None = None,
    more: Callable[[str], Iterable[str]] = lambda module: (),
) -> list[str]:
    """Return the modules that define a state machine, and those of the program to which they refer.

    Args:
        submodules: If given, only these submodules of a package count. A package refers to all that any code
            has imported, which varies between the processes of one program.
        more: Returns further modules that a module depends on.
    """
    kinds = [kind for each in (machine.backend.machine, *machine.parts) for kind in type(each).__mro__]
    defining = {kind.__module__ for kind in kinds}
    packages = {package_of(name) for name in defining}
    found: dict[str, None] = {}
    left = [*defining]
    while left:
        name = left.pop()
        file = file_of(name)
        if name in found or not file:
            continue
        installed = package_of(name) not in packages and is_installed(file)
        if name not in defining and (installed or not is_program(name)):
            continue
        found[name] = None
        if is_program(name):
            left += [*_referred_to_by(name, submodules), *more(name)]
    return [*found]


def _referred_to_by(module: str, submodules: Container[str] | None) -> Iterable[str]:
    for key, value in [*globals_of(sys.modules.get(module)).items()]:
        if issubclass(type(value), ModuleType):  # `isinstance` would wake a lazy proxy.
            name = str(globals_of(value).get("__name__"))
            if submodules is None or key in submodules or name != f"{module}.{key}":
                yield name
        elif issubclass(type(value), type | FunctionType):
            yield str(getattr(value, "__module__", ""))
