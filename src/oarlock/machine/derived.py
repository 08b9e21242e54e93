"""`DerivedPair`: `snapshot` and `restore` for a class that annotates its attributes in its body."""

from __future__ import annotations

import dis
import inspect
import types
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

from oarlock.machine.declare import StateMachine
from oarlock.machine.generics import hints_of
from oarlock.machine.graph import LEAF, OBJECT, attributes, caches_of, layout
from oarlock.machine.round_trip import ATOMS

_CONTAINERS = (defaultdict, OrderedDict, Counter, deque)
_BY_NAME = frozenset(["__dict__", "__setattr__", "setattr", "vars"])
"""The names with which a method could assign any attribute."""


class DerivedPair:
    """Stores the attributes of an instance by name. An attribute that a snapshot lacks has its initial value.

    A *setting* is an immutable value that only the constructor assigns. No command has written it, so it is
    left out, and a member that restarts with another value uses that one, as it would after a replay.

    Args:
        initial: Returns a new copy of the state machine in its initial state.

    Attributes:
        type: The type of the state: a `TypedDict` of the attributes.

    Raises:
        TypeError: The annotations do not cover the state. The message says why.
    """

    def __init__(self, machine: StateMachine, initial: Callable[[], Any]) -> None:
        cls, own = type(machine), attributes(machine)
        self._initial = initial
        hints = {
            name: _storable(hint)
            for name, hint in typing.get_type_hints(cls, include_extras=True).items()
            if (typing.get_origin(hint) or hint) is not typing.ClassVar and name not in caches_of(cls)
        }
        if not hints:
            raise TypeError("it annotates no attribute in its body")
        for name, value in own.items():
            if _is_part(value):
                hints[name] = hints_of(value.snapshot, value).get("return", Any)
            elif name not in hints:
                raise TypeError(
                    f"the attribute {name} is neither annotated in its body nor one of its caches"
                )
        for name in dir(cls):
            shared = (
                name not in own and name[:2] != "__" and not name.isupper() and name not in caches_of(cls)
            )
            if shared and type(inspect.getattr_static(cls, name, None)).__hash__ is None:
                raise TypeError(f"the value of {name} belongs to the class: assign it in __init__")
        self._names = list(hints)
        assigned = _assigned_by_methods(cls)
        self._settings = {
            name: value
            for name, value in own.items()
            if name not in assigned and _BY_NAME.isdisjoint(assigned) and _is_immutable(value)
        }
        self.type = typing.cast(Any, typing.TypedDict)(cls.__name__, hints, total=False)

    def snapshot(self, machine: Any) -> dict[str, Any]:
        own = attributes(machine)
        return {
            name: _stored(own[name])
            for name in self._names
            if name in own and not (name in self._settings and _is_same(own[name], self._settings[name]))
        }

    def fill(self, twin: Any) -> Any:
        """Give a copy its class's defaults as attributes, so that checksums cover them."""
        for name in self._names if twin is not None else ():
            if (
                name not in attributes(twin)
                and type(default := inspect.getattr_static(twin, name, self)) in ATOMS
            ):
                vars(twin)[name] = default
        return twin

    def restore(self, machine: Any, state: dict[str, Any]) -> None:
        initial, own = attributes(self._initial()), dict(attributes(machine))
        for name in self._names:
            blank: Any = initial.get(name)
            if _is_part(blank):  # in place, because handles and commands refer to it
                own[name].restore(state[name] if name in state else blank.snapshot())
            elif name in state or name in initial:
                object.__setattr__(machine, name, _like(blank, state[name]) if name in state else blank)
            elif name in own:
                object.__delattr__(machine, name)


def _is_part(value: Any) -> bool:
    return isinstance(value, StateMachine) and hasattr(value, "snapshot") and hasattr(value, "restore")


def _assigned_by_methods(cls: type) -> set[str]:
    """Return the attributes that methods other than the constructor assign, and the `_BY_NAME` in use."""

    def scan(code: Any) -> Iterator[str]:
        yield from _BY_NAME.intersection(code.co_names)
        yield from (each.argval for each in dis.get_instructions(code) if each.opname == "STORE_ATTR")
        for each in filter(inspect.iscode, code.co_consts):
            yield from scan(each)

    functions = [
        inspect.unwrap(getattr(each, "fset", None) or getattr(each, "__func__", each))
        for base in cls.__mro__
        for name, each in vars(base).items()
        if name not in ("__init__", "__post_init__")
    ]
    return {name for each in filter(inspect.isfunction, functions) for name in scan(each.__code__)}


def _is_immutable(value: Any) -> bool:
    kind, mutable, _ = layout(type(value))
    if kind is LEAF:
        return type(value) not in (count, bytearray)
    return not mutable and all(map(_is_immutable, attributes(value).values() if kind is OBJECT else value))


def _is_same(value: Any, initial: Any) -> bool:
    return value is initial or (type(value) is type(initial) and value == initial)


def _storable(hint: Any) -> Any:
    """Replace the containers that msgspec does not know by those that it does."""
    origin, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
    if origin is count:
        return tuple[int, ...]
    if origin in (typing.Union, types.UnionType):
        return typing.cast(Any, typing.Union)[tuple(map(_storable, inner))]
    if origin not in (list, dict, *_CONTAINERS):
        return hint
    plain: Any = list if origin in (list, deque) else dict
    return plain[(*map(_storable, inner), *[int] * (origin is Counter))] if inner else plain


def _stored(value: Any) -> Any:
    if type(value) is count:
        return count_arguments(value)
    return value.snapshot() if _is_part(value) else value


def count_arguments(counter: Any) -> tuple[int, ...]:
    """Return the next value and the step of an `itertools.count`, which only its text reveals."""
    return tuple(map(int, repr(counter).removeprefix("count(").removesuffix(")").split(",")))


def _like(blank: Any, value: Any) -> Any:
    """Give a value what only `__init__` knows: the factory of a `defaultdict`, or that it is a counter."""
    if type(blank) is count:
        return count(*value)
    if type(blank) is defaultdict and type(value) is dict:
        return defaultdict(blank.default_factory, value)
    return value


class OwnPair:
    """Calls the methods that a class defines. See `DerivedPair`."""

    snapshot = staticmethod(lambda machine: machine.snapshot())
    fill = staticmethod(lambda twin: twin)
    restore = staticmethod(lambda machine, state: machine.restore(state))
