"""A named queue, with its size and the schemas of its items."""

import math
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

import msgspec

from oarlock.batteries.queue import Stored as StoredQueue
from oarlock.batteries.queue import Task, check_attempt_limit
from oarlock.library.named.state.job_info import error_of
from oarlock.library.named.state.job_messages import ERROR_BYTES_MAX, Listed, Page, Report, Taken, cut
from oarlock.library.named.state.job_queue import FIRST, TIMESTAMP, JobEntry, JobQueue, JobState
from oarlock.library.named.state.kinds import ITEM_BYTES, Structure, StructureInfo
from oarlock.library.named.state.rehearsal import Change
from oarlock.library.named.state.schemas import completed, reference_of, strip
from oarlock.library.named.state.summaries import ERROR_LINE_BYTES_MAX, Summary, Traffic
from oarlock.machine import now
from oarlock.machine.built_in.timeline import Bound
from oarlock.machine.clock import deadline, query_clock, running_epoch
from oarlock.machine.levels import Since

PAGE_JOBS, PAGE_BYTES = 500, 1 << 20
"""A page ends after this many jobs, or once it has this many bytes."""
_PAGE_VISITS = 5000
"""Limit on the jobs that one page visits, of which most may be in other states."""
_SUMMARY_VISITS = 100
"""Limit on the jobs that a summary visits to find the first one in a state."""


class QueueKind(Structure):
    """A queue. Its methods take and return complete items, while the battery has stripped ones."""

    kind, _battery_type, _item_type = "queue", JobQueue, JobEntry
    _stored_type = StoredQueue
    battery: JobQueue

    def __init__(self) -> None:
        super().__init__()
        self._traffic = Traffic()
        self._worked_at: float | None = None
        """When a worker has last taken or ended a job. Like `_traffic`, this is no part of the state."""

    @property
    def size(self) -> int:
        return super().size + self.battery.history_bytes

    def enter_level(self, level: int) -> None:
        super().enter_level(level)
        self.battery.has_histories = level >= Since.JOBS
        if self.battery.has_histories:
            self.battery.admit_retried()

    # ---- Commands

    def put(self, item: bytes, key: str | None, priority: int, delay: float) -> int:
        """Add a job unless another one has its key. Return the ID of either."""
        battery = self.battery
        if key in battery.keys:
            return battery.keys[key]
        battery._need_room()
        schemas: dict[bytes, bytes] = {}
        stored = strip(TIMESTAMP.pack(now() + delay) + item, schemas)
        job = battery.add(stored, priority, delay, key or "")
        self.item_bytes += ITEM_BYTES + len(stored)
        self._traffic.added += 1
        if schemas:
            self.schemas.add([stored], schemas)
        return job

    def put_all(self, items: list[bytes], keys: list[str | None], priority: int, delay: float) -> list[int]:
        """Like `put` for each item, or for none."""
        if new := keys.count(None) + len({key for key in keys if key and key not in self.battery.keys}):
            self.battery._need_room(new)
        return [self.put(item, key, priority, delay) for item, key in zip(items, keys, strict=True)]

    def get(self, seconds: float, attempts: int | None) -> Task[bytes] | None:
        until = deadline(seconds)
        check_attempt_limit(attempts)
        taken = self.take("", until, attempts, "")
        return None if taken is None else Task(taken.token, taken.item, taken.attempt)

    def take(
        self, name: str, until: float, attempts: int | None, worker: str, consumer: int = 0, above: int = 0
    ) -> Taken | None:
        """Hand out a job, with a token `above` a number."""
        self.battery._last_token = max(self.battery._last_token, above)
        if (entry := self.battery.start(until, attempts, worker, consumer)) is None:
            return None
        self._worked_at = now()
        return Taken(entry.token, completed(entry.item, self.schemas.table), entry.attempts, name, entry.job)

    def finish(self, token: int, job: int = 0) -> bool:
        """Remove the job that a token holds, or else the one with this ID. Return whether it existed."""
        entry = self.battery.task(token)
        # The work was done, so nobody should repeat it. But a restore may have undone its effects.
        if entry is None and job and token > running_epoch():
            entry = self.battery.find(job, to_change=True)
        if entry is None:
            return False
        self._traffic.done += 1
        self._worked_at = now()
        self._remove(entry)
        return True

    def report(self, report: Report) -> bool:
        battery, token = self.battery, report.token
        if report.outcome == "done":
            return self.finish(token, report.job)
        if (entry := battery.task(token)) is None:
            return False
        self._worked_at = now()
        if report.outcome != "refund":
            self._traffic.failed += 1
            battery.record_error(entry, cut(report.error, ERROR_BYTES_MAX))
        if report.outcome == "bury":
            return battery.bury(token)
        return battery.give_back(token, report.delay, report.outcome == "refund")

    def give_back_all(self, consumer: int, refund: bool) -> None:
        for token in list(self.battery.held.get(consumer, ())):
            self.battery.give_back(token, None, refund)

    def retry(self, job: int) -> bool:
        entry = self.battery.find(job, to_change=True)
        if entry is None or entry.state(now()) not in ("dead", "delayed"):
            return False
        self.battery.retry(entry)
        return True

    def delete(self, job: int) -> bool:
        if (entry := self.battery.find(job, to_change=True)) is not None:
            self._remove(entry)
        return entry is not None

    def _remove(self, entry: JobEntry) -> None:
        self.battery.detach(entry)
        self.item_bytes -= ITEM_BYTES + len(entry.item)
        if entry.history is not None:
            self.battery.history_bytes -= entry.history.size
        if self.schemas.table:
            self.schemas.release(reference_of(entry.item), 1)

    def clear_dead(self) -> int:
        dead = self.battery.__oarlock_dead__()
        self.item_bytes -= ITEM_BYTES * len(dead) + dead.bytes
        for digest, count in dead.groups.items():
            self.schemas.release(digest, count)
        return self.battery.clear_all_dead()

    # ---- Queries

    def info(self, name: str) -> StructureInfo:
        battery, clock = self.battery, query_clock.get()
        time = 0.0 if clock is None else clock.now
        since = battery.oldest_waiting(time)
        if since is not None and clock is not None:  # makes an idle cluster log the time
            clock.valid_until = min(clock.valid_until, time + 1)
        busy = len(battery._deadlines) - battery._deadlines.count((time, math.inf))
        counts = battery.waiting(), busy, len(battery.__oarlock_dead__())
        # Round 0.0 too. On free-threaded Python, the literal is the same object as the field's default in
        # `Summary`, and so would be omitted from the encoding.
        age = round(0.0 if since is None else max(time - since, 0.0), 3)
        return StructureInfo(name, self.kind, len(battery), self.size, *counts, age, self.budget)

    def summary(self, name: str) -> Summary:
        info, clock = self.info(name), query_clock.get()
        time = 0.0 if clock is None else clock.now
        fields: dict[str, Any] = {
            "waiting": info.waiting,
            "delayed": info.size - info.waiting - info.in_progress - info.dead_letters,
            "running": info.in_progress,
            "dead": info.dead_letters,
            "oldest": info.oldest,
            "untouched_for": None if self._worked_at is None else round(time - self._worked_at, 3),
            "traffic": msgspec.structs.replace(self._traffic),
        }
        if clock is not None and info.size:  # A result that expires makes an idle cluster log the time.
            clock.valid_until = min(clock.valid_until, time + 1)
        if fields["delayed"] and (entry := self._first("delayed", time)):
            fields.update(due_in=round(entry.until - time, 3), delayed_error=_error_line(entry, time))
        if info.in_progress and (entry := self._first("running", time)):
            started = entry.past().started
            fields.update(worker=entry.past().worker, running_for=round(time - (started or time), 3))
        if info.dead_letters and (entry := self._first("dead", time)):
            fields.update(dead_error=_error_line(entry, time))
        return msgspec.structs.replace(super().summary(name), **fields)

    def _first(self, state: JobState, time: float) -> JobEntry | None:
        candidates = islice(self.battery.candidates(state, FIRST, time), _SUMMARY_VISITS)
        return next((entry for _, entry in candidates if entry.state(time) == state), None)

    def page(self, state: JobState, first: Bound, time: float) -> Page:
        """Return the jobs in a state, from a position in its order on."""
        jobs: list[Listed] = []
        size = 0
        for visits, (place, entry) in enumerate(self.battery.candidates(state, first, time)):
            if len(jobs) >= PAGE_JOBS or size >= PAGE_BYTES or visits >= _PAGE_VISITS:
                return Page(time, jobs, (place[0], int(place[1])))
            if entry.state(time) == state:
                jobs.append(listed := self.listed(entry, time))
                size += len(listed.item) + listed.history.size
        return Page(time, jobs)

    def listed(self, entry: JobEntry, time: float) -> Listed:
        item, history = completed(entry.item, self.schemas.table), entry.past()
        if (state := entry.state(time)) == "delayed":  # A retry below feature level 3 has left no trace.
            history = msgspec.structs.replace(history, ready=entry.until)
        return Listed(state, item, entry.priority, entry.attempts, history)

    # ---- Snapshots

    def rows(self, name: str, battery: Any, reading: list[bool]) -> Iterable[Iterable[Any]]:
        rows = super().rows(name, battery, reading)
        if self.level >= Since.JOBS:
            return rows
        header, entries, deadlines = rows  # compat-data: 0.3, in which an entry has no field for a history.
        return header, (msgspec.structs.astuple(each)[:-1] for each in entries), deadlines

    def _value_of(self, item: JobEntry) -> bytes:
        return item.item

    def _convert(self, item: JobEntry, convert: Callable[[bytes], bytes]) -> JobEntry:
        return msgspec.structs.replace(item, item=convert(item.item))


def _error_line(entry: JobEntry, time: float) -> str:
    error = error_of(entry.state(time), entry.attempts, entry.past()) or ""
    return cut(error.partition("\n")[0], ERROR_LINE_BYTES_MAX)


def rehearse_put(change: Change[QueueKind], items: list[bytes], keys: list[str | None], delay: float) -> None:
    """Count the items that no key suppresses. `notes` says for each key that has changed if it is in use."""
    timestamp, used = TIMESTAMP.pack(now() + delay), change.found.battery.keys
    for item, key in zip(items, keys, strict=True):
        if key is not None:
            if change.notes.get(key, key in used):
                continue
            change.notes[key] = True
            change.item_bytes += len(key.encode())
        change.add([timestamp + item])


def rehearse_holds(change: Change[QueueKind], token: int) -> bool:
    """Return whether a token holds its job. `notes` has the tokens whose jobs have ended."""
    return token not in change.notes and change.found.battery.task(token) is not None


def rehearse_done(change: Change[QueueKind], token: int) -> bool:
    if token in change.notes or (entry := change.found.battery.task(token)) is None:
        return False
    change.notes[token] = change.notes[entry.past().key] = False
    change.remove([entry.item])
    change.item_bytes -= entry.past().size
    return True
