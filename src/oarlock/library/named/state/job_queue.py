"""`JobQueue`: the battery of a named queue, which also knows each item as a *job* with a history.

The battery gives an item a new position (`Entry.id`) whenever it rejoins the queue. A job's ID is the
position that its item had first, or at the time at which the cluster reached feature level 3. Below that
level, no history is recorded, so the entries are exactly those of Oarlock 0.3.

All indexes follow from the entries, and none has to change when a delay ends or a task expires.
"""

import heapq
import math
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import chain, islice, takewhile
from operator import attrgetter
from typing import Any, ClassVar, Literal, cast

import msgspec
from msgspec.structs import replace

from oarlock.batteries import Full, PriorityQueue
from oarlock.batteries.intake import Pending
from oarlock.batteries.queue import DEAD, due_after
from oarlock.library.named.state.schemas import reference_of
from oarlock.machine import now
from oarlock.machine.built_in.cleanup import release
from oarlock.machine.built_in.timeline import Bound, Run, Timeline
from oarlock.machine.clock import running_epoch

TIMESTAMP = struct.Struct(">d")
"""Precedes each item of a queue: the cluster time at which it was put, plus its delay."""
JobState = Literal["waiting", "delayed", "running", "dead"]
FIRST: Bound = (-1.0, 0)
"""Precedes all jobs, in the order of any state."""
_SEARCHED_MAX = 100
"""How many entries of each kind are searched for the oldest waiting item."""


class History(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What has happened to a job, as a snapshot stores it. A field that is added later needs a default."""

    job: int
    created: float
    ready: float
    """When the job has last joined the queue, or will do so after its delay."""
    key: str = ""
    """Suppresses duplicates. A job loses its key when it becomes a dead letter."""
    worker: str = ""
    consumer: int = 0
    """The consumer that has taken the job last, or 0."""
    started: float | None = None
    error: str = ""
    failed: float | None = None
    reported: int = 0
    """The attempt that has ended with `error`."""

    @property
    def size(self) -> int:
        return len(self.key.encode()) + len(self.error.encode())


class JobEntry(msgspec.Struct, array_like=True):
    """A job, as a snapshot stores it. Below feature level 3, the history is left out.

    It takes the place of the battery's `Entry`. A subclass of that would become part of the types, and so of
    the snapshots, of every class that has a `Queue`.
    """

    id: int
    priority: int
    item: bytes
    attempts: int = 0
    token: int = 0
    until: float = 0.0
    history: History | None = None

    @property
    def job(self) -> int:
        return self.id if self.history is None else self.history.job

    @property
    def timestamp(self) -> float:
        timestamp: float = TIMESTAMP.unpack_from(self.item)[0]
        return timestamp

    @property
    def arrival(self) -> Bound:
        """The order in which waiting jobs are listed."""
        return self.timestamp if self.history is None else self.history.ready, self.id

    def past(self) -> History:
        """Return the history, which is implied for a job to which nothing has happened."""
        return self.history or History(self.id, timestamp := self.timestamp, timestamp)

    def state(self, time: float) -> JobState:
        if self.token == DEAD:
            return "dead"
        if self.until <= time:
            return "waiting"
        return "running" if self.token else "delayed"

    def moved(self, id_: int, attempts: int, until: float, time: float | None) -> JobEntry:
        history = None
        if time is not None:
            past = self.past()
            history = replace(past, ready=until or time, reported=min(past.reported, attempts))
        return JobEntry(id_, self.priority, self.item, attempts, 0, until, history)


class JobQueue(PriorityQueue[bytes]):
    """The battery of a named queue.

    Attributes:
        has_histories: Whether the cluster's feature level has jobs.
        keys: The ID of the job that has each key.
        held: The tokens of each consumer's tasks.
        history_bytes: The total size of the keys and errors.
    """

    _entries: dict[int, JobEntry]  # type: ignore[assignment]
    task: ClassVar[Callable[[JobQueue, int], JobEntry | None]] = cast("Any", PriorityQueue.__oarlock_task__)
    """Returns the job that a token holds, or None."""

    def __init__(self) -> None:
        super().__init__()
        self.has_histories = False
        self._index([])

    def _index(self, entries: list[JobEntry]) -> None:
        self.keys: dict[str, int] = {}
        self.held: dict[int, dict[int, None]] = {}
        self.history_bytes = self._dead_history_bytes = 0
        self._arrivals = Timeline(Run, (each.arrival for each in entries if each.token != DEAD))
        self._started = Timeline(Run, ((each.token, each.id) for each in entries if each.token > 0))
        self._places: dict[int, int] = {}
        """The position of each job that has moved, apart from the dead letters."""
        self._dead_places: list[dict[int, int]] = [{}]
        """The same for the dead letters (last), and for those that are in the intake after `retry_dead`."""
        self.__oarlock_dead__().count_by(reference_of)
        for entry in entries:
            if (history := entry.history) is not None:
                self.history_bytes += history.size
                if entry.token == DEAD:
                    self._note_dead(entry)
                else:
                    self._note_live(entry.id, history)
        for token, id_ in self._started.starting_at(FIRST):
            if consumer := self._entries[id_].past().consumer:
                self.held.setdefault(consumer, {})[token] = None

    def _full(self) -> Full:
        return Full(
            f"the queue has {len(self):,} items, and its limit is {self._maxsize:,}: remove some, or raise "
            "the limit with its `limit`"
        )

    # ---- Commands

    def add(self, item: bytes, priority: int, delay: float, key: str) -> int:
        """Append an item, and return its ID. The caller has checked the key and the capacity."""
        due, history = due_after(delay) if delay else 0.0, None
        if self.has_histories:
            # Never reuse the IDs or tokens of a deleted queue.
            self._last_id = max(self._last_id or self._last_token, running_epoch())
            if due or key:
                history = History(self._last_id + 1, now(), due or now(), key)
                self.history_bytes += history.size
        self._last_id += 1
        self.__oarlock_insert__(JobEntry(self._last_id, priority, item, 0, 0, due, history))
        return self._last_id

    def start(self, until: float, attempts: int | None, worker: str, consumer: int) -> JobEntry | None:
        """Hand out the first available job."""
        entry: JobEntry | None = self.__oarlock_start__(until, attempts)  # type: ignore[assignment]
        if entry is None:
            return None
        self._started.add((entry.token, entry.id))
        if self.has_histories:
            entry.history = replace(entry.past(), worker=worker, consumer=consumer, started=now())
        if consumer:
            self.held.setdefault(consumer, {})[entry.token] = None
        return entry

    def record_error(self, entry: JobEntry, error: str) -> None:
        """Record why the current attempt has failed."""
        past = entry.past()
        history = replace(past, error=error, failed=now(), reported=entry.attempts)
        cast("JobEntry", self._own(cast("Any", entry))).history = history
        self.history_bytes += history.size - past.size

    def retry(self, entry: Any) -> None:
        """Make a dead letter or a delayed job available now."""
        self.detach(entry)
        self.__oarlock_requeue__(entry, 0 if entry.token == DEAD else entry.attempts, 0.0)

    def detach(self, entry: Any) -> None:
        """Remove a job in any state. Its history still counts in `history_bytes`."""
        if entry.token != DEAD:
            self.__oarlock_discard__(entry)
            return
        self.__oarlock_dead__().remove(entry)
        self._dead_places[-1].pop(entry.job, None)
        self._dead_history_bytes -= entry.past().size

    def retry_all_dead(self) -> int:
        self._dead_places, self._dead_history_bytes = [*filter(None, self._dead_places), {}], 0
        return self.retry_dead()

    def clear_all_dead(self) -> int:
        release([self._dead_places.pop()])
        self._dead_places.append({})
        self.history_bytes -= self._dead_history_bytes
        self._dead_history_bytes = 0
        return self.clear_dead()

    def admit_retried(self) -> None:
        """Admit the dead letters that were retried without a time, which listings need for their order."""
        for pending in self._retried():
            if pending.time is None:
                self._admit_early(pending)

    def _admit_early(self, pending: Pending) -> None:
        self.__oarlock_parts__()[1].remove_retried(pending)
        self.__oarlock_admit__(pending)

    # ---- Following the battery

    def __oarlock_time__(self) -> float | None:
        return now() if self.has_histories else None

    def __oarlock_insert__(self, entry: Any) -> None:
        super().__oarlock_insert__(entry)
        self._arrivals.add(entry.arrival)
        if (history := entry.history) is not None:
            self._note_live(entry.id, history)
            for places in self._dead_places:
                places.pop(history.job, None)

    def __oarlock_remove__(self, entry: Any) -> None:
        super().__oarlock_remove__(entry)
        self._arrivals.remove(entry.arrival)
        if (history := entry.history) is not None:
            self._places.pop(history.job, None)
            self.keys.pop(history.key, None)

    def __oarlock_end__(self, entry: Any) -> None:
        super().__oarlock_end__(entry)
        self._started.remove((entry.token, entry.id))
        if entry.history is not None and (consumer := entry.history.consumer):
            del self.held[consumer][entry.token]
            if not self.held[consumer]:
                del self.held[consumer]

    def __oarlock_bury__(self, entry: Any) -> None:
        super().__oarlock_bury__(entry)
        if (history := entry.history) is not None:
            entry.history = replace(history, key="")
            self.history_bytes -= len(history.key.encode())
            self._note_dead(entry)

    def _note_live(self, id_: int, history: History) -> None:
        if history.job != id_:
            self._places[history.job] = id_
        if history.key:
            self.keys[history.key] = history.job

    def _note_dead(self, entry: JobEntry) -> None:
        self._dead_history_bytes += entry.past().size
        if entry.job != entry.id:
            self._dead_places[-1][entry.job] = entry.id

    def _load(self, entries: list[Any]) -> None:
        release([self.keys, self._places, *self._dead_places, *self._arrivals.runs, *self._started.runs])
        super()._load(entries)
        self._index(entries)

    # ---- Finding jobs

    def find(self, job: int, *, to_change: bool = False) -> JobEntry | None:
        """Return the job with this ID, or None. Only a command may ask for it `to_change` it."""
        moved = (places[job] for places in (self._places, *self._dead_places) if job in places)
        place = next(moved, job)
        entry: JobEntry | None = self._entries.get(place) or self.__oarlock_dead__().get(place)
        if entry is None:
            entry = self._find_retried(place, to_change)
        return entry if entry is not None and entry.job == job else None

    def _find_retried(self, place: int, to_change: bool) -> JobEntry | None:
        """Return a dead letter that is in the intake, given the position that it had."""
        for pending in self._retried():
            run = pending.run
            if run[0][0] <= place <= run[-1][0] and run[start := bisect_left(run, (place,))][0] == place:
                if not to_change:
                    return cast("JobEntry", next(pending.retried(start)))
                self._admit_early(pending)
                return self._entries[pending.first_id + start]
        return None

    def _retried(self) -> list[Pending]:
        intake = self.__oarlock_parts__()[1]
        runs = (each for each in intake.runs if each.first_id) if intake.retried else ()
        return sorted(runs, key=attrgetter("first_id"))

    def candidates(self, state: JobState, first: Bound, time: float) -> Iterator[tuple[Bound, JobEntry]]:
        """Yield the jobs in a state, and some others, each with its position in the order of that state.

        A job keeps that position for as long as it stays in the state.
        """
        entries = self._entries
        if state == "dead":
            return (((0.0, each.id), each) for each in self.__oarlock_dead__().starting_at(first[1]))
        if state == "running":
            started = self._started.starting_at((first[1], 0))
            return (((0.0, token), entries[id_]) for token, id_ in started)
        if state == "delayed":
            delayed = self.__oarlock_parts__()[0].starting_at(max(first, (time, math.inf)))
            return (((due, id_), entries[id_]) for due, id_, _ in delayed)
        arrived = takewhile(lambda arrival: arrival[0] <= time, self._arrivals.starting_at(first))
        return heapq.merge(((each, entries[each[1]]) for each in arrived), self._retried_from(first))

    def _retried_from(self, first: Bound) -> Iterator[tuple[Bound, JobEntry]]:
        for pending in self._retried():
            if pending.time is not None and (pending.time, pending.first_id + len(pending.run)) > first:
                yield from ((each.arrival, each) for each in pending.retried() if each.arrival >= first)

    def oldest_waiting(self, time: float) -> float | None:
        """Return when the oldest waiting item was first available, or None if none is waiting.

        It looks at the first few items in each order. Only if many retries hide an older item from all of
        them is the result too late.
        """
        delayed, intake = self.__oarlock_parts__()
        due = chain(
            delayed.runs[:1], self._deadlines.runs[:1], (p.run for p in intake.runs[:1] if not p.first_id)
        )
        ranks = chain(self._waiting[:_SEARCHED_MAX], (each[2] for run in due for each in run[:_SEARCHED_MAX]))
        found: Iterator[Any] = chain(
            filter(None, (self._entries.get(id_) for _, id_ in ranks)),
            (entry for _, entry in islice(self.candidates("waiting", FIRST, time), _SEARCHED_MAX)),
            self.__oarlock_first__(_SEARCHED_MAX),
        )
        waiting = (each for each in found if each.state(time) == "waiting")
        # A job whose delay was cut short has arrived before its timestamp.
        return min((min(each.timestamp, each.arrival[0]) for each in waiting), default=None)
