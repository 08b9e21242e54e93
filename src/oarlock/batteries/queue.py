"""`Queue`: hands each item to a worker, and to another worker if the first does not finish in time."""

from __future__ import annotations

import heapq
from copy import deepcopy
from typing import Generic, TypeVar

import msgspec

from oarlock.batteries.battery import Battery, deadline
from oarlock.machine import command, now, query
from oarlock.machine.incremental import Frozen, Incremental

T = TypeVar("T")

_OBSOLETE_MAX = 100
"""Confirmed tasks in `Queue._deadlines` that are always tolerated."""


class Task(msgspec.Struct, Generic[T], frozen=True):
    """An item that a replicated queue has handed to a worker."""

    token: int
    """Identifies the task. It grows from task to task, so it is also a fencing token."""
    item: T
    attempt: int
    """How often the item was handed out, from 1. A high number may mean that the item makes workers fail."""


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
    """The token of its task, or 0 while the item waits."""
    until: float = 0.0
    """The time on the cluster's clock until which the worker has it."""


class Stored(msgspec.Struct, Generic[T], array_like=True, frozen=True):
    """The contents of a queue, as a snapshot stores them.

    A field that is added later needs a default, because older snapshots do not contain it.
    """

    maxsize: int
    last_id: int
    last_token: int
    entries: list[Entry[T]]


class Queue(Battery, Incremental, Generic[T]):
    """A replicated queue, whose oldest item is handed out first: ``Queue[str]()``.

    A worker calls `get` to receive an item, and `done` when it has processed the item. If it does not call
    `done` in time, another worker gets the item. So no item is lost, but one may be processed twice.

    If a `put` is repeated after an error, the queue may contain its item twice. A `Session` prevents this.
    """

    def __init__(self) -> None:
        super().__init__()
        self._last_id = self._last_token = 0
        self._entries: dict[int, Entry[T]] = {}
        """All items by ID, including those that workers have."""
        self._waiting: list[tuple[int, int]] = []
        """A heap with the priority and ID of each item that waits."""
        self._tasks: dict[int, Entry[T]] = {}
        """The items that workers have, by token."""
        self._deadlines: list[tuple[float, int]] = []
        """A heap with tokens, and times that are not after the end of their tasks."""
        self._copied: set[int] = set()
        """The IDs of the entries that no snapshot shares."""

    @command
    def put(self, item: T) -> None:
        """Add an item at the end. Raises `Full`."""
        self._put(item, 0)

    @command
    def get(self, seconds: float = 60.0) -> Task[T] | None:
        """Hand out the first item that waits, or return None.

        Args:
            seconds: The time in which the worker has to call `done` or `extend`, at most a day.
        """
        until = deadline(seconds)
        self._end_tasks()
        if not self._waiting:
            return None
        entry = self._own(self._entries[heapq.heappop(self._waiting)[1]])
        self._last_token += 1
        entry.attempts += 1
        entry.token, entry.until = self._last_token, until
        self._tasks[entry.token] = entry
        heapq.heappush(self._deadlines, (until, entry.token))
        return Task(entry.token, entry.item, entry.attempts)

    @command
    def done(self, token: int) -> bool:
        """Remove the item of a task. Return False if it was handed to another worker, or confirmed before."""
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
        """Give a worker this time from now on. Return False if it has lost the task."""
        until = deadline(seconds)
        entry = self._tasks.get(token)
        if entry is not None:
            self._own(entry).until = max(entry.until, until)
        return entry is not None

    @command
    def give_back(self, token: int) -> bool:
        """Let another worker have the item of a task at once. Return False if the worker has lost it."""
        if token not in self._tasks:
            return False
        self._wait_again(token)
        return True

    @command
    def clear(self) -> None:
        """Remove all items, including those that workers have."""
        self._load([])

    @query
    def waiting(self) -> int:
        """Return the number of items that no worker has."""
        return len(self._waiting)

    def snapshot(self) -> Stored[T]:
        return Stored(self._maxsize, self._last_id, self._last_token, list(self._entries.values()))

    def restore(self, state: Stored[T]) -> None:
        self._maxsize, self._last_id, self._last_token = state.maxsize, state.last_id, state.last_token
        self._load(state.entries)

    def _freeze(self) -> Frozen:
        self._copied = set()
        return Frozen(
            (self._maxsize, self._last_id, self._last_token), len(self), self._entries.copy().values()
        )

    def _own(self, entry: Entry[T]) -> Entry[T]:
        """Return an entry that a command may change."""
        if self._is_shared(entry) and entry.id not in self._copied:
            self._entries[entry.id] = entry = deepcopy(entry)
            self._copied.add(entry.id)
            if entry.token:
                self._tasks[entry.token] = entry
        return entry

    def __len__(self) -> int:
        return len(self._entries)

    def _put(self, item: T, priority: int) -> None:
        [item] = self._exact(Queue.put, item)
        self._need_room()
        self._last_id += 1
        self._entries[self._last_id] = Entry(self._last_id, priority, item)
        heapq.heappush(self._waiting, (priority, self._last_id))

    def _end_tasks(self) -> None:
        """Let the items wait again whose workers have used up their time."""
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
        self._tasks = {entry.token: entry for entry in entries if entry.token}
        self._waiting = [(entry.priority, entry.id) for entry in entries if not entry.token]
        self._deadlines = [(entry.until, entry.token) for entry in self._tasks.values()]
        heapq.heapify(self._waiting)
        heapq.heapify(self._deadlines)
