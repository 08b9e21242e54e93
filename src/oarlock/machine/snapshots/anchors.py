"""`Anchors`: keeps the objects of the state to which a cache or a helper refers, when a snapshot is loaded.

After ``self.repository = Repository(self.orders)``, a new list in `orders` would leave the repository with
the old one. So the list is an *anchor*: it stays, and gets the contents of the loaded one. That also works if
the reference cannot be replaced, as in a closure or a bound method.
"""

import gc
from collections import deque
from collections.abc import Collection, Iterator
from itertools import count, islice
from types import FunctionType, ModuleType
from typing import Any

import msgspec

from oarlock.machine.analysis.contents import (
    all_attributes,
    is_machine,
    is_mutable,
    items_of,
    package_of,
    walk,
)
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import MAP, OBJECT, SEQUENCE, attributes, is_resource, layout
from oarlock.machine.encoding.incremental import CopyOnWriteMachine

Path = tuple[Any, ...]
"""The names of the attributes, the keys and the positions that lead from a state machine to an object."""

_HELD_MAX = 1_000_000
"""How many objects of one cache are searched. Through a client, a cache may lead to the whole process."""


class Anchors:
    """The anchors of a state machine, which is in its initial state.

    Args:
        holders: The attributes that are not state.
    """

    def __init__(self, machine: Any, holders: Collection[str]) -> None:
        self._holders = holders
        own = all_attributes(machine)
        names = [name for name in own if name in holders and type(own[name]) not in ATOMS]
        paths = self._paths_in(machine) if names else {}
        self._paths = [*dict.fromkeys(paths[each] for name in names for each in _held(own[name], paths))]

    def _paths_in(self, machine: Any) -> dict[int, Path]:
        """Return the shortest path to each mutable object of the state, by the object's ID."""
        found: dict[int, Path] = {}
        seen = {id(machine): machine}
        left = deque[tuple[Path, Any]](
            ((name,), each) for name, each in attributes(machine).items() if name not in self._holders
        )
        while left:
            path, value = left.popleft()
            if type(value) not in ATOMS and id(value) not in seen:
                seen[id(value)] = value
                if is_mutable(value) and not is_resource(type(value)):
                    found[id(value)] = path
                left += (((*path, step), each) for step, each in _steps(value).items())
        return found

    def of(self, machine: Any) -> dict[Path, Any]:
        """Return the objects that are in the anchors' places."""
        found = {}
        for path in self._paths:
            value = machine
            for step in path:
                value = _steps(value).get(step)
            found[path] = value
        return found

    def is_independent(self, cache: Any, machines: list[Any]) -> bool:
        """Whether a cache refers neither to the state nor to a state machine, of which the root is last."""
        return not _held(cache, {*self._paths_in(machines[-1]), *map(id, machines)})

    def held_by(self, machine: Any, name: str) -> list[Path]:
        """Return the places of the objects of the state to which an attribute refers."""
        paths = self._paths_in(machine)
        return [paths[each] for each in _held(all_attributes(machine).get(name), paths)]

    def holds_other_state(self, machine: Any, cache: Any) -> bool:
        """Whether a cache refers to an object of the state that a snapshot would replace."""
        paths, anchors = self._paths_in(machine), set(map(id, self.of(machine).values()))
        return not anchors.issuperset(_held(cache, paths))

    def detached(self, machine: Any, anchors: dict[Path, Any]) -> Iterator[tuple[str, Path]]:
        """Yield each attribute that refers to an anchor which the state has lost, with the anchor's path."""
        lost = {
            id(anchors[path]): path for path, each in self.of(machine).items() if each is not anchors[path]
        }
        for name, value in all_attributes(machine).items() if lost else ():
            if name in self._holders:
                yield from ((name, lost[each]) for each in _held(value, lost))

    def attach(self, machine: Any, anchors: dict[Path, Any]) -> None:
        """Put the anchors back into a state that has been restored, and update `anchors`."""
        loaded, replacements = self.of(machine), dict[int, Any]()
        wanted = {path for _, path in self.detached(machine, anchors)}
        for path, new in loaded.items():
            old = anchors[path]
            if type(new) is not type(old):
                continue
            if path not in wanted:  # `restore` has filled it, or has given the cache the new object
                anchors[path] = new
            elif type(old) is count:  # it cannot be set, so the cache gets the new one
                replacements[id(old)] = anchors[path] = new
            else:
                refill(old, new)
                replacements[id(new)] = old
        if replacements:
            replace_all(machine, replacements)


def _steps(value: Any) -> dict[Any, Any]:
    try:
        kind = layout(type(value)).kind
        if kind is OBJECT:
            return {} if issubclass(type(value), CopyOnWriteMachine) else attributes(value)
        return value if kind is MAP else dict(enumerate(value)) if kind is SEQUENCE else {}
    except MemoryError:
        raise
    except Exception:  # No snapshot stores what cannot be read, so there is no anchor in it.
        return {}


def _held(cache: Any, targets: Collection[int]) -> list[int]:
    """Return the IDs of those targets to which a cache refers, other than through a target."""

    def referents(value: Any) -> list[Any]:
        cls = type(value)
        if cls is FunctionType:
            return [value.__closure__, value.__defaults__]
        is_foreign = is_resource(cls) or package_of(cls.__module__) == "oarlock"
        if is_foreign or id(value) in targets or is_machine(value) or issubclass(cls, type | ModuleType):
            return []
        return gc.get_referents(value)

    return [id(each) for each in islice(walk([cache], referents), _HELD_MAX) if id(each) in targets]


def refill(target: Any, source: Any) -> None:
    """Give a mutable object the contents of another of its class."""
    if isinstance(target, dict | set):
        target.clear()
        target.update(source)
    elif isinstance(target, list | deque | bytearray):
        target.clear()
        target.extend(source)
    else:
        set_attributes(target, all_attributes(source))
        for name in ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__"):
            if hasattr(source, name):
                object.__setattr__(target, name, getattr(source, name))


def set_attributes(target: Any, new: dict[str, Any]) -> None:
    """Replace all attributes of an object, without calling its `__setattr__`."""
    for name in all_attributes(target).keys() - new.keys():
        object.__delattr__(target, name)
    for name, each in new.items():
        set_attribute(target, name, each)


def set_attribute(target: Any, name: str, value: Any) -> None:
    if name in getattr(target, "__struct_fields__", ()):
        msgspec.structs.force_setattr(target, name, value)
    else:
        object.__setattr__(target, name, value)


def replace_all(machine: Any, replacements: dict[int, Any]) -> None:
    """Replace each reference to some objects, because the loaded state may share them."""

    def inside(value: Any) -> list[Any]:
        if issubclass(type(value), CopyOnWriteMachine) and value is not machine:
            return []
        try:
            kind = layout(type(value)).kind
            steps = all_attributes(value) if kind is OBJECT else _steps(value)
        except MemoryError:
            raise
        except Exception:  # An unbound proxy holds nothing of the loaded state.
            return []
        for step in [step for step, each in steps.items() if id(each) in replacements]:
            if kind is OBJECT:
                set_attribute(value, step, replacements[id(steps[step])])
            elif is_mutable(value):
                value[step] = replacements[id(steps[step])]
        return [*all_attributes(value).values()] if value is machine else items_of(value)

    deque(walk([machine], inside), maxlen=0)
