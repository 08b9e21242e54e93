"""Lets a package export names without importing their modules until a name is used.

Importing any module runs the `__init__` of its package. If that imported all of the package's modules, a
client that needs one type of `oarlock.raft` would load the whole consensus core.

A package imports its names under ``if TYPE_CHECKING:``, for type checkers and the API reference, and calls
`export_lazily` in the ``else`` branch, so that type checkers still report a name that does not exist.

Oarlock's own modules use ``from package import name``, which loads the name together with the importing
module. So no import is postponed to a moment when it could block an event loop, or fail at exit.
"""

import sys
from importlib import import_module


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
            namespace[name] = getattr(import_module(modules[name], package), name)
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
