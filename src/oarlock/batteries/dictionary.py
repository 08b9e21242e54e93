"""`Dict`: a replicated dictionary."""

from collections.abc import Iterator, MutableMapping
from typing import Any, Generic, TypeVar

from oarlock.batteries.battery import Battery, Stored, lend, unshared
from oarlock.machine import command, query
from oarlock.machine.built_in.cleanup import clear_table
from oarlock.machine.built_in.deadlines import plain, shallow_copy, unexpired, whole
from oarlock.machine.built_in.extensions import deadlines_of, prepare_expiry
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, FrozenState
from oarlock.machine.evolution.implied_queries import follows_items
from oarlock.machine.loans import current_loans
from oarlock.machine.topics import topic

K = TypeVar("K")
V = TypeVar("V")


class _FrozenItems(Generic[K, V]):
    """A point-in-time view of a dictionary's items, which a worker thread can read.

    Only the keys are copied: copying the values as well would touch all their memory pages, and take five
    times longer.
    """

    def __init__(self, items: dict[K, V], replaced: dict[K, V]) -> None:
        self._keys, self._items, self._replaced = tuple(items), items, replaced

    def __iter__(self) -> Iterator[tuple[K, V | None]]:
        # A command saves a value before it replaces it, so the current one has to be read first.
        current = map(self._items.get, self._keys)
        return zip(self._keys, map(self._replaced.get, self._keys, current), strict=True)


class Dict(Battery, CopyOnWriteMachine, Generic[K, V]):
    """A replicated dictionary that preserves insertion order: ``Dict[str, int]()``.

    A state machine can have a `Dict` as an attribute, and use it like a `dict`: ``self.stock["oar"] = 5``.
    Writing a key without a `ttl` removes the TTL that it had.
    """

    __oarlock_table__ = "_items"

    def __init__(self) -> None:
        super().__init__()
        self._items: MutableMapping[K, V] = {}
        self._replaced_values: list[tuple[list[bool], dict[K, V]]] = []
        """For each snapshot in progress: its reader, and the old values of the keys modified meanwhile."""
        self._copied: dict[K, None] = {}
        """The keys whose values are not shared with any snapshot, and so can be modified in place."""

    @command
    @topic("key")
    def set(self, key: K, value: V, ttl: float | None = None) -> None:
        """Set the value of a key, which expires after `ttl` seconds, or never. Raises `Full`."""
        key, copy = self._exact(Dict.set, key, value)
        expire = None if ttl is None else prepare_expiry(self, ttl)
        if key not in self._items:
            self._need_room()
        self.__store(key, value, copy)
        if expire is None:
            deadlines_of(self).discard(key)
        else:
            expire(key)

    @command
    @topic("key")
    def setdefault(self, key: K, value: V, ttl: float | None = None) -> V:
        """Return the value of a key. If the key is missing, first set it with this TTL. Raises `Full`."""
        if key not in self._items:
            expire = None if ttl is None else prepare_expiry(self, ttl)
            self.set(key, value)
            if expire is not None:
                expire(self._exact(Dict.pop, key)[0])
        return self._own(key)

    @command
    @topic("key")
    def replace(self, key: K, expected: V | None, value: V | None) -> bool:
        """Compare and set: store `value` if the key's value is `expected`. Return True on success.

        None means that there is no such key: ``replace("a", None, 5)`` adds it, and ``replace("a", 5, None)``
        deletes it. Raises `Full`.
        """
        if self._items.get(key) != expected:
            return False
        if value is None:
            self._preserve(key)
            self._items.pop(key, None)
            deadlines_of(self).discard(key)
        else:
            self.set(key, value)
        return True

    @command
    def update(self, items: dict[K, V]) -> None:
        """Set several values atomically. Raises `Full`."""
        given, [items] = items, self._exact(Dict.update, items)
        self._need_room(sum(key not in self._items for key in items))
        if given is items and not self._replaced_values:
            self._items.update(items)
        else:
            for key, copy in items.items():
                self.__store(key, given.get(key, copy) if isinstance(given, dict) else copy, copy)
        if deadlines := deadlines_of(self):
            for key in items:
                deadlines.discard(key)

    @command
    @topic("key")
    def pop(self, key: K, default: V | None = None) -> V | None:
        """Delete a key, and return its value, or `default` if the key does not exist."""
        if key not in self._items:
            return default
        value = self._own(key)
        self._preserve(key)
        del self._items[key]
        deadlines_of(self).discard(key)
        return value

    @command
    def clear(self) -> None:
        deadlines_of(self).clear()
        table = whole(self._items)
        for reading, replaced in self._replaced_values:
            if reading:
                replaced.update(table | replaced if replaced else table)
        clear_table(table, self._readers)
        self._items, self._replaced_values = table, []

    @query
    @topic("key")
    def get(self, key: K, default: V | None = None) -> V | None:
        return self._own(key) if key in self._items else default

    @query
    def keys(self) -> list[K]:
        return list(plain(self._items))

    @query
    @follows_items
    def values(self) -> list[V]:
        return list(self.__own_all().values())

    @query
    def copy(self) -> dict[K, V]:
        """Return all items."""
        return dict(self.__own_all())

    @query
    def items(self) -> list[tuple[K, V]]:
        return list(self.__own_all().items())

    def snapshot(self) -> Stored[tuple[K, V]]:
        return Stored(self._maxsize, self.items())  # as pairs, because a key can be an object

    def restore(self, state: Stored[tuple[K, V]]) -> None:
        self._maxsize, self._items = state.maxsize, dict(state.items)
        self._replaced_values = []

    def _freeze(self) -> FrozenState:
        self._copied = {}
        replaced: dict[K, V] = {}
        in_progress = [each for each in self._replaced_values if each[0]]
        self._replaced_values = [*in_progress, (self._readers[-1], replaced)]
        items = _FrozenItems(whole(self._items), replaced)
        return FrozenState((self._maxsize,), len(self), unexpired(self._items, items))

    def __store(self, key: K, value: V, copy: V) -> None:
        if self._replaced_values:
            self._preserve(key)
            self._copied[key] = None
        self._items[key] = lend(self, key, value, copy)

    def __oarlock_swap__(self, place: Any, item: Any, new: Any) -> bool:
        if held := self._items.get(place) is item:
            self._items[place] = new
        return held

    def _preserve(self, key: K) -> None:
        """Save the value of a key for the snapshots in progress, before it is replaced or deleted."""
        if self._replaced_values and key in self._items:
            self.__oarlock_preserve__(key, self._items[key])

    def __oarlock_preserve__(self, key: K, value: V) -> None:
        self._replaced_values = [each for each in self._replaced_values if each[0]]
        for _, replaced in self._replaced_values:
            replaced.setdefault(key, value)

    def _own(self, key: K) -> V:
        """Return a key's value for modification, copying it first if a snapshot shares it."""
        if type(value := self._items[key]) in ATOMS:
            return value
        if self._replaced_values:
            if not any(self._readers):
                self._replaced_values = []
            elif key not in self._copied:
                self._preserve(key)
                self._items[key] = value = unshared(value)
                self._copied[key] = None
        if (loans := current_loans.get()) is not None:  # `note_read`, inlined
            loans.read = self, key, value
        return value

    def __own_all(self) -> dict[K, V]:
        """Return all items, in a dictionary that must not be changed: see `_own`."""
        items = plain(self._items)
        if any(self._readers) and not ATOMS.issuperset(map(type, items.values())):
            return {key: self._own(key) for key in items}
        return items

    @topic("key")
    def __oarlock_expire__(self, key: K) -> None:
        Dict.pop(self, key)

    __getitem__ = _own

    def __setitem__(self, key: K, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: K) -> None:
        if key not in self._items:
            raise KeyError(key)
        self.pop(key)

    def __copy__(self) -> Any:
        return shallow_copy(self)

    def __contains__(self, key: object) -> bool:
        return key in self._items

    def __iter__(self) -> Iterator[K]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)
