"""`Change`: works out what commands would do to one named structure, without changing it.

A change cannot be undone without a trace: a key that is put back has lost its place in the order. So whatever
has to be all or nothing is first *rehearsed*. The commands of dictionaries, counters and sets run on an
*excerpt*, a structure of the same kind that has only the keys which they touch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from oarlock.library.named.schemas import reference_of, strip

ITEM_BYTES = 200
"""What an item or a key counts in addition to its content."""


class Change:
    """The rehearsed effect of some commands on one structure, at feature level 3.

    Attributes:
        found: The `Structure`, which must not be changed.
        items: How many items it would gain.
        bytes: How much its items would grow, without their schemas.
        notes: What a rehearsal has to remember for later ones.
    """

    def __init__(self, found: Any) -> None:
        self.found = found
        self.items = self.bytes = 0
        self.notes: dict[Any, Any] = {}
        self._uses: Counter[Any] = Counter()
        """How many values each schema would gain, by its digest, apart from the values in the excerpt."""
        self._schemas: dict[Any, Any] = {}
        self._excerpt: Any = None
        self._copied: set[str] = set()

    @property
    def growth(self) -> int:
        """By how many bytes the structure would grow, or shrink if the number is negative."""
        real, uses, schemas = self.found.schemas, self._uses.copy(), self._schemas.copy()
        if self._excerpt is not None:
            uses.update(self._excerpt.schemas.uses)
            schemas.update(self._excerpt.schemas.table)
        growth = self.bytes
        for digest in filter(None, uses):
            if digest not in real.table:
                growth += len(schemas[digest]) if uses[digest] else 0
            elif not real.uses[digest] + uses[digest]:
                growth -= len(real.table[digest])
        return growth

    def add(self, values: Iterable[Any]) -> None:
        """Count new items, given their complete values. Raises `Full` beyond the structure's `maxsize`."""
        items = 0
        for value in values:
            stripped = strip(value, self._schemas)
            self._uses[reference_of(stripped)] += 1
            self.bytes += ITEM_BYTES + len(stripped)
            items += 1
        self._count(items)

    def remove(self, values: Iterable[Any]) -> None:
        """Count items that would be removed, given their values as they are stored."""
        for stripped in values:
            self._uses[reference_of(stripped)] -= 1
            self.bytes -= ITEM_BYTES + len(stripped)
            self.items -= 1

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        """Rehearse a call on some keys of a dictionary, a counter or a set, and return its result."""
        found = self.found
        if (excerpt := self._excerpt) is None:
            excerpt = self._excerpt = type(found)()
            excerpt.count_bytes()
        for key in found.keys_in(method, arguments):
            if key not in self._copied:
                self._copied.add(key)
                self._uses[found.copy_key(key, excerpt)] -= 1
        items, size = len(excerpt.battery), excerpt.item_bytes
        result = excerpt.run(method, arguments)
        self.bytes += excerpt.item_bytes - size
        self._count(len(excerpt.battery) - items)
        return result

    def _count(self, items: int) -> None:
        self.items += items
        battery = self.found.battery
        if items > 0 and len(battery) + self.items > battery._maxsize:
            raise battery._full()
