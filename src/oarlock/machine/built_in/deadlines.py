"""`Deadlines`: the expiry times of a collection's keys, and the removal of the keys that have expired.

A few keys are removed at the moment of their expiry. If many expire together, they are only *hidden*: the
collection's dictionary is wrapped in a view that omits them, and `oarlock.machine.built_in.cleanup` removes
them in steps. Hiding them visits no key, because the deadlines are kept in sorted runs whose sizes and
weights are known. A hidden key is in no result, snapshot or checksum, so members need not agree on which keys
are hidden and which are removed.

Only the built-in methods ever see the view. Before a command gets an iterator or a shallow copy, the hidden
keys are removed, and the view with them. A subclass, or a collection that has shared its dictionary with a
shallow copy, hides no keys.

A collection has these attributes:

- `__oarlock_expire__(key)` deletes a key that has expired.
- `__oarlock_table__` names the attribute with its dictionary. Keys are only hidden if the collection's own
  class has this attribute, not just a base class.
- `__oarlock_preserve__(key, value)` is called before a hidden key is removed from that dictionary.
"""

import math
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from copy import copy
from itertools import compress, repeat
from operator import itemgetter, lt
from typing import Any, NamedTuple, Protocol, cast

from oarlock.machine.built_in.cleanup import Cleanup, Container, release, running_cleanup
from oarlock.machine.built_in.timeline import Bound, Run, Timed, Timeline
from oarlock.machine.encoding.incremental import Rereadable

Weigh = Callable[[Any, Any, float], int]
"""Returns the weight of a key, given the collection's dictionary, the key and its deadline."""
GroupOf = Callable[[Any, Any], bytes]
"""Returns the group of a key, given the collection's dictionary and the key; b"" for none."""

_UNTIL, _WEIGHT, _KEY, _GROUP = 0, 2, 3, 4
"""The fields of an entry. The second one is a serial number."""
_BEGINNING, _NEVER = (-math.inf, 0), (math.inf, 0)
_shared: weakref.WeakSet[Any] = weakref.WeakSet()
"""The collections that have, or are, a shallow copy."""


class _WeighedRun(Run):
    def __init__(self, entries: Iterable[Timed]) -> None:
        super().__init__(entries)
        self.weight: int = sum(map(itemgetter(_WEIGHT), self))

    def added(self, entry: Timed) -> None:
        self.weight += entry[_WEIGHT]

    def removed(self, entry: Timed) -> None:
        self.weight -= entry[_WEIGHT]


class _GroupedRun(_WeighedRun):
    def __init__(self, entries: Iterable[Timed]) -> None:
        super().__init__(entries)
        self.groups: Counter[bytes] = Counter(filter(None, map(itemgetter(_GROUP), self)))

    def added(self, entry: Timed) -> None:
        self.weight += entry[_WEIGHT]
        if group := entry[_GROUP]:
            self.groups[group] += 1

    def removed(self, entry: Timed) -> None:
        self.weight -= entry[_WEIGHT]
        if group := entry[_GROUP]:
            self.groups[group] -= 1
            if not self.groups[group]:
                del self.groups[group]


class KeyIndex(Protocol):
    """A second container with the keys of a collection."""

    def remove(self, key: Any, /) -> None: ...


class FrozenDeadlines(NamedTuple):
    """A point-in-time view of `Deadlines`, which a worker thread can read."""

    size: int
    """The number of keys that have not expired."""
    entries: list[Timed]
    bound: Bound

    def items(self) -> Iterator[tuple[Any, float]]:
        """Yield the keys that have not expired with their deadlines, in the order in which they got a TTL."""
        return ((each[_KEY], each[_UNTIL]) for each in self.entries if each > self.bound)

    def without_hidden[K, V](self, items: Iterable[tuple[K, V]]) -> Iterator[tuple[K, V]]:
        hidden = {each[_KEY] for each in self.entries if each < self.bound}
        return (item for item in items if item[0] not in hidden)


class Deadlines:
    """The expiry times of the keys in one replicated collection. Its length omits the hidden keys.

    Args:
        find: Returns the collection, or None if it no longer exists.
        weigh: See `Weigh`. The weight of a key must not change until the key gets another deadline.
        group_of: See `GroupOf`. The group of a key must not change, either.

    Attributes:
        weight: The total weight of the keys that have not expired.
        expired: With `group_of`, how many keys of each group the latest `expire` has deleted or hidden.
    """

    def __init__(
        self,
        find: Callable[[], Any],
        weigh: Weigh = lambda table, key, until: 0,
        group_of: GroupOf | None = None,
    ) -> None:
        self._find, self._weigh, self._group_of = find, weigh, group_of
        self._run_type = _WeighedRun if group_of is None else _GroupedRun
        self.weight = 0
        self.expired: dict[bytes, int] = {}
        self._index: KeyIndex | None = None
        self._entries: dict[Any, Timed] = {}
        self._timeline = Timeline(self._run_type)
        """The entries of the keys that have not expired."""
        self._serial = 0
        self._bound: Bound = _BEGINNING
        """The entries before this bound are hidden."""
        self._hidden: list[_WeighedRun] = []
        """The hidden entries. Some are obsolete, because their keys have been set again."""
        self._table: dict[Any, Any] | None = None
        """The dictionary that is known to contain all the keys. Without one, no key is hidden."""
        self._viewer: weakref.ref[Any] | None = None
        """The collection that was given the view."""

    def __len__(self) -> int:
        return len(self._timeline)

    def __contains__(self, key: object) -> bool:
        return key in self._entries and self._entries[key] > self._bound

    @property
    def earliest(self) -> float:
        runs = self._timeline.runs
        return runs[0][0][_UNTIL] if runs else math.inf

    @property
    def hidden_count(self) -> int:
        return len(self._entries) - len(self._timeline)

    def keep_in_step(self, index: KeyIndex) -> None:
        """Remove each expired key from this index as it leaves the dictionary, and from no earlier index."""
        self._index = index

    def until(self, key: Any) -> float:
        """Return the deadline of a key, or infinity."""
        return self._entries[key][_UNTIL] if key in self else math.inf

    def is_hidden(self, key: object) -> bool:
        entry = self._entries.get(key)
        return entry is not None and entry < self._bound

    def hidden_keys(self) -> Iterator[Any]:
        return (each[_KEY] for run in self._hidden for each in run if self._entries.get(each[_KEY]) is each)

    def are_visible(self, keys: Iterable[Any]) -> Iterator[bool]:
        """Yield for each key whether it is not hidden. For speed, no Python code runs for each key."""
        return map(lt, repeat(self._bound), map(self._entries.get, keys, repeat(_NEVER)))

    def battery(self) -> Any:
        """Return the collection, or None. If it has been replaced, restored or copied, stop hiding keys.

        The deadlines then apply to contents that may lack some of the keys.
        """
        battery = self._find()
        if self._table is not None and _table_of(battery) is not self._table:
            self.stop_hiding()
        return battery

    def freeze(self) -> FrozenDeadlines:
        return FrozenDeadlines(len(self), list(self._entries.values()), self._bound)

    # ---- Changes

    def load(self, deadlines: Iterable[tuple[Any, float]]) -> None:
        """Set the deadlines from a snapshot, after the collection has been restored."""
        table = _table_of(self._find())
        self._entries = {
            key: self._entry(table, key, until, serial) for serial, (key, until) in enumerate(deadlines)
        }
        self._timeline, self._serial = Timeline(self._run_type, self._entries.values()), len(self._entries)
        self.weight = sum(run.weight for run in self._timeline.runs)
        # Unlike a comparison of the two views, a generator lets other threads run.
        self._table = table if table is not None and all(key in table for key in self._entries) else None

    def moved_to(self, find: Callable[[], Any]) -> Deadlines:
        """Return these deadlines for the collection that has taken over the contents of the loaded one."""
        self._find = find
        self.battery()
        return self

    def containers(self) -> list[Container]:
        """Return what holds the entries, for `release`."""
        return [self._entries, *self._hidden, *self._timeline.runs]

    def add(self, key: Any, until: float) -> None:
        """Set the deadline of a key."""
        if not self._entries:
            self._table = _table_of(self._find())
        if self._table is not None and (key not in self._table or self.is_hidden(key)):
            self.stop_hiding()
        if (old := self._entries.get(key)) is not None:
            self._unlist(old)
        self._entries[key] = entry = self._entry(self._table, key, until, self._serial)
        self._serial += 1
        self._timeline.add(entry)
        self.weight += entry[_WEIGHT]

    def discard(self, key: Any) -> None:
        """Remove the TTL of a key, unless the key has expired."""
        if key in self:
            self._unlist(self._entries.pop(key))

    def clear(self) -> None:
        """Remove all TTLs, for a collection that drops its dictionary and the view of it."""
        release(self.containers())
        self._entries, self._timeline, self._hidden = {}, Timeline(self._run_type), []
        self.weight, self._table = 0, None

    def reweigh(self, weigh: Weigh, keys: Iterable[Any]) -> None:
        """Replace `weigh` with a function that gives another weight to these keys."""
        self._weigh = weigh
        for key in keys:
            if key in self:
                self.add(key, self.until(key))

    def _entry(self, table: Any, key: Any, until: float, serial: int) -> Timed:
        group = None if self._group_of is None else self._group_of(table, key)
        return until, serial, self._weigh(table, key, until), key, group

    def _unlist(self, entry: Timed) -> None:
        self._timeline.remove(entry[:2])
        self.weight -= entry[_WEIGHT]

    # ---- Expiry

    def expire(self, now: float, cleanup: Cleanup | None = None) -> list[Any] | None:
        """Delete the keys that are due and return them, or hide them and return None if they are too many.

        The caller has to add a sweep to `cleanup` for the hidden keys. Without `cleanup`, none is hidden.
        """
        self.expired.clear()
        if self.earliest > now:
            return []
        battery, bound = self.battery(), (now, self._serial)
        runs = self._timeline.cut(bound)
        self.weight -= sum(run.weight for run in runs)
        for run in runs:
            for group, count in run.groups.items() if isinstance(run, _GroupedRun) else ():
                self.expired[group] = self.expired.get(group, 0) + count
        if self._table is not None and cleanup is not None and not cleanup.allows(sum(map(len, runs))):
            self._bound, self._viewer = bound, weakref.ref(battery)
            self._hidden += runs
            setattr(battery, battery.__oarlock_table__, Unexpired(self._table, self))
            return None
        keys = [entry[_KEY] for run in runs for entry in run]
        for key in keys:
            del self._entries[key]
        for key in keys if battery is not None else ():
            battery.__oarlock_expire__(key)
            if self._index is not None:
                self._index.remove(key)
        return keys

    def sweep(self, limit: int) -> int:
        """Remove hidden keys: see `oarlock.machine.built_in.cleanup.Sweep`."""
        viewer, done = self._current_viewer(), 0
        while self._hidden and done < limit:
            entry = self._hidden[-1].pop()
            if not self._hidden[-1]:
                self._hidden.pop()
            if self._entries.get(entry[_KEY]) is entry:
                self._remove(entry[_KEY], viewer)
            done += 1
        if viewer is not None and not self._hidden:
            setattr(viewer, viewer.__oarlock_table__, self._table)
        return done

    def finish_removal(self) -> None:
        """Remove all hidden keys now, and take the view back."""
        self.sweep(sum(map(len, self._hidden)))

    def stop_hiding(self) -> None:
        """Remove all hidden keys now, and hide no more until the collection has had no TTLs."""
        self.finish_removal()
        self._table = None

    def abandon(self) -> None:
        """Take the view back from a collection whose contents a snapshot has not replaced."""
        if self._current_viewer() is not None:
            self.stop_hiding()

    def remove_hidden(self, key: Any) -> None:
        """Remove one hidden key ahead of its turn, because it is about to be set again."""
        self._remove(key, self._current_viewer())

    def _current_viewer(self) -> Any:
        """Return the collection that has the view, or None if its contents have been replaced since."""
        viewer = None if self._viewer is None else self._viewer()
        view = None if viewer is None else getattr(viewer, viewer.__oarlock_table__)
        return viewer if type(view) is Unexpired and view.deadlines is self else None

    def _remove(self, key: Any, viewer: Any) -> None:
        del self._entries[key]
        # A dictionary that has been replaced stays as it is, because a snapshot may be reading it.
        if viewer is not None and self._table is not None and key in self._table:
            viewer.__oarlock_preserve__(key, self._table[key])
            del self._table[key]
            if self._index is not None:
                self._index.remove(key)


class Unexpired[K, V](MutableMapping[K, V]):
    """A view of a collection's dictionary that behaves as if the hidden keys had been deleted."""

    def __init__(self, table: dict[K, V], deadlines: Deadlines) -> None:
        self.table, self.deadlines = table, deadlines

    def __len__(self) -> int:
        # A snapshot's thread may call this during a sweep, and then discards the result.
        return max(len(self.table) - self.deadlines.hidden_count, 0)

    def __contains__(self, key: object) -> bool:
        return key in self.table and not self.deadlines.is_hidden(key)

    def __getitem__(self, key: K) -> V:
        if self.deadlines.is_hidden(key):
            raise KeyError(key)
        return self.table[key]

    def __setitem__(self, key: K, value: V) -> None:
        if self.deadlines.is_hidden(key):
            self.deadlines.remove_hidden(key)  # so that the key moves to the end
        self.table[key] = value

    def __delitem__(self, key: K) -> None:
        if self.deadlines.is_hidden(key):
            raise KeyError(key)
        del self.table[key]

    def __iter__(self) -> Iterator[K]:
        """Give a command the dictionary's own iterator, after removing the hidden keys.

        No key expires during a command, so none is hidden until it ends. Any other caller only reads, perhaps
        in another thread, and iterates over a copy.
        """
        if running_cleanup() is None:
            return iter(self.copy())
        self.deadlines.finish_removal()
        return iter(self.table)

    def copy(self) -> dict[K, V]:
        if len(self) < 2 * self.deadlines.hidden_count:
            return dict(compress(self.table.items(), self.deadlines.are_visible(self.table)))
        table = self.table.copy()
        for key in self.deadlines.hidden_keys():
            del table[key]
        return table

    def __reduce__(self) -> tuple[Any, ...]:
        """Make a deep copy of the collection independent of the deadlines."""
        return dict, (self.copy(),)


def whole[K, V](table: MutableMapping[K, V]) -> dict[K, V]:
    """Return a collection's dictionary with its hidden keys, given that dictionary or the view of it."""
    return table.table if type(table) is Unexpired else cast("dict[K, V]", table)


def plain[K, V](table: MutableMapping[K, V]) -> dict[K, V]:
    """Return a collection's dictionary without its hidden keys, to read all of it quickly."""
    return table.copy() if type(table) is Unexpired else cast("dict[K, V]", table)


def unexpired[K, V](table: MutableMapping[Any, Any], items: Iterable[tuple[K, V]]) -> Iterable[tuple[K, V]]:
    """Omit the keys that are hidden now from a point-in-time view of the items of `whole(table)`."""
    if type(table) is not Unexpired:
        return items
    return Rereadable(table.deadlines.freeze().without_hidden, items)


def shallow_copy(battery: Any) -> Any:
    """Implement `__copy__`. The copy shares the dictionary, so neither collection may hide keys in it."""
    view = getattr(battery, battery.__oarlock_table__)
    if type(view) is Unexpired and running_cleanup() is not None:
        view.deadlines.finish_removal()
    twin = copy(_Reduced(battery))
    if _table_of(battery) is not None:
        _shared.update((battery, twin))
    return twin


class _Reduced:
    """Makes `copy` treat an object as if it had no `__copy__`, so that a subclass's other hooks apply."""

    def __init__(self, original: object) -> None:
        self._original = original

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self._original.__reduce_ex__(protocol)


def _table_of(battery: Any) -> dict[Any, Any] | None:
    """Return the dictionary in which a collection's keys may be hidden, or None."""
    name = type(battery).__dict__.get("__oarlock_table__")
    return None if name is None or battery in _shared else whole(getattr(battery, name))
