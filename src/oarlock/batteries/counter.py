"""`Counter`: replicated integer counters, one for each key."""

from collections.abc import Iterator, MutableMapping
from heapq import nlargest
from operator import itemgetter
from typing import Any, Generic, TypeVar

from oarlock.batteries.battery import Battery, Stored
from oarlock.machine import command, query
from oarlock.machine.built_in.cleanup import clear_table
from oarlock.machine.built_in.deadlines import plain, shallow_copy, unexpired, whole
from oarlock.machine.built_in.extensions import deadlines_of, prepare_expiry
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, FrozenState, Rereadable
from oarlock.machine.topics import topic

T = TypeVar("T")

_NUMBER_MAX = 2**63 - 1
"""The largest value that a counter can store."""


class Counter(Battery, CopyOnWriteMachine, Generic[T]):
    """Replicated integers, one for each key: ``Counter[str]()``.

    Each counter starts at 0. A key whose count is 0 takes no memory: `copy` omits it, and `size` does not
    count it.
    """

    __oarlock_table__ = "_numbers"

    def __init__(self) -> None:
        super().__init__()
        self._numbers: MutableMapping[T, int] = {}

    @command
    @topic("key")
    def add(self, key: T, amount: int = 1, ttl: float | None = None) -> int:
        """Increase or decrease the count of a key. Return the new number.

        With `ttl`, the key expires after that many seconds. Later additions do not extend an existing TTL.
        Raises `Full`, or `OverflowError` if the count does not fit in 64 bits.
        """
        key, amount = self._exact(Counter.add, key, amount)
        expire = None if ttl is None else prepare_expiry(self, ttl)
        number: int = self._numbers.get(key, 0) + amount
        if abs(number) > _NUMBER_MAX:
            raise OverflowError(f"the number would be {number}, but it can have at most 64 bits")
        if not number:
            Counter.pop(self, key)
            return 0
        if key not in self._numbers:
            self._need_room()
        self._numbers[key] = number
        if expire is not None and key not in deadlines_of(self):
            expire(key)
        return number

    @command
    @topic("key")
    def pop(self, key: T) -> int:
        """Reset the count of a key to 0. Return the previous number."""
        deadlines_of(self).discard(key)
        return self._numbers.pop(key, 0)

    @command
    def clear(self) -> None:
        deadlines_of(self).clear()
        self._numbers = table = whole(self._numbers)
        clear_table(table, self._readers)

    @query
    @topic("key")
    def get(self, key: T) -> int:
        return self._numbers.get(key, 0)

    @query
    def copy(self) -> dict[T, int]:
        """Return all nonzero counts."""
        return dict(plain(self._numbers))

    @query
    def most_common(self, count: int) -> list[tuple[T, int]]:
        """Return the keys with the highest counts, in descending order."""
        return nlargest(count, plain(self._numbers).items(), key=itemgetter(1))

    def snapshot(self) -> Stored[tuple[T, int]]:
        return Stored(self._maxsize, list(plain(self._numbers).items()))

    def restore(self, state: Stored[tuple[T, int]]) -> None:
        self._maxsize, self._numbers = state.maxsize, dict(state.items)

    def _freeze(self) -> FrozenState:
        table = whole(self._numbers)
        items = Rereadable(zip, list(table), list(table.values()))  # several times faster than `dict.copy`
        return FrozenState((self._maxsize,), len(self), unexpired(self._numbers, items))

    @topic("key")
    def __oarlock_expire__(self, key: T) -> None:
        Counter.pop(self, key)

    def __oarlock_preserve__(self, key: T, value: int) -> None:
        """Do nothing, because a snapshot has its own list of the numbers."""

    def __getitem__(self, key: T) -> int:
        return self._numbers.get(key, 0)

    def __copy__(self) -> Any:
        return shallow_copy(self)

    def __contains__(self, key: object) -> bool:
        return key in self._numbers

    def __iter__(self) -> Iterator[T]:
        return iter(self._numbers)

    def __len__(self) -> int:
        return len(self._numbers)
