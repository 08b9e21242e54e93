"""`CopyOnWriteMachine`: lets a worker thread encode a large collection while commands change it."""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from oarlock.machine.encoding.atoms import ATOMS


class FrozenState(NamedTuple):
    """A point-in-time view of a collection's state.

    The state of a collection is a struct, and the struct's last field is the list of items.
    """

    head: tuple[Any, ...]
    """All fields of the state's struct except the final list of items."""
    size: int
    items: Iterable[Any]
    """The items for the struct's last field, taken from a shallow copy of the collection."""


class Rereadable:
    """The items that a function yields for these arguments. Each iteration calls the function anew."""

    def __init__(self, function: Callable[..., Iterator[Any]], *arguments: Any) -> None:
        self._function, self._arguments = function, arguments

    def __iter__(self) -> Iterator[Any]:
        return self._function(*self._arguments)


class CopyOnWriteMachine:
    """Base class of state machines whose items are copy-on-write while a snapshot is being encoded.

    The snapshot shares its items with the collection. Commands may mutate items in place. While a snapshot is
    being encoded, the collection therefore replaces an item with a copy when the item is first accessed.
    """

    _readers: tuple[list[bool], ...] = ()
    """One flag per snapshot in progress.

    Each flag is a list that is emptied when the snapshot has been encoded.
    """

    @abstractmethod
    def _freeze(self) -> FrozenState:
        """Return a view of the state for a snapshot, and mark all current items as copy-on-write."""

    def _is_shared(self, item: object) -> bool:
        """Whether the item is mutable and a snapshot may be reading it."""
        return any(self._readers) and type(item) not in ATOMS


def is_incremental(machine: object) -> bool:
    """Whether the machine can use copy-on-write snapshots.

    Overriding `snapshot` or `restore` disables copy-on-write snapshots.
    """
    for base in type(machine).__mro__ if isinstance(machine, CopyOnWriteMachine) else ():
        if vars(base).keys() & {"_freeze", "snapshot", "restore"}:
            return "_freeze" in vars(base)
    return False


def own_attributes(machine: object) -> list[str]:
    """Return the attributes that a subclass adds to a built-in collection.

    Snapshots omit these attributes.
    """
    battery = next(base for base in type(machine).__mro__ if "_freeze" in vars(base))
    known = {"_readers", *vars(battery())}
    return [name for name in vars(machine) if name not in known and name[:2] != "__"]


def freeze(machine: Any) -> tuple[FrozenState, list[bool]]:
    """Return a copy-on-write view of a collection's state, and an in-use flag.

    The flag is a list, which the caller empties to release the view.
    """
    reading = [True]
    machine._readers = (*filter(None, machine._readers), reading)
    return machine._freeze(), reading
