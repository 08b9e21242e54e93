"""Detects whether two processes run the same state machine code."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from zlib import crc32

from oarlock.machine import MachineAdapter
from oarlock.machine.snapshots.contents import file_of, globals_of, is_installed, package_of

_NOT_FOLLOWED = {"oarlock", *sys.stdlib_module_names} - {"__main__"}
"""Packages whose modules are ignored unless they define a class of the state machine."""
_imported: dict[bytes, int] = {}
"""The files as they were first seen, because a later change does not reach a module that is imported."""


def code_of(files: Iterable[Path]) -> int:
    """Return a checksum of the current contents of source files, independent of their paths."""
    sums = []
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


def source_files(machine: MachineAdapter) -> list[Path]:
    """Return the files of the program's modules that a state machine uses."""
    kinds = [kind for each in (machine.backend.machine, *machine.parts) for kind in type(each).__mro__]
    defining = {kind.__module__ for kind in kinds}
    packages = {package_of(name) for name in defining}
    found: dict[str, Path] = {}
    left = [*defining]
    while left:
        name = left.pop()
        file = file_of(name)
        if name in found or not file:
            continue
        installed = package_of(name) not in packages and is_installed(file)
        if name not in defining and (installed or package_of(name) in _NOT_FOLLOWED):
            continue
        found[name] = Path(file)
        if package_of(name) not in _NOT_FOLLOWED:
            for value in [*globals_of(sys.modules.get(name)).values()]:
                if issubclass(type(value), ModuleType):  # `isinstance` would wake a lazy proxy.
                    left.append(str(globals_of(value).get("__name__")))
                elif issubclass(type(value), type | FunctionType):
                    left.append(str(getattr(value, "__module__", "")))
    return list(found.values())
