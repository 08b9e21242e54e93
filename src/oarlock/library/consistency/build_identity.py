"""Identifies the code behind the name of a build, because a program can be edited and keep its name."""

from __future__ import annotations

import ast
import sys
from collections.abc import Container, Iterator
from contextlib import suppress
from importlib.util import resolve_name
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from oarlock.library.consistency.code_identity import Code, checksum_of_upgrades, names_in_commands
from oarlock.library.source_code import code_of, is_program, source_modules
from oarlock.machine import MachineAdapter
from oarlock.machine.built_in.tenure import Build, runs_application
from oarlock.machine.snapshots.contents import file_of, globals_of
from oarlock.machine.versions import SWITCH


class BuildIdentity(NamedTuple):
    """A member's build, with the checksums that `Tenure.commands` lists, by the name of the command."""

    build: Build
    commands: dict[str, int]


def identify_build(name: str, adapter: MachineAdapter, code: Code) -> BuildIdentity:
    """Describe the build of a state machine that is still in its initial state."""
    if not name:
        return BuildIdentity(Build(""), {})
    used = names_in_commands(adapter)
    modules = source_modules(adapter, used, lambda module: _providers(module, used))
    # Unlike `Code.sources`, this must not change with the release of Oarlock or of Python.
    files = code_of(Path(file_of(each)) for each in modules if is_program(each))
    sources = crc32(type(adapter.backend.machine).__qualname__.encode(), files) or 1
    logic = code.logic | {SWITCH: checksum_of_upgrades(adapter)}
    if adapter.backend.machine is not adapter.machine:  # All commands of a `Machine` run its method `apply`.
        logic = dict.fromkeys(logic, logic["apply"])
    commands = {each: crc32(each.encode(), logic[each]) for each in logic if runs_application(each)}
    return BuildIdentity(Build(name, sources), commands)


def _providers(module: str, used: Container[str]) -> Iterator[str]:
    """Yield the modules from which a module imports some names. A constant does not know where it is from."""
    package = globals_of(sys.modules.get(module)).get("__package__")
    with suppress(OSError, SyntaxError, ValueError, ImportError):  # The module may have no source file.
        for each in ast.parse(Path(file_of(module)).read_bytes()).body:
            if isinstance(each, ast.ImportFrom):
                names = [alias.asname or alias.name for alias in each.names]
                if any(name == "*" or name in used for name in names):
                    yield resolve_name("." * each.level + (each.module or ""), package)
