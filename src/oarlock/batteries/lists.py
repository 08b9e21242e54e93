"""`List`: a replicated list."""

from collections.abc import Iterator
from itertools import chain
from typing import Any, Generic, TypeVar

from oarlock.batteries.battery import Battery, Stored, lend, note_read, unshared
from oarlock.machine import command, query
from oarlock.machine.built_in.cleanup import release
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, FrozenState

T = TypeVar("T")


class List(Battery, CopyOnWriteMachine, Generic[T]):
    """A replicated list: ``List[str]()``.

    A state machine can have a `List` as an attribute, and use it like a `list`: ``self.log[0] = "started"``.
    """

    def __init__(self) -> None:
        super().__init__()
        self._items: list[T] = []
        self._copied = bytearray()
        """For each item, whether it was stored or copied since the latest snapshot began."""

    @command
    def append(self, item: T) -> None:
        """Add an item at the end. Raises `Full`."""
        self.extend([item])

    @command
    def extend(self, items: list[T]) -> None:
        """Append several items atomically. Raises `Full`."""
        [copies] = self._exact(List.extend, items)
        self._need_room(len(copies))
        if copies is not items and isinstance(items, list | tuple):
            pairs = enumerate(zip(items, copies, strict=True), len(self))
            copies = [lend(self, index, *pair) for index, pair in pairs]
        self._items += copies
        self._copied += b"\1" * len(copies)

    @command
    def insert(self, index: int, item: T) -> None:
        """Insert an item before the one at `index`. Raises `Full`."""
        index, copy = self._exact(List.insert, index, item)
        self._need_room()
        self._items.insert(index, lend(self, index, item, copy))
        self._copied.insert(index, True)

    @command
    def set(self, index: int, item: T) -> None:
        """Replace the item at `index`. Raises `IndexError`."""
        index, copy = self._exact(List.set, index, item)
        self._items[index] = lend(self, index, item, copy)
        self._copied[index] = True

    @command
    def pop(self, index: int = -1) -> T:
        """Remove the item at `index`, and return it. Raises `IndexError`."""
        if -len(self) <= index < len(self):
            self._own(index)
            del self._copied[index]
        return self._items.pop(index)

    @command
    def remove(self, item: T) -> None:
        """Remove the first item that equals `item`. Raises `ValueError` if no item matches."""
        if item not in self._items:
            raise ValueError("list.remove(x): x not in list")
        index = self._items.index(item)
        del self._items[index], self._copied[index]

    @command
    def clear(self) -> None:
        release([self._items.copy()], self._readers)
        self._items.clear()
        self._copied.clear()

    @query
    def get(self, index: int) -> T:
        """Return the item at `index`. Raises `IndexError`."""
        item: T = self._own(index)
        return item

    @query
    def copy(self, start: int = 0, stop: int | None = None) -> list[T]:
        """Return all items, or those from `start` up to but not including `stop`."""
        if any(self._readers):
            return [self._own(index) for index in range(len(self))[start:stop]]
        return self._items[start:stop]

    def snapshot(self) -> Stored[T]:
        return Stored(self._maxsize, self._items)

    def restore(self, state: Stored[T]) -> None:
        self._maxsize, self._items = state.maxsize, list(state.items)
        self._copied = bytearray(len(self))

    def _freeze(self) -> FrozenState:
        self._copied = bytearray(len(self))
        return FrozenState((self._maxsize,), len(self), self._items.copy())

    def _own(self, index: Any) -> Any:
        """Return an item or a slice for modification, first copying items that a snapshot shares."""
        if any(self._readers) and isinstance(index, slice):
            return [self._own(each) for each in range(len(self))[index]]
        item = self._items[index]
        if self._is_shared(item) and not self._copied[index]:
            self._items[index] = item = unshared(item)
            self._copied[index] = True
        note_read(self, index, item)
        return item

    def __oarlock_swap__(self, place: Any, item: Any, new: Any) -> bool:
        size = len(self._items)
        near = [place - 1, place] if type(place) is int else []  # it may have moved
        for index in chain(reversed(near), range(size - 1, -1, -1)):
            if -size <= index < size and self._items[index] is item:
                self._items[index] = new
                return True
        return False

    def __getitem__(self, index: int) -> T:
        item: T = self._own(index)
        return item

    def __setitem__(self, index: int, item: T) -> None:
        self.set(index, item)

    def __delitem__(self, index: int) -> None:
        self.pop(index)

    def __contains__(self, item: object) -> bool:
        return item in self._items

    def __iter__(self) -> Iterator[T]:
        index = 0
        while index < len(self):
            yield self._own(index)
            index += 1

    def __len__(self) -> int:
        return len(self._items)
