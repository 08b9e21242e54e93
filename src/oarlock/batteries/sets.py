"""`Set`: a replicated set."""

from collections.abc import Iterator
from typing import Generic, TypeVar

from oarlock.batteries.battery import Battery, Stored
from oarlock.machine import command, query
from oarlock.machine.built_in.cleanup import clear_table
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, FrozenState
from oarlock.machine.topics import topic

T = TypeVar("T")


class Set(Battery, CopyOnWriteMachine, Generic[T]):
    """A replicated set: ``Set[str]()``.

    Items keep their insertion order. Unlike in a Python `set`, the iteration order is the same on every
    member, so commands may iterate over the set.
    """

    def __init__(self) -> None:
        super().__init__()
        self._items: dict[T, None] = {}

    @command
    @topic("item")
    def add(self, item: T) -> bool:
        """Add an item. Return True if the item was not in the set before. Raises `Full`."""
        [item] = self._exact(Set.add, item)
        if item in self._items:
            return False
        self._need_room()
        self._items[item] = None
        return True

    @command
    def update(self, items: list[T]) -> None:
        """Add several items atomically. Raises `Full`."""
        [items] = self._exact(Set.update, items)
        new = dict.fromkeys(item for item in items if item not in self._items)
        self._need_room(len(new))
        self._items.update(new)

    @command
    @topic("item")
    def discard(self, item: T) -> bool:
        """Remove an item. Return whether the item was in the set."""
        if item not in self._items:
            return False
        del self._items[item]
        return True

    @command
    def clear(self) -> None:
        clear_table(self._items, self._readers)

    @query
    @topic("item")
    def contains(self, item: T) -> bool:
        return item in self._items

    @query
    def copy(self) -> set[T]:
        """Return all items."""
        return set(self._items)

    def snapshot(self) -> Stored[T]:
        return Stored(self._maxsize, list(self._items))

    def restore(self, state: Stored[T]) -> None:
        self._maxsize, self._items = state.maxsize, dict.fromkeys(state.items)

    def _freeze(self) -> FrozenState:
        return FrozenState((self._maxsize,), len(self), list(self._items))

    def __contains__(self, item: object) -> bool:
        return item in self._items

    def __iter__(self) -> Iterator[T]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)
