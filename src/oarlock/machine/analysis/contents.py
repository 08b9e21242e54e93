"""Looks at what an object holds: whether it can change, and whether it is connected to anything outside."""

import builtins
import os
import site
import sys
import sysconfig
import types
from collections.abc import Callable, Iterable, Iterator, Sized
from functools import cache
from itertools import accumulate, count, islice
from textwrap import shorten
from types import (
    BuiltinFunctionType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any

from oarlock.machine.declare import StateMachine
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.facilities import facility_of
from oarlock.machine.encoding.graph import LEAF, OBJECT, attributes, children, is_resource, layout, reachable
from oarlock.machine.encoding.mappings import FrozenDict

# The lab imports this module in Pyodide, whose Python 3.14 lacks these classes.
_Absent = type("_Absent", (), {})
Sentinel: Any = getattr(builtins, "sentinel", _Absent)
LazyImport: Any = getattr(types, "LazyImportType", _Absent)

METHODS = (MethodType, BuiltinFunctionType, MethodWrapperType)
_STATELESS = ("_thread.lock", "_thread.RLock", "logging.Logger", "logging.LoggerAdapter")
_LIBRARIES = {"oarlock", "msgspec", "pydantic", *sys.stdlib_module_names} - {"__main__"}


class Program:
    """Tells the modules of the application from libraries.

    Args:
        classes: Classes of the application, whose packages count even if they are installed.
    """

    def __init__(self, classes: Iterable[type]) -> None:
        self._packages = {package_of(each.__module__) for each in classes}

    def has(self, module: str) -> bool:
        # The `__module__` of a proxy's class, or of a Cython function's, is a descriptor.
        if not isinstance(module, str) or is_known_library(module):
            return False
        return package_of(module) in self._packages or not is_installed(file_of(module))


def globals_of(module: Any) -> dict[str, Any]:
    """Return the namespace of a module. Unlike `vars`, this does not execute a lazily imported one."""
    try:
        namespace: dict[str, Any] = object.__getattribute__(module, "__dict__")
    except Exception:  # `sys.modules` may hold any object.
        return {}
    return namespace


def loaded_module(name: str) -> Any:
    """Return a module if the program has imported it, or None."""
    return sys.modules.get(name)


def awaits_import(module: str) -> bool:
    """Whether a `lazy import` names a module that is not loaded yet."""
    return module in getattr(sys, "lazy_modules", ())


def file_of(module: str) -> str:
    """Return the file of a loaded module, or ""."""
    return str(globals_of(sys.modules.get(module)).get("__file__") or "")


def is_installed(file: str) -> bool:
    """Whether a file is among this interpreter's libraries, or among another's that are on the path."""
    if file.startswith(_library_directories()) or "site-packages" in file or "dist-packages" in file:
        return True
    roots = (os.path.abspath(each) for each in sys.path if isinstance(each, str))
    return any(file.startswith(root) and file in _installed_into(root) for root in roots)


@cache
def _installed_into(directory: str) -> frozenset[str]:
    """Return the files that `pip install --target` has put into a directory."""
    from importlib.metadata import distributions  # It is slow to import, and clients never need it.

    records = "\n".join(each.read_text("RECORD") or "" for each in distributions(path=[directory]))
    return frozenset(os.path.join(directory, *line.split(",")[0].split("/")) for line in records.splitlines())


@cache
def _library_directories() -> tuple[str, ...]:
    found = {*site.getsitepackages(), site.USER_SITE, *map(sysconfig.get_path, ("purelib", "platlib"))}
    # On Windows, `site` also lists the root of the environment, where the application may be.
    return tuple(os.path.join(each, "") for each in found if each and each != sys.prefix)


def describe(error: BaseException) -> str:
    """Describe on one line why an analysis has failed."""
    return f"{type(error).__name__}: {shorten(str(error), 200)}"


def package_of(module: str) -> str:
    return str(module).partition(".")[0]


def is_known_library(module: str) -> bool:
    return package_of(module) in _LIBRARIES


def all_attributes(value: Any) -> dict[str, Any]:
    """Return the attributes of an object, including its caches."""
    members = (item for base in type(value).__mro__ for item in vars(base).items())
    slots = [name for name, each in members if type(each) is MemberDescriptorType and name[:2] != "__"]
    return {name: getattr(value, name) for name in slots if hasattr(value, name)} | getattr(
        value, "__dict__", {}
    )


def owner_of(value: Any) -> Any:
    """Return the object to which a method is bound, or None."""
    owner = value.__self__ if issubclass(type(value), METHODS) else None
    return None if issubclass(type(owner), ModuleType | type) else owner


def items_of(value: Any) -> list[Any]:
    """Return what a value holds directly: its keys, items and attributes, or the owner of a method.

    An object that refuses to be read, like an unbound proxy, has no items and is not `is_self_contained`.
    """
    try:
        return read_items(value)
    except MemoryError:
        raise
    except Exception:
        return []


def read_items(value: Any) -> list[Any]:
    """Like `items_of`, but raise what the object raises."""
    if type(value) is FrozenDict:  # Its `layout` is that of any object, on which stored checksums rest.
        return [*value, *value.values()]
    kind = layout(type(value)).kind
    if kind is LEAF:
        return [] if (owner := owner_of(value)) is None else [owner]
    return [*children(value), *(() if kind is OBJECT else attributes(value).values())]


def walk(values: Iterable[Any], inside: Callable[[Any], Iterable[Any]] = items_of) -> Iterator[Any]:
    """Like `reachable`, for any objects of the application: see `items_of`."""
    return reachable(values, inside)


def is_machine(value: Any) -> bool:
    return issubclass(type(value), StateMachine)


def outside_machines(value: Any) -> list[Any]:
    """Like `items_of`, but a reference to a state machine is not followed."""
    return [] if is_machine(value) else items_of(value)


def outside_facilities(value: Any) -> list[Any]:
    """Like `items_of`, but a logger, a metric or the like is not followed."""
    return [] if facility_of(type(value)) else items_of(value)


def facilities_in(values: Iterable[Any], objects_max: int | None = None) -> list[Any]:
    """Return the facilities in some values, outside state machines. The search may end after some objects."""
    held = walk(values, lambda each: [] if is_machine(each) else outside_facilities(each))
    return [each for each in islice(held, objects_max) if facility_of(type(each))]


def is_larger(value: Any, values_max: int) -> bool:
    """Whether a value holds more than some number of values."""
    sizes = (1 + len(outside_machines(each)) for each in walk([value], outside_machines))
    return any(total > values_max for total in accumulate(sizes))


def is_stateless(resource: Any) -> bool:
    """Whether a resource is a logger or a lock, which tells a command nothing about earlier ones."""
    return any(f"{base.__module__}.{base.__name__}" in _STATELESS for base in type(resource).__mro__)


def is_immutable(value: Any) -> bool:
    """Whether neither a value nor anything inside it can change."""
    return type(value) in ATOMS or not any(map(is_mutable, walk([value])))


def _is_settled(value: Any) -> bool:
    """Like `is_immutable`, but what changes inside a facility does not count."""
    if type(value) in ATOMS:
        return True
    held = walk([value], outside_facilities)
    return not any(is_mutable(each) and not facility_of(type(each)) for each in held)


def is_fixed(value: Any) -> bool:
    """Whether a value is immutable, a facility, or only leads back to a state machine, like its methods."""
    return is_machine(value) or is_machine(owner_of(value)) or _is_settled(value)


def is_mutable(value: Any) -> bool:
    """Whether an object itself can change."""
    cls = type(value)
    try:
        kind, mutable, _ = layout(cls)
    except Exception:  # Its class refuses to be examined.
        return True
    if kind is not LEAF:
        return mutable
    return issubclass(cls, bytearray | count) or (is_resource(cls) and not is_stateless(value))


def is_collection(value: Any) -> bool:
    """Whether an object of a library is known to hold data, like a `SortedList` or a random generator."""
    cls = type(value)
    if cls is SimpleNamespace or "random" in str(cls.__module__).split("."):
        return True
    return issubclass(cls, Sized) and cls.__module__ != "os" and not hasattr(cls, "close")


def is_self_contained(value: Any, program: Program, apart_from: Iterable[Any] = ()) -> bool:
    """Whether a value holds only data and references to state machines: no resource and no callback."""
    try:
        return _holds_only_data(value, program, set(map(id, apart_from)))
    except MemoryError:
        raise
    except Exception:
        return False


def _holds_only_data(value: Any, program: Program, excused: set[int]) -> bool:
    def is_skipped(each: Any) -> bool:
        return is_machine(each) or id(each) in excused

    keys: list[Any] = []  # functions such as the `key` of a sorted collection
    for each in walk([value], lambda holder: [] if is_skipped(holder) else read_items(holder)):
        cls, kind = type(each), layout(type(each)).kind
        if is_skipped(each) or issubclass(cls, type) or cls is FrozenDict:
            continue
        if cls is FunctionType or issubclass(cls, METHODS):
            if not (_is_inner_method(each, value) or any(each is key for key in keys)):
                return False
        elif kind is LEAF:
            if is_resource(cls) and not is_stateless(each):
                return False
        elif hasattr(cls, "__del__") or (kind is OBJECT and not _is_record(each, program)):
            return False
        elif issubclass(cls, Sized):
            keys += attributes(each).values()
    return True


def _is_inner_method(method: Any, value: Any) -> bool:
    """Whether a method belongs to a state machine or to a container, and so is no subscriber's."""
    owner = owner_of(method)
    return is_machine(owner) or (method is not value and issubclass(type(owner), Sized))


def _is_record(value: Any, program: Program) -> bool:
    cls = type(value)
    is_opaque = not (attributes(value) or hasattr(cls, "__slots__") or cls.__dictoffset__)
    return not is_opaque and (program.has(cls.__module__) or is_collection(value))
