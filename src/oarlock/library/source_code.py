"""Detects whether two processes run the same state machine code."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from zlib import crc32

from oarlock.machine import MachineAdapter

_NOT_FOLLOWED = {"oarlock", *sys.stdlib_module_names} - {"__main__"}
"""Packages whose modules are ignored unless they define a class of the state machine."""


def code_of(files: Iterable[Path]) -> int:
    """Return a checksum of the current contents of source files, independent of their paths."""
    sums = []
    for file in files:
        with suppress(OSError):  # the module may be in an archive
            sums.append(crc32(file.read_bytes()))
    return crc32(repr(sorted(sums)).encode())


def source_files(machine: MachineAdapter) -> list[Path]:
    """Return the files of the program's modules that a state machine uses."""
    kinds = [kind for each in (machine.backend.machine, *machine.parts) for kind in type(each).__mro__]
    defining = {kind.__module__ for kind in kinds}
    packages = {_package(name) for name in defining}
    found: dict[str, Path] = {}
    left = [*defining]
    while left:
        name = left.pop()
        module = sys.modules.get(name)
        file = getattr(module, "__file__", None)
        if name in found or not file:
            continue
        installed = _package(name) not in packages and "site-packages" in Path(file).parts
        if name not in defining and (installed or _package(name) in _NOT_FOLLOWED):
            continue
        found[name] = Path(file)
        if _package(name) not in _NOT_FOLLOWED:
            for value in [*vars(module).values()]:
                if isinstance(value, ModuleType):
                    left.append(value.__name__)
                elif isinstance(value, type | FunctionType):
                    left.append(str(value.__module__))
    return list(found.values())


def _package(module: str) -> str:
    return module.partition(".")[0]
