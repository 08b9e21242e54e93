"""`Queue`: hands each item to a worker, and to another worker if the first does not finish in time."""

from __future__ import annotations

import heapq
import math
from copy import deepcopy
from typing import Any, Generic, TypeVar

import msgspec

from oarlock.batteries.battery import Battery, lend
from oarlock.errors import UsageError
from oarlock.machine import command, now, query
from oarlock.machine.clock import deadline, has_passed, query_clock, running_epoch
from oarlock.machine.declare import extension
from oarlock.machine.extensions import require_extensions
from oarlock.machine.incremental import CopyOnWriteMachine, FrozenState
from oarlock.machine.topics import claims, supplies

T = TypeVar("T")

_OBSOLETE_MAX = 100
"""Minimum number of obsolete entries in the heap `Queue._deadlines` before the heap is rebuilt."""
_DEAD = -1
"""The value of `Entry.token` that marks an item as a dead letter."""


class Task(msgspec.Struct, Generic[T], frozen=True):
    """An item that a replicated queue has handed to a worker."""

    token: int
    """Identifies the task. The token increases with each delivery, so it is also a fencing token."""
    item: T
    attempt: int
    """The item's delivery count, starting at 1. A high count may mean that the item makes workers fail."""


class Entry(msgspec.Struct, Generic[T], array_like=True):
    """An item in a queue, as a snapshot stores it.

    A field that is added later needs a default, because older snapshots do not contain it.
    """

    id: int
    """The position in the queue: items with the same priority are handed out in this order."""
    priority: int
    item: T
    attempts: int = 0
    token: int = 0
    """The token of the item's task; 0 while the item is waiting or delayed; `_DEAD` for a dead letter."""
    until: float = 0.0
    """The cluster time at which the item's task expires or its delay ends; 0 if it has neither."""


class Stored(msgspec.Struct, Generic[T], array_like=True, frozen=True):
    """The contents of a queue, as a snapshot stores them.

    A field that is added later needs a default, because older snapshots do not contain it.
    """

    maxsize: int
    last_id: int
    last_token: int
    entries: list[Entry[T]]


class Queue(Battery, CopyOnWriteMachine, Generic[T]):
    """A replicated queue, whose oldest item is handed out first: ``Queue[str]()``.

    A worker calls `get` to receive an item, and `done` when it has processed the item. If a worker does not
    call `done` in time, another worker gets the item. No item is lost, but one may be processed twice.

    If a `put` is retried after an error, the queue may contain its item twice. A `Session` prevents this.
    """

    def __init__(self) -> None:
        super().__init__()
        self._last_id = self._last_token = 0
        self._entries: dict[int, Entry[T]] = {}
        """All items by ID, including those in progress."""
        self._waiting: list[tuple[int, int]] = []
        """A heap with the priority and ID of each available item."""
        self._tasks: dict[int, Entry[T]] = {}
        """The items in progress, by token."""
        self._deadlines: list[tuple[float, int]] = []
        """A heap of the items in progress, as pairs of (lower bound on the deadline, token)."""
        self._copied: set[int] = set()
        """The IDs of the entries that are not shared with any snapshot, and can be modified in place."""
        # Mangled names, because existing subclasses may use any other.
        self.__delayed: list[tuple[float, int]] = []
        """A heap with the due time and ID of each delayed item."""
        self.__dead: set[int] = set()
        """The IDs of the dead letters."""

    @command
    @supplies
    def put(self, item: T, delay: float = 0.0) -> None:
        """Append an item, which becomes available after `delay` seconds. Raises `Full`."""
        if delay:
            Queue._put_later(self, item, 0, delay)
        else:
            self._put(item, 0)

    @command
    @claims
    def get(self, seconds: float = 60.0, attempts: int | None = None) -> Task[T] | None:
        """Hand out the first available item, or return None. To wait for an item, use `Replica.take`.

        Args:
            seconds: The time in which the worker has to call `done` or `extend`, at most a day.
            attempts: The maximum number of deliveries. An item that has been delivered `attempts` times
                becomes a dead letter instead of being handed out again.
        """
        until = deadline(seconds)
        if attempts is not None:
            require_extensions()
            if attempts < 1:
                raise UsageError(f"attempts must be at least 1, not {attempts}")
        self._end_tasks()
        while self.__delayed and self.__delayed[0][0] <= now():
            entry = self._own(self._entries[heapq.heappop(self.__delayed)[1]])
            entry.until = 0.0
            heapq.heappush(self._waiting, (entry.priority, entry.id))
        while True:
            if not self._waiting:
                return None
            entry = self._own(self._entries[heapq.heappop(self._waiting)[1]])
            if attempts is None or entry.attempts < attempts:
                break
            self.__bury(entry)
        self._last_token = max(self._last_token, running_epoch()) + 1
        entry.attempts += 1
        entry.token, entry.until = self._last_token, until
        self._tasks[entry.token] = entry
        heapq.heappush(self._deadlines, (until, entry.token))
        return Task(entry.token, entry.item, entry.attempts)

    @command
    def done(self, token: int) -> bool:
        """Acknowledge a task, and remove its item from the queue.

        Return False if the task was reassigned or is already done.
        """
        entry = self._tasks.pop(token, None)
        if entry is None:
            return False
        del self._entries[entry.id]
        if len(self._deadlines) > 2 * len(self._tasks) + _OBSOLETE_MAX:
            self._deadlines = [(each.until, each.token) for each in self._tasks.values()]
            heapq.heapify(self._deadlines)
        return True

    @command
    def extend(self, token: int, seconds: float = 60.0) -> bool:
        """Move a task's deadline to `seconds` from now. Return False if the worker has lost the task."""
        until = deadline(seconds)
        entry = self._tasks.get(token)
        if entry is not None:
            self._own(entry).until = max(entry.until, until)
        return entry is not None

    @command
    def give_back(self, token: int, delay: float | None = None, refund: bool = False) -> bool:
        """Return a task's item to the queue. Return False if the worker has lost the task.

        Args:
            delay: Seconds after which the item is available again, behind the items that are queued now. If
                `delay` is None, the item immediately regains its old position.
            refund: If True, this delivery is not counted as an attempt.
        """
        due = 0.0 if delay is None else _due(delay)
        if token not in self._tasks:
            return False
        if refund:
            self._own(self._tasks[token]).attempts -= 1
        if delay is None:
            self._wait_again(token)
        else:
            entry = self._own(self._tasks[token])
            del self._tasks[token], self._entries[entry.id]
            self.__append(entry.item, entry.priority, entry.attempts, due)
        return True

    @command
    @extension
    def bury(self, token: int) -> bool:
        """Move a task's item to the dead letters. Return False if the worker has lost the task."""
        require_extensions()
        if token not in self._tasks:
            return False
        entry = self._own(self._tasks[token])
        del self._tasks[token]
        self.__bury(entry)
        return True

    @command
    @extension
    def retry_dead(self) -> int:
        """Append all dead letters to the queue, with their attempts reset. Return their number."""
        entries = self.__remove_dead()
        for entry in entries:
            self.__append(entry.item, entry.priority, 0, 0.0)
        return len(entries)

    @command
    @extension
    def clear_dead(self) -> int:
        """Delete all dead letters, and return their number."""
        return len(self.__remove_dead())

    @command
    def clear(self) -> None:
        """Remove all items, including those in progress and dead letters."""
        self._load([])

    @query
    def waiting(self) -> int:
        """Return the number of items that are available to `get`."""
        count = len(self._waiting)
        if query_clock.get() is None:  # compat: 0.1. A command does not see expired tasks.
            return count
        count += sum(has_passed(entry.until) for entry in self._tasks.values())
        heap, places = self.__delayed, [0]
        while places:
            if (place := places.pop()) < len(heap) and has_passed(heap[place][0]):
                count += 1
                places += (2 * place + 1, 2 * place + 2)
        return count

    @query
    @extension
    def dead_letters(self, count: int = 100) -> list[T]:
        """Return the oldest dead letters. Dead letters count towards the queue's capacity."""
        return [self._own(self._entries[id_]).item for id_ in heapq.nsmallest(count, self.__dead)]

    def snapshot(self) -> Stored[T]:
        return Stored(self._maxsize, self._last_id, self._last_token, list(self._entries.values()))

    def restore(self, state: Stored[T]) -> None:
        self._maxsize, self._last_id, self._last_token = state.maxsize, state.last_id, state.last_token
        self._load(state.entries)

    def _freeze(self) -> FrozenState:
        self._copied = set()
        return FrozenState(
            (self._maxsize, self._last_id, self._last_token), len(self), self._entries.copy().values()
        )

    def _own(self, entry: Entry[T]) -> Entry[T]:
        """Return a queue entry for modification, copying it first if a snapshot shares it."""
        if self._is_shared(entry) and entry.id not in self._copied:
            self._entries[entry.id] = entry = deepcopy(entry)
            self._copied.add(entry.id)
            if entry.token > 0:
                self._tasks[entry.token] = entry
        return entry

    def __oarlock_release__(self) -> None:
        for token in list(self._tasks):
            Queue.give_back(self, token, None, True)

    def __oarlock_dead__(self) -> int:
        return len(self.__dead)

    def __len__(self) -> int:
        return len(self._entries)

    def _put(self, item: T, priority: int) -> None:
        Queue._put_later(self, item, priority, 0.0)

    def _put_later(self, item: T, priority: int, delay: float) -> None:
        [copy] = self._exact(Queue.put, item)
        self._need_room()
        self.__append(lend(self, self._last_id + 1, item, copy), priority, 0, _due(delay))

    def __oarlock_swap__(self, place: Any, item: Any, new: Any) -> bool:
        for id_ in range(place, self._last_id + 1):  # an item that is given back gets a new ID
            if (entry := self._entries.get(id_)) is not None and entry.item is item:
                entry.item = new
                return True
        return False

    def __append(self, item: T, priority: int, attempts: int, due: float) -> None:
        self._last_id += 1
        self._entries[self._last_id] = Entry(self._last_id, priority, item, attempts, 0, due)
        if any(self._readers):
            self._copied.add(self._last_id)
        if due:
            heapq.heappush(self.__delayed, (due, self._last_id))
        else:
            heapq.heappush(self._waiting, (priority, self._last_id))

    def __bury(self, entry: Entry[T]) -> None:
        entry.token, entry.until = _DEAD, 0.0
        self.__dead.add(entry.id)

    def __remove_dead(self) -> list[Entry[T]]:
        entries = [self._own(self._entries[id_]) for id_ in sorted(self.__dead)]
        for entry in entries:
            del self._entries[entry.id]
        self.__dead.clear()
        return entries

    def _end_tasks(self) -> None:
        """Requeue the items of expired tasks."""
        while self._deadlines and self._deadlines[0][0] <= now():
            _, token = heapq.heappop(self._deadlines)
            entry = self._tasks.get(token)
            if entry is None:
                continue
            if entry.until > now():  # it was extended
                heapq.heappush(self._deadlines, (entry.until, token))
            else:
                self._wait_again(token)

    def _wait_again(self, token: int) -> None:
        entry = self._own(self._tasks[token])
        del self._tasks[token]
        entry.token, entry.until = 0, 0.0
        heapq.heappush(self._waiting, (entry.priority, entry.id))

    def _load(self, entries: list[Entry[T]]) -> None:
        self._entries = {entry.id: entry for entry in entries}
        self._tasks = {entry.token: entry for entry in entries if entry.token > 0}
        self._waiting = [(entry.priority, entry.id) for entry in entries if not (entry.token or entry.until)]
        self.__delayed = sorted(
            (entry.until, entry.id) for entry in entries if entry.until and not entry.token
        )
        self.__dead = {entry.id for entry in entries if entry.token == _DEAD}
        self._deadlines = [(entry.until, entry.token) for entry in self._tasks.values()]
        heapq.heapify(self._waiting)
        heapq.heapify(self._deadlines)


def _due(delay: float) -> float:
    """Return the cluster time at which a delay ends, or 0 for no delay. Raises `UsageError`."""
    if not 0 <= delay < math.inf:
        raise UsageError(f"a delay must be a finite number of seconds from 0, not {delay}")
    if not delay:
        return 0.0
    require_extensions()
    return now() + delay
