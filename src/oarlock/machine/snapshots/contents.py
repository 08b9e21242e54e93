"""Looks at what an object holds: whether it can change, and whether it is connected to anything outside."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sized
from itertools import accumulate, count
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
from oarlock.machine.values.atoms import ATOMS
from oarlock.machine.values.graph import LEAF, MAP, OBJECT, attributes, is_resource, layout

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
        installed = "site-packages" in (getattr(sys.modules.get(module), "__file__", None) or "")
        return not is_known_library(module) and (not installed or package_of(module) in self._packages)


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
    """Return what a value holds directly: its keys, items and attributes, or the owner of a method."""
    kind = layout(type(value)).kind
    if kind is LEAF:
        return [] if (owner := owner_of(value)) is None else [owner]
    items = [] if kind is OBJECT else [*value, *value.values()] if kind is MAP else [*value]
    return [*items, *attributes(value).values()]


def walk(values: Iterable[Any], inside: Callable[[Any], Iterable[Any]] = items_of) -> Iterator[Any]:
    """Yield some values and all that they hold, each once, except for numbers and strings."""
    left, seen = [*values], dict[int, Any]()
    while left:
        if type(value := left.pop()) not in ATOMS and id(value) not in seen:
            seen[id(value)] = value
            yield value
            left += inside(value)


def is_machine(value: Any) -> bool:
    return issubclass(type(value), StateMachine)


def outside_machines(value: Any) -> list[Any]:
    """Like `items_of`, but a reference to a state machine is not followed."""
    return [] if is_machine(value) else items_of(value)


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


def is_fixed(value: Any) -> bool:
    """Whether a value is immutable, or only leads back to a state machine, like one of its methods."""
    return is_machine(value) or is_machine(owner_of(value)) or is_immutable(value)


def is_mutable(value: Any) -> bool:
    """Whether an object itself can change."""
    cls = type(value)
    if layout(cls).kind is not LEAF:
        return layout(cls).mutable
    return issubclass(cls, bytearray | count) or (is_resource(cls) and not is_stateless(value))


def is_collection(value: Any) -> bool:
    """Whether an object of a library is known to hold data, like a `SortedList` or a random generator."""
    cls = type(value)
    if cls is SimpleNamespace or "random" in cls.__module__.split("."):
        return True
    return issubclass(cls, Sized) and cls.__module__ != "os" and not hasattr(cls, "close")


def is_self_contained(value: Any, program: Program) -> bool:
    """Whether a value holds only data and references to state machines: no resource and no callback."""
    keys: list[Any] = []  # functions such as the `key` of a sorted collection
    for each in walk([value], outside_machines):
        cls, kind = type(each), layout(type(each)).kind
        if is_machine(each) or issubclass(cls, type):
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
