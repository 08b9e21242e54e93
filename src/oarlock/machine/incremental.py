"""`Incremental`: lets a worker thread encode a large collection while commands continue to change it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from typing import Any, NamedTuple

from oarlock.machine.round_trip import ATOMS


class Frozen(NamedTuple):
    """The result of `snapshot` as of one moment: the fields of a struct whose last field is a list."""

    head: tuple[Any, ...]
    """All fields but the last."""
    size: int
    items: Iterable[Any]
    """The items of that list, from a shallow copy of the collection."""


class Incremental:
    """Base class of state machines that copy their items on write while a snapshot is encoded.

    The snapshot shares the items with the collection. A command may change an item in place, so as long as
    `_readers` is not empty, the collection replaces an item by a copy before it first hands it out.
    """

    _readers: tuple[list[bool], ...] = ()
    """For each snapshot, a list that is emptied when it is finished, perhaps by another thread."""

    @abstractmethod
    def _freeze(self) -> Frozen:
        """Return the state, and treat all items as shared from now on."""

    def _is_shared(self, item: object) -> bool:
        """Whether a snapshot may be reading this item, and a command could change it."""
        return any(self._readers) and type(item) not in ATOMS


def is_incremental(machine: object) -> bool:
    """Whether `_freeze` describes the state, which it does not if a subclass has its own `snapshot`."""
    for base in type(machine).__mro__ if isinstance(machine, Incremental) else ():
        if vars(base).keys() & {"_freeze", "snapshot", "restore"}:
            return "_freeze" in vars(base)
    return False


def own_attributes(machine: object) -> list[str]:
    """Return the attributes that a subclass has added to an `Incremental`, which `_freeze` omits."""
    battery = next(base for base in type(machine).__mro__ if "_freeze" in vars(base))
    known = {"_readers", *vars(battery())}
    return [name for name in vars(machine) if name not in known and name[:2] != "__"]


def freeze(machine: Any) -> tuple[Frozen, list[bool]]:
    """Return the state of an `Incremental`, and a list to clear when it is no longer read."""
    reading = [True]
    machine._readers = (*filter(None, machine._readers), reading)
    return machine._freeze(), reading
