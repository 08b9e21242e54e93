"""`CopyOnWriteMachine`: lets a worker thread encode a large collection while commands change it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from typing import Any, NamedTuple

from oarlock.machine.round_trip import ATOMS


class FrozenState(NamedTuple):
    """A point-in-time result of `snapshot`: the fields of a struct whose last field is a list."""

    head: tuple[Any, ...]
    """All fields but the last."""
    size: int
    items: Iterable[Any]
    """The items of the last field, from a shallow copy of the collection."""


class CopyOnWriteMachine:
    """Base class of state machines whose items are copy-on-write while a snapshot is being encoded.

    The snapshot shares its items with the collection. Commands may mutate items in place, so while `_readers`
    is not empty, the collection replaces each item with a copy before first returning it.
    """

    _readers: tuple[list[bool], ...] = ()
    """One list per snapshot in progress, which its encoding thread clears when done."""

    @abstractmethod
    def _freeze(self) -> FrozenState:
        """Return the state, and treat all items as shared from now on."""

    def _is_shared(self, item: object) -> bool:
        """Whether the item is mutable and a snapshot may be reading it."""
        return any(self._readers) and type(item) not in ATOMS


def is_incremental(machine: object) -> bool:
    """Whether incremental snapshots apply: not if a subclass overrides `snapshot` or `restore`."""
    for base in type(machine).__mro__ if isinstance(machine, CopyOnWriteMachine) else ():
        if vars(base).keys() & {"_freeze", "snapshot", "restore"}:
            return "_freeze" in vars(base)
    return False


def own_attributes(machine: object) -> list[str]:
    """Return the attributes that a subclass has added to an `CopyOnWriteMachine`, which `_freeze` omits."""
    battery = next(base for base in type(machine).__mro__ if "_freeze" in vars(base))
    known = {"_readers", *vars(battery())}
    return [name for name in vars(machine) if name not in known and name[:2] != "__"]


def freeze(machine: Any) -> tuple[FrozenState, list[bool]]:
    """Return the state of an `CopyOnWriteMachine`, and a list that the reader clears when done."""
    reading = [True]
    machine._readers = (*filter(None, machine._readers), reading)
    return machine._freeze(), reading
