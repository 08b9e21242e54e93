"""The commands and queries of named queues. Like all methods of `Structures`, they are a stored format."""

from __future__ import annotations

from typing import cast

from oarlock.batteries.queue import Task
from oarlock.library.named.job_messages import (
    WORKER_BYTES_MAX,
    Page,
    Taken,
    check_attempts,
    check_delay,
    check_keys,
    cut,
)
from oarlock.library.named.job_queue import FIRST, JobState
from oarlock.library.named.queue_kind import QueueKind, rehearse_done, rehearse_holds, rehearse_put
from oarlock.library.named.registry import Registry, changes_all, reads_all
from oarlock.library.named.steps import Draft, step
from oarlock.machine import command, query
from oarlock.machine.clock import deadline, query_clock
from oarlock.machine.declare import needs_level
from oarlock.machine.topics import claims, supplies, topics

_TIME_SECONDS = 1.0
"""How old the time in a listing may be."""


def _rehearse_add_all(
    draft: Draft, name: str, items: list[bytes], keys: list[str | None], priority: int, delay: float
) -> None:
    check_keys(keys, len(items))
    check_delay(delay)
    rehearse_put(draft.of("queue", name, creates=True), items, keys, delay)


def _rehearse_add(draft: Draft, name: str, item: bytes, key: str | None, priority: int, delay: float) -> None:
    _rehearse_add_all(draft, name, [item], [key], priority, delay)


def _rehearse_put(draft: Draft, name: str, item: bytes, priority: int, delay: float) -> None:
    _rehearse_add_all(draft, name, [item], [None], priority, delay)


def _rehearse_size(draft: Draft, name: str) -> int:
    change = draft.of("queue", name)
    return len(change.found.battery) + change.items


def _time_of_listing() -> float:
    if (clock := query_clock.get()) is None:
        return 0.0
    # A result that expires makes an idle cluster log the time.
    clock.valid_until = min(clock.valid_until, clock.now + _TIME_SECONDS)
    return clock.now


class QueueCommands(Registry):
    """The part of `Structures` that concerns queues."""

    @query
    @topics(lambda *_: None)
    def has_jobs(self) -> bool:
        """Return whether the cluster is at feature level 3, where jobs have IDs and histories."""
        return self._shared

    # ---- Jobs

    @command
    @needs_level(3)
    @topics(changes_all)
    @supplies
    @step(_rehearse_add)
    def queue_add(
        self, name: str, item: bytes, key: str | None = None, priority: int = 0, delay: float = 0.0
    ) -> int:
        """Add a job unless another one has its key. Return the ID of either."""
        return self._add_jobs(name, [item], [key], priority, delay)[0]

    @command
    @needs_level(3)
    @topics(changes_all)
    @step(_rehearse_add_all)
    def queue_add_all(
        self, name: str, items: list[bytes], keys: list[str | None], priority: int = 0, delay: float = 0.0
    ) -> list[int]:
        """Like `queue_add` for each item, or for none."""
        return self._add_jobs(name, items, keys, priority, delay)

    def _add_jobs(
        self, name: str, items: list[bytes], keys: list[str | None], priority: int, delay: float
    ) -> list[int]:
        check_keys(keys, len(items))
        check_delay(delay)
        return cast("list[int]", self._run("queue", name, "put", items, keys, priority, delay, grows=True))

    @command
    @needs_level(3)
    @topics(changes_all)
    @claims
    def queue_take(self, name: str, seconds: float, attempts: int | None, worker: str) -> Taken | None:
        """Like `queue_get`, with the job's ID."""
        check_attempts(attempts)
        until, worker = deadline(seconds), cut(worker, WORKER_BYTES_MAX)
        return cast("Taken | None", self._run("queue", name, "take", name, until, attempts, worker))

    @command
    @needs_level(3)
    @topics(changes_all)
    def queue_retry(self, name: str, job: int) -> bool:
        return bool(self._run("queue", name, "retry", job))

    @command
    @needs_level(3)
    @topics(changes_all)
    def queue_delete(self, name: str, job: int) -> bool:
        return bool(self._run("queue", name, "delete", job))

    @query
    @topics(reads_all)
    @step(lambda draft, name, token: rehearse_holds(draft.of("queue", name), token))
    def queue_holds(self, name: str, token: int) -> bool:
        """Return whether `queue_done` would succeed."""
        return self._read("queue", name, "task", token) is not None

    @query
    @topics(reads_all)
    def queue_jobs(self, name: str, state: JobState, first: tuple[float, int] | None = None) -> Page:
        found = cast("QueueKind", self._find("queue", name) or QueueKind())
        return found.page(state, first or FIRST, _time_of_listing())

    @query
    @topics(reads_all)
    def queue_job(self, name: str, job: int) -> Page:
        found = cast("QueueKind", self._find("queue", name) or QueueKind())
        entry, time = found.battery.find(job), _time_of_listing()
        return Page(time, [] if entry is None else [found.listed(entry, time)])

    # ---- The calls of Oarlock 0.3

    @command
    @topics(changes_all)
    @supplies
    @step(_rehearse_put)
    def queue_put(self, name: str, item: bytes, priority: int = 0, delay: float = 0.0) -> None:
        self._run("queue", name, "put", [item], [None], priority, delay, grows=True)

    @command
    @topics(changes_all)
    @claims
    def queue_get(self, name: str, seconds: float = 60.0, attempts: int | None = None) -> Task[bytes] | None:
        return cast("Task[bytes] | None", self._run("queue", name, "get", seconds, attempts))

    @command
    @topics(changes_all)
    @step(lambda draft, name, token: rehearse_done(draft.of("queue", name), token))
    def queue_done(self, name: str, token: int) -> bool:
        return bool(self._run("queue", name, "done", token))

    @command
    @topics(changes_all)
    def queue_extend(self, name: str, token: int, seconds: float = 60.0) -> bool:
        return bool(self._run("queue", name, "extend", token, seconds))

    @command
    @topics(changes_all)
    def queue_give_back(
        self, name: str, token: int, delay: float | None = None, refund: bool = False
    ) -> bool:
        return bool(self._run("queue", name, "give_back", token, delay, refund))

    @command
    @topics(changes_all)
    def queue_bury(self, name: str, token: int) -> bool:
        return bool(self._run("queue", name, "bury", token))

    @command
    @topics(changes_all)
    def queue_retry_dead(self, name: str) -> int:
        return int(self._run("queue", name, "retry_dead"))

    @command
    @topics(changes_all)
    def queue_clear_dead(self, name: str) -> int:
        return int(self._run("queue", name, "clear_dead"))

    @command
    @topics(changes_all)
    def queue_clear(self, name: str) -> None:
        self._run("queue", name, "clear")

    @command
    @topics(changes_all)
    def queue_limit(self, name: str, maxsize: int) -> None:
        self._run("queue", name, "limit", maxsize)

    @query
    @topics(reads_all)
    def queue_waiting(self, name: str) -> int:
        return int(self._read("queue", name, "waiting"))

    @query
    @topics(reads_all)
    def queue_dead_letters(self, name: str, count: int = 100) -> list[bytes]:
        found = self._find("queue", name) or QueueKind()
        return found.schemas.complete_all(found.battery.dead_letters(count))

    @query
    @topics(reads_all)
    @step(_rehearse_size)
    def queue_size(self, name: str) -> int:
        return int(self._read("queue", name, "size"))
