"""`Queue`: hands each item to a worker, and to another worker if the first does not finish in time."""

import heapq
import math
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Any, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from oarlock.batteries.battery import Battery, lend
from oarlock.batteries.intake import Cutoff, DeadLetters, Intake, Pending, RankedRun
from oarlock.errors import UsageError
from oarlock.machine import command, now, query
from oarlock.machine.built_in.cleanup import is_large, release
from oarlock.machine.built_in.extensions import require_extensions
from oarlock.machine.built_in.sorting import sorted_in_steps
from oarlock.machine.built_in.timeline import Timed, Timeline
from oarlock.machine.clock import deadline, has_passed, query_clock, running_epoch, running_extensions
from oarlock.machine.declare import extension
from oarlock.machine.encoding.copying import deep_copy
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, FrozenState, Rereadable
from oarlock.machine.loans import current_loans
from oarlock.machine.topics import claims, supplies

T = TypeVar("T")

DEAD = -1
"""The value of `Entry.token` that marks an item as a dead letter."""
_DISCARDED_SHARE = 8
"""The heap of waiting items is rebuilt when one in this many of its IDs has been discarded."""
_id_of = attrgetter("id")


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
    """The token of the item's task; 0 while the item is waiting or delayed; `DEAD` for a dead letter."""
    until: float = 0.0
    """The cluster time at which the item's task expires or its delay ends; 0 if it has neither."""

    def moved(self, id_: int, attempts: int, until: float, time: float | None) -> Entry[T]:
        """Return the entry with which the item rejoins the queue. A subclass may record the `time`."""
        return Entry(id_, self.priority, self.item, attempts, 0, until)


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
        """The items by ID, including those in progress, but not the dead letters."""
        self._waiting: list[tuple[int, int]] = []
        """A heap with the priority and ID of each available item that is not in the intake."""
        self._tasks: dict[int, Entry[T]] = {}
        """The items in progress by token, and those in the intake whose tasks have expired."""
        self._deadlines = Timeline(RankedRun)
        """The deadlines of the items in progress."""
        self._copied: set[int] = set()
        """The IDs of the entries that are not shared with any snapshot, and can be modified in place."""
        # Mangled names, because existing subclasses may use any other.
        self.__delayed = Timeline(RankedRun)
        self.__dead = DeadLetters()
        self.__intake = Intake()
        self.__is_sorted = True
        """Whether `_entries` is in the order of the IDs, as it is in a snapshot."""
        self.__discarded = self.__discarded_in_intake = 0
        """How many IDs in `_waiting`, and in the intake, belong to items that have been discarded."""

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
        check_attempt_limit(attempts)
        entry = self.__oarlock_start__(until, attempts)
        return None if entry is None else Task(entry.token, entry.item, entry.attempts)

    @command
    def done(self, token: int) -> bool:
        """Acknowledge a task, and remove its item from the queue.

        Return False if the task was reassigned or is already done.
        """
        if (entry := self.__oarlock_task__(token)) is None:
            return False
        self.__end_task(entry)
        self.__oarlock_remove__(entry)
        return True

    @command
    def extend(self, token: int, seconds: float = 60.0) -> bool:
        """Move a task's deadline to `seconds` from now. Return False if the worker has lost the task."""
        until = deadline(seconds)
        if (entry := self.__oarlock_task__(token)) is None:
            return False
        self._deadlines.remove((entry.until, token))
        entry = self._own(entry)
        entry.until = max(entry.until, until)
        self._deadlines.add(_timed(entry))
        return True

    @command
    def give_back(self, token: int, delay: float | None = None, refund: bool = False) -> bool:
        """Return a task's item to the queue. Return False if the worker has lost the task.

        Args:
            delay: Seconds after which the item is available again, behind the items that are queued now. If
                `delay` is None, the item immediately regains its old position.
            refund: If True, this delivery is not counted as an attempt.
        """
        due = 0.0 if delay is None else due_after(delay)
        if (entry := self.__oarlock_task__(token)) is None:
            return False
        self.__end_task(entry := self._own(entry))
        if refund:
            entry.attempts -= 1
        if delay is None:
            self.__wait(entry)
        else:
            self.__oarlock_remove__(entry)
            self.__oarlock_requeue__(entry, entry.attempts, due)
        return True

    @command
    @extension
    def bury(self, token: int) -> bool:
        """Move a task's item to the dead letters. Return False if the worker has lost the task."""
        require_extensions()
        if (entry := self.__oarlock_task__(token)) is None:
            return False
        self.__end_task(entry := self._own(entry))
        self.__oarlock_bury__(entry)
        return True

    @command
    @extension
    def retry_dead(self) -> int:
        """Append all dead letters to the queue, with their attempts reset. Return their number."""
        dead = self.__dead.take()
        loans = current_loans.get()
        # `__oarlock_swap__` would not find an item in the intake.
        if is_large(len(dead)) and not (loans and loans.stored):
            self.__intake.add_retried(dead, self._last_id + 1, self.__oarlock_time__())
            self._last_id += len(dead)
            self.__is_sorted = False
            self.__admit()
        else:
            for entry in dead:
                self.__oarlock_requeue__(self.__unshared(entry), 0, 0.0)
        return len(dead)

    @command
    @extension
    def clear_dead(self) -> int:
        """Delete all dead letters, and return their number."""
        dead = self.__dead.take()
        release(dead.runs, self._readers)
        return len(dead)

    @command
    def clear(self) -> None:
        """Remove all items, including those in progress and dead letters."""
        runs = *self._deadlines.runs, *self.__delayed.runs, *self.__dead.runs
        pending = (each.run for each in self.__intake.runs)
        release(map(list, (self._entries.values(), self._waiting, *runs, *pending)), self._readers)
        self._load([])

    @query
    def waiting(self) -> int:
        """Return the number of items that are available to `get`."""
        count = len(self._waiting) + self.__intake.size - self.__discarded - self.__discarded_in_intake
        if (clock := query_clock.get()) is None:  # compat-data: 0.1. A command sees no expired tasks.
            return count
        for timeline in (self._deadlines, self.__delayed):
            count += timeline.count(bound := (clock.now, math.inf))
            if (upcoming := timeline.after(bound)) is not None:
                has_passed(upcoming[0])  # which notes until when the result is valid
        return count

    @query
    @extension
    def dead_letters(self, count: int = 100) -> list[T]:
        """Return the oldest dead letters. Dead letters count towards the queue's capacity."""
        oldest = list(islice(self.__dead, min(max(count, 0), len(self.__dead))))
        return [self._own(entry).item for entry in oldest]

    def snapshot(self) -> Stored[T]:
        return Stored(self._maxsize, self._last_id, self._last_token, list(self.__stored()))

    def restore(self, state: Stored[T]) -> None:
        self._maxsize, self._last_id, self._last_token = state.maxsize, state.last_id, state.last_token
        self._load(list(state.entries))

    def _freeze(self) -> FrozenState:
        self._copied = set()
        return FrozenState((self._maxsize, self._last_id, self._last_token), len(self), self.__stored())

    def __stored(self) -> Iterable[Entry[T]]:
        """Return a point-in-time view of all entries, as they would be without an intake."""
        entries, dead, intake = (
            list(self._entries.values()),
            list(map(tuple, self.__dead.runs)),
            self.__intake,
        )
        if not (dead or intake.runs) and self.__is_sorted:
            return entries
        return Rereadable(_merged, entries, self.__is_sorted, dead, intake.runs.copy(), intake.cutoff)

    def _own(self, entry: Entry[T]) -> Entry[T]:
        """Return a queue entry for modification, copying it first if a snapshot shares it."""
        if (own := self.__unshared(entry)) is not entry:
            self._copied.add(own.id)
            if own.token == DEAD:
                self.__dead.replace(own)
            else:
                self._entries[own.id] = own
            if own.token > 0:
                self._tasks[own.token] = own
        return own

    def __unshared(self, entry: Entry[T]) -> Entry[T]:
        """Return an entry, or a copy of it if a snapshot shares it."""
        if not self._is_shared(entry) or entry.id in self._copied:
            return entry
        return deep_copy(entry) if self._is_shared(entry.item) else replace(entry)

    def __oarlock_release__(self) -> None:
        for token in list(self._tasks):
            Queue.give_back(self, token, None, True)

    def __oarlock_dead__(self) -> DeadLetters:
        return self.__dead

    def __oarlock_first__(self, count: int) -> Iterable[Entry[T]]:
        """Return the first entries that a snapshot would have."""
        ids = islice(self._entries, count) if self.__is_sorted else sorted(self._entries)[:count]
        entries, intake = list(map(self._entries.__getitem__, ids)), self.__intake
        if not (self.__dead or intake.runs):
            return entries
        return islice(_merged(entries, True, self.__dead.runs, intake.runs, intake.cutoff), count)

    def __len__(self) -> int:
        return len(self._entries) + len(self.__dead) + self.__intake.retried

    def _put(self, item: T, priority: int) -> None:
        Queue._put_later(self, item, priority, 0.0)

    def _put_later(self, item: T, priority: int, delay: float) -> None:
        [copy] = self._exact(Queue.put, item)
        self._need_room()
        item, due = lend(self, self._last_id + 1, item, copy), due_after(delay)
        self._last_id += 1
        self.__oarlock_insert__(Entry(self._last_id, priority, item, 0, 0, due))

    def __oarlock_swap__(self, place: Any, item: Any, new: Any) -> bool:
        for id_ in range(place, self._last_id + 1):  # an item that is given back gets a new ID
            if (entry := self._entries.get(id_) or self.__dead.get(id_)) is not None and entry.item is item:
                entry.item = new
                return True
        return False

    # ---- The steps in an item's life, which `oarlock.library.named.state.job_queue` follows and uses

    def __oarlock_time__(self) -> float | None:
        """Return the time for `Entry.moved`."""
        return None

    def __oarlock_parts__(self) -> tuple[Timeline[RankedRun], Intake]:
        """Return the delayed items and the intake."""
        return self.__delayed, self.__intake

    def __oarlock_start__(self, until: float, attempts: int | None) -> Entry[T] | None:
        """Turn the first available item into a task, and return its entry."""
        self.__make_available()
        while True:
            if not self._waiting:
                return None
            entry = self._entries.get(heapq.heappop(self._waiting)[1])
            self.__admit()
            if entry is None:
                self.__discarded -= 1
                continue
            entry = self._own(entry)
            if attempts is None or entry.attempts < attempts:
                break
            self.__oarlock_bury__(entry)
            if (extensions := running_extensions()) is not None:
                extensions.note_abandoned(entry)
        self._last_token = max(self._last_token, running_epoch()) + 1
        entry.attempts += 1
        entry.token, entry.until = self._last_token, until
        self._tasks[entry.token] = entry
        self._deadlines.add(_timed(entry))
        return entry

    def __oarlock_end__(self, entry: Entry[T]) -> None:
        """Forget the token of a task."""
        del self._tasks[entry.token]

    def __oarlock_remove__(self, entry: Entry[T]) -> None:
        del self._entries[entry.id]

    def __oarlock_discard__(self, entry: Entry[T]) -> None:
        """Remove an item that is waiting, delayed or in progress."""
        if self.__intake.runs and self.__intake.cutoff.covers(entry):
            self.__discarded_in_intake += 1
            if entry.token:
                self.__oarlock_end__(entry)
        elif entry.token:
            self.__end_task(entry)
        elif entry.until:
            self.__delayed.remove((entry.until, entry.id))
        else:
            self.__discarded += 1
        self.__oarlock_remove__(entry)
        if self.__discarded * _DISCARDED_SHARE > len(self._waiting):
            self._waiting = [each for each in self._waiting if each[1] in self._entries]
            heapq.heapify(self._waiting)
            self.__discarded = 0

    def __oarlock_requeue__(self, entry: Entry[T], attempts: int, due: float) -> None:
        self._last_id += 1
        self.__oarlock_insert__(entry.moved(self._last_id, attempts, due, self.__oarlock_time__()))

    def __oarlock_insert__(self, entry: Entry[T]) -> None:
        self._entries[entry.id] = entry
        if any(self._readers):
            self._copied.add(entry.id)
        if entry.until:
            self.__delayed.add(_timed(entry))
        else:
            heapq.heappush(self._waiting, (entry.priority, entry.id))

    def __oarlock_task__(self, token: int) -> Entry[T] | None:
        """Return the entry of a task, or None if the worker has lost the task."""
        entry, intake = self._tasks.get(token), self.__intake
        return None if entry is None or (intake.runs and intake.cutoff.covers(entry)) else entry

    def __end_task(self, entry: Entry[T]) -> None:
        self.__oarlock_end__(entry)
        self._deadlines.remove((entry.until, entry.token))

    def __wait(self, entry: Entry[T]) -> None:
        entry.token, entry.until = 0, 0.0
        heapq.heappush(self._waiting, (entry.priority, entry.id))

    def __oarlock_bury__(self, entry: Entry[T]) -> None:
        self.__oarlock_remove__(entry)
        entry.token, entry.until = DEAD, 0.0
        self.__dead.add(entry)

    def __make_available(self) -> None:
        """Requeue the items of expired tasks, and those whose delay has ended."""
        time, intake = now(), self.__intake
        if not (self._entries or intake.runs):
            self.__is_sorted = True
        intake.add_due(self._deadlines.cut((time, math.inf)) + self.__delayed.cut((time, math.inf)))
        if intake.runs:
            intake.cutoff = Cutoff(time, self._last_id, self._last_token)
            self.__admit()

    def __admit(self) -> None:
        """Move a small intake to `_waiting`, or as much of a large one as the next `get` needs."""
        intake, waiting = self.__intake, self._waiting
        while intake.runs and (
            not waiting or intake.runs[0].lowest < waiting[0] or not is_large(intake.size)
        ):
            self.__oarlock_admit__(intake.pop())

    def __oarlock_admit__(self, pending: Pending) -> None:
        if pending.first_id:
            for id_, (*_, entry) in enumerate(pending.run, pending.first_id):
                self.__oarlock_insert__(self.__unshared(entry).moved(id_, 0, 0.0, pending.time))
            return
        for *_, (_, id_) in pending.run:
            if id_ not in self._entries:
                self.__discarded_in_intake -= 1
                continue
            if (entry := self._own(self._entries[id_])).token:
                self.__oarlock_end__(entry)
            self.__wait(entry)

    def _load(self, entries: list[Entry[T]]) -> None:
        self._entries = {entry.id: entry for entry in entries if entry.token != DEAD}
        self._tasks = {entry.token: entry for entry in entries if entry.token > 0}
        ranks = ((entry.priority, entry.id) for entry in entries if not (entry.token or entry.until))
        self._waiting = sorted_in_steps(ranks)  # A sorted list is a heap.
        self._deadlines = Timeline(RankedRun, map(_timed, self._tasks.values()))
        self.__delayed = Timeline(
            RankedRun, (_timed(each) for each in entries if each.until and not each.token)
        )
        self.__dead = DeadLetters(entry for entry in entries if entry.token == DEAD)
        self.__intake, self.__is_sorted = Intake(), True
        self.__discarded = self.__discarded_in_intake = 0


def _timed(entry: Entry[T]) -> Timed:
    """Return a task or a delayed item as an entry of a `RankedRun`."""
    return entry.until, entry.token or entry.id, (entry.priority, entry.id)


def _merged(
    entries: list[Entry[T]],
    is_sorted: bool,
    dead: Iterable[Iterable[Timed]],
    intake: list[Pending],
    cutoff: Cutoff,
) -> Iterator[Entry[T]]:
    """Yield a queue's entries, its dead letters and its intake, in the order of their IDs."""
    live = (
        replace(each, token=0, until=0.0) if intake and cutoff.covers(each) else each
        for each in (entries if is_sorted else sorted(entries, key=_id_of))
    )
    runs = sorted((each for each in intake if each.first_id), key=attrgetter("first_id"))
    retried = (entry for pending in runs for entry in pending.retried())
    return heapq.merge(live, (entry for run in dead for *_, entry in run), retried, key=_id_of)


def check_attempt_limit(attempts: int | None) -> None:
    if attempts is not None:
        require_extensions()
        if attempts < 1:
            raise UsageError(f"attempts must be at least 1, not {attempts}")


def due_after(delay: float) -> float:
    """Return the cluster time at which a delay ends, or 0 for no delay. Raises `UsageError`."""
    if not 0 <= delay < math.inf:
        raise UsageError(f"a delay must be a finite number of seconds from 0, not {delay}")
    if not delay:
        return 0.0
    require_extensions()
    return now() + delay
