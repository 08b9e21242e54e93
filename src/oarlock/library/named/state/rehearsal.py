"""`Change`: works out what commands would do to one named structure, without changing it.

A change cannot be undone without a trace: a key that is put back has lost its place in the order. So whatever
has to be all or nothing is first *rehearsed*. The commands of dictionaries, counters and sets run on an
*excerpt*, a structure of the same kind that has only the keys which they touch, without their TTLs.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from oarlock.library.named.state.kinds import ITEM_BYTES, Keyed, Structure
from oarlock.library.named.state.schemas import reference_of, strip
from oarlock.machine.levels import Since


class Change[S: Structure]:
    """The rehearsed effect of some commands on one structure, at feature level 3.

    Attributes:
        found: The structure, which must not be changed.
        items: How many items it would gain.
        item_bytes: How much its items would grow, without their schemas.
        notes: What a rehearsal has to remember for later ones.
    """

    def __init__(self, found: S) -> None:
        self.found = found
        self.items = self.item_bytes = 0
        self.notes: dict[Any, Any] = {}
        self._uses: Counter[bytes] = Counter()
        """How many values each schema would gain, by its digest, apart from the values in the excerpt."""
        self._schemas: dict[bytes, bytes] = {}
        self._excerpt: S | None = None
        self._copied: set[str] = set()

    @property
    def growth(self) -> int:
        """By how many bytes the structure would grow, or shrink if the number is negative."""
        real, uses, schemas = self.found.schemas, self._uses.copy(), self._schemas.copy()
        if self._excerpt is not None:
            uses.update(self._excerpt.schemas.uses)
            schemas.update(self._excerpt.schemas.table)
        growth = self.item_bytes
        for digest in filter(None, uses):
            if digest not in real.table:
                growth += len(schemas[digest]) if uses[digest] else 0
            elif not real.uses[digest] + uses[digest]:
                growth -= len(real.table[digest])
        return growth

    def add(self, values: Iterable[bytes]) -> None:
        """Count new items, given their complete values. Raises `Full` beyond the structure's `maxsize`."""
        items = 0
        for value in values:
            stripped = strip(value, self._schemas)
            self._uses[reference_of(stripped)] += 1
            self.item_bytes += ITEM_BYTES + len(stripped)
            items += 1
        self._count(items)

    def remove(self, values: Iterable[bytes]) -> None:
        """Count items that would be removed, given their values as they are stored."""
        for stripped in values:
            self._uses[reference_of(stripped)] -= 1
            self.item_bytes -= ITEM_BYTES + len(stripped)
            self.items -= 1

    def excerpt[K: Keyed](self: Change[K], keys: Iterable[str]) -> K:
        """Return the excerpt, after adding the keys that it has not had yet."""
        found = self.found
        if (excerpt := self._excerpt) is None:
            excerpt = self._excerpt = type(found)()
            excerpt.enter_level(max(found.level, Since.COUNTS_KEYS_IN_BYTES))
        for key in keys:
            if key not in self._copied:
                self._copied.add(key)
                self._uses[found.copy_key(key, excerpt)] -= 1
        return excerpt

    def on_keys[K: Keyed, R](self: Change[K], keys: Iterable[str], change: Callable[[K], R]) -> R:
        """Rehearse a change of some keys of a dictionary, a counter or a set, and return its result."""
        excerpt = self.excerpt(keys)
        items, size = len(excerpt.battery), excerpt.item_bytes
        result = change(excerpt)
        self.item_bytes += excerpt.item_bytes - size
        self._count(len(excerpt.battery) - items)
        return result

    def _count(self, items: int) -> None:
        self.items += items
        battery = self.found.battery
        if items > 0 and len(battery) + self.items > battery._maxsize:
            raise battery._full()
