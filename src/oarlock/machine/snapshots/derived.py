"""`DerivedPair`: `snapshot` and `restore` for a class that annotates its attributes in its body."""

from __future__ import annotations

import inspect
import types
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from itertools import count
from typing import Any

from oarlock.machine.declare import StateMachine
from oarlock.machine.values.generics import hints_of
from oarlock.machine.values.graph import attributes, caches_of, holds
from oarlock.machine.values.round_trip import ATOMS

_CONTAINERS = (defaultdict, OrderedDict, Counter, deque)


class DerivedPair:
    """Stores the attributes of an instance by name. An attribute that a snapshot lacks has its initial value.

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
        for name in sorted(caches_of(cls) & vars(machine).keys()):
            if holds(own, getattr(vars(machine)[name], "__self__", vars(machine)[name])):
                raise TypeError(f"the cache {name} refers to a part of the state, which a snapshot replaces")
        for name in dir(cls):
            shared = (
                name not in own and name[:2] != "__" and not name.isupper() and name not in caches_of(cls)
            )
            if shared and type(inspect.getattr_static(cls, name, None)).__hash__ is None:
                raise TypeError(f"the value of {name} belongs to the class: assign it in __init__")
        self._names = list(hints)
        self.type = typing.cast(Any, typing.TypedDict)(cls.__name__, hints, total=False)

    def snapshot(self, machine: Any) -> dict[str, Any]:
        own = attributes(machine)
        return {name: _stored(own[name]) for name in self._names if name in own}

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
