"""Lets a package export names without importing their modules until a name is used.

Importing any module runs the `__init__` of its package. If that imported all of the package's modules, a
client that needs one type of `oarlock.raft` would load the whole consensus core.

A package imports its names under ``if TYPE_CHECKING:``, for type checkers and the API reference, and calls
`export_lazily` in the ``else`` branch, so that type checkers still report a name that does not exist.

Oarlock's own modules use ``from package import name``, which loads the name together with the importing
module. So no import is postponed to a moment when it could block an event loop, or fail at exit.
"""

from __future__ import annotations

import gc
import os
import sys
from importlib import import_module
from types import ModuleType

_LARGE_IMPORT_OBJECTS = 10_000
_IMMORTAL_OBJECTS_MAX = 1000
"""Python 3.12 counts its few hundred immortal objects as frozen. A program's `gc.freeze` adds thousands."""

_has_paused_collections = False


def export_lazily(package: str, names_by_module: dict[str, str]) -> None:
    """Give a package the `__getattr__` and `__dir__` that import each name on first use.

    Args:
        package: The package's `__name__`.
        names_by_module: The names that each module provides, separated by white space. The name of a module
            is relative to the package if it starts with a dot.
    """
    namespace = vars(sys.modules[package])
    modules = {name: module for module, names in names_by_module.items() for name in names.split()}

    def load(name: str) -> object:
        if name in modules:
            namespace[name] = getattr(_import_without_collections(modules[name], package), name)
            return namespace[name]
        missing = AttributeError(f"module {package!r} has no attribute {name!r}")
        if name.startswith("_") or not name.isidentifier():
            raise missing
        # A program may use `oarlock.raft.messages` after importing only `oarlock.raft`.
        try:
            return import_module(f".{name}", package)
        except ModuleNotFoundError as error:
            raise missing from (None if error.name == f"{package}.{name}" else error)

    namespace["__getattr__"] = load
    namespace["__dir__"] = lambda: sorted(namespace["__all__"])


def _import_without_collections(module: str, package: str) -> ModuleType:
    """Import a module while the garbage collector is paused, which saves a client a tenth of its start.

    Classes and functions are no garbage, but creating them would trigger some eighty collections.
    """
    global _has_paused_collections
    if not gc.isenabled():  # The program, or another import, decides when the pause ends.
        return import_module(module, package)
    try:
        _has_paused_collections = True
        gc.disable()
        return import_module(module, package)
    finally:
        _promote_young_objects()
        _has_paused_collections = False
        gc.enable()


def _promote_young_objects() -> None:
    """Move the objects of a large import to the oldest generation, without visiting them.

    Otherwise the next collection of each younger generation would visit all of them, only to find them alive.
    The program's few young objects move with them, so any garbage among those waits for a full collection.
    """
    # Unfreezing would also thaw what the program has frozen, for example before it forks.
    if gc.get_count()[0] > _LARGE_IMPORT_OBJECTS and gc.get_freeze_count() < _IMMORTAL_OBJECTS_MAX:
        gc.freeze()
        gc.unfreeze()


def _resume_collections() -> None:
    """End the pause in a forked child, which lacks the importing thread."""
    if _has_paused_collections:
        gc.enable()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_collections)
