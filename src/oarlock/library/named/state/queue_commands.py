"""The commands and queries of named queues. Like all methods of `Structures`, they are a stored format."""

from oarlock.batteries.queue import Task
from oarlock.library.named.state.job_messages import (
    WORKER_BYTES_MAX,
    Page,
    Taken,
    check_attempts,
    check_delay,
    check_keys,
    cut,
)
from oarlock.library.named.state.job_queue import FIRST, JobState
from oarlock.library.named.state.operations import changes_all, operation, reads_all, touches_anything
from oarlock.library.named.state.queue_kind import QueueKind, rehearse_done, rehearse_holds, rehearse_put
from oarlock.library.named.state.registry import Registry
from oarlock.library.named.state.steps import Draft, rehearse_size
from oarlock.machine import command, query
from oarlock.machine.clock import deadline, query_clock
from oarlock.machine.levels import Since
from oarlock.machine.topics import claims, supplies

_TIME_SECONDS = 1.0
"""How old the time in a listing may be."""


def _rehearse_add_all(
    draft: Draft, name: str, items: list[bytes], keys: list[str | None], priority: int, delay: float
) -> None:
    check_keys(keys, len(items))
    check_delay(delay)
    rehearse_put(draft.of(QueueKind, name, creates=True), items, keys, delay)


def _rehearse_add(draft: Draft, name: str, item: bytes, key: str | None, priority: int, delay: float) -> None:
    _rehearse_add_all(draft, name, [item], [key], priority, delay)


def _rehearse_put(draft: Draft, name: str, item: bytes, priority: int, delay: float) -> None:
    _rehearse_add_all(draft, name, [item], [None], priority, delay)


def _rehearse_holds(draft: Draft, name: str, token: int) -> bool:
    return rehearse_holds(draft.of(QueueKind, name), token)


def _rehearse_done(draft: Draft, name: str, token: int) -> bool:
    return rehearse_done(draft.of(QueueKind, name), token)


def _time_of_listing() -> float:
    if (clock := query_clock.get()) is None:
        return 0.0
    # A result that expires makes an idle cluster log the time.
    clock.valid_until = min(clock.valid_until, clock.now + _TIME_SECONDS)
    return clock.now


class QueueCommands(Registry):
    """The part of `Structures` that concerns queues."""

    @query
    @operation(touches_anything)
    def has_jobs(self) -> bool:  # compat-data: 0.11, whose stored checksum of the schema covers this query
        """Return whether the cluster is at feature level 3, where jobs have IDs and histories."""
        return self._level >= Since.JOBS

    # ---- Jobs

    @command
    @operation(changes_all, since=Since.JOBS, step=_rehearse_add)
    @supplies
    def queue_add(
        self, name: str, item: bytes, key: str | None = None, priority: int = 0, delay: float = 0.0
    ) -> int:
        """Add a job unless another one has its key. Return the ID of either."""
        if key is not None:
            check_keys([key], 1)
        check_delay(delay)
        return self._change(
            QueueKind,
            name,
            QueueKind.put,
            item,
            key,
            priority,
            delay,
            creates=True,
            growth=lambda change: rehearse_put(change, [item], [key], delay),
        )

    @command
    @operation(changes_all, since=Since.JOBS, step=_rehearse_add_all)
    def queue_add_all(
        self, name: str, items: list[bytes], keys: list[str | None], priority: int = 0, delay: float = 0.0
    ) -> list[int]:
        """Like `queue_add` for each item, or for none."""
        check_keys(keys, len(items))
        check_delay(delay)
        return self._change(
            QueueKind,
            name,
            QueueKind.put_all,
            items,
            keys,
            priority,
            delay,
            creates=True,
            growth=lambda change: rehearse_put(change, items, keys, delay),
        )

    @command
    @operation(changes_all, since=Since.JOBS)
    @claims
    def queue_take(self, name: str, seconds: float, attempts: int | None, worker: str) -> Taken | None:
        """Like `queue_get`, with the job's ID."""
        check_attempts(attempts)
        until, worker = deadline(seconds), cut(worker, WORKER_BYTES_MAX)
        return self._change(QueueKind, name, QueueKind.take, name, until, attempts, worker)

    @command
    @operation(changes_all, since=Since.JOBS)
    def queue_retry(self, name: str, job: int) -> bool:
        return self._change(QueueKind, name, QueueKind.retry, job)

    @command
    @operation(changes_all, since=Since.JOBS)
    def queue_delete(self, name: str, job: int) -> bool:
        return self._change(QueueKind, name, QueueKind.delete, job)

    @query
    @operation(reads_all, step=_rehearse_holds)
    def queue_holds(self, name: str, token: int) -> bool:
        """Return whether `queue_done` would succeed."""
        return self._read(QueueKind, name).battery.task(token) is not None

    @query
    @operation(reads_all)
    def queue_jobs(self, name: str, state: JobState, first: tuple[float, int] | None = None) -> Page:
        found = self._read(QueueKind, name)
        return found.page(state, first or FIRST, _time_of_listing())

    @query
    @operation(reads_all)
    def queue_job(self, name: str, job: int) -> Page:
        found = self._read(QueueKind, name)
        entry, time = found.battery.find(job), _time_of_listing()
        return Page(time, [] if entry is None else [found.listed(entry, time)])

    # ---- The calls that need no jobs

    @command
    @operation(changes_all, step=_rehearse_put)
    @supplies
    def queue_put(self, name: str, item: bytes, priority: int = 0, delay: float = 0.0) -> None:
        self._change(
            QueueKind,
            name,
            QueueKind.put,
            item,
            None,
            priority,
            delay,
            creates=True,
            growth=lambda change: rehearse_put(change, [item], [None], delay),
        )

    @command
    @operation(changes_all)
    @claims
    def queue_get(self, name: str, seconds: float = 60.0, attempts: int | None = None) -> Task[bytes] | None:
        return self._change(QueueKind, name, QueueKind.get, seconds, attempts)

    @command
    @operation(changes_all, step=_rehearse_done)
    def queue_done(self, name: str, token: int) -> bool:
        return self._change(QueueKind, name, QueueKind.finish, token)

    @command
    @operation(changes_all)
    def queue_extend(self, name: str, token: int, seconds: float = 60.0) -> bool:
        return self._change(QueueKind, name, lambda found: found.battery.extend(token, seconds))

    @command
    @operation(changes_all)
    def queue_give_back(
        self, name: str, token: int, delay: float | None = None, refund: bool = False
    ) -> bool:
        return self._change(QueueKind, name, lambda found: found.battery.give_back(token, delay, refund))

    @command
    @operation(changes_all)
    def queue_bury(self, name: str, token: int) -> bool:
        return self._change(QueueKind, name, lambda found: found.battery.bury(token))

    @command
    @operation(changes_all)
    def queue_retry_dead(self, name: str) -> int:
        return self._change(QueueKind, name, lambda found: found.battery.retry_all_dead())

    @command
    @operation(changes_all)
    def queue_clear_dead(self, name: str) -> int:
        return self._change(QueueKind, name, QueueKind.clear_dead)

    @command
    @operation(changes_all)
    def queue_clear(self, name: str) -> None:
        self._change(QueueKind, name, QueueKind.clear)

    @command
    @operation(changes_all)
    def queue_limit(self, name: str, maxsize: int) -> None:
        self._change(QueueKind, name, QueueKind.limit, maxsize, creates=True)

    @query
    @operation(reads_all)
    def queue_waiting(self, name: str) -> int:
        return self._read(QueueKind, name).battery.waiting()

    @query
    @operation(reads_all)
    def queue_dead_letters(self, name: str, count: int = 100) -> list[bytes]:
        found = self._read(QueueKind, name)
        return found.schemas.complete_all(found.battery.dead_letters(count))

    @query
    @operation(reads_all, step=rehearse_size(QueueKind))
    def queue_size(self, name: str) -> int:
        return self._read(QueueKind, name).battery.size()
