"""Checks that a history of lock, semaphore, queue, counter and watch operations is linearizable.

Every result is a counter value or a fencing token, and so determines the position of its operation in the
linearization order. The checks therefore need no search: they verify that the resulting order is legal for
the object, and that it agrees with real time.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

import msgspec

from oarlock.sim.checks.history import LoggedOperation, find_reversed

PERMITS = {"lock": 1, "battery": 1, "semaphore": 2}


class Operation(msgspec.Struct, omit_defaults=True):
    """One call of a client. Times are on a clock that all clients share."""

    id: str
    """The unique ID of the operation. A `put` also uses the ID as the item that it enqueues."""
    kind: Literal["add", "read", "stale", "lock", "battery", "semaphore", "put", "put_later", "take"]
    called: float
    returned: float | None = None
    failed: bool = False
    """Whether the call certainly had no effect."""
    result: int = 0
    """The counter's value, or the fencing token."""
    held_until: float = 0.0
    """The latest time at which the lease was certainly held, as confirmed by `check`."""
    item: str = ""
    attempt: int = 0
    grants: tuple[tuple[str, int], ...] = ()
    """The item and token of each grant to a `take`, including those that came too late and were refunded."""
    finishing: bool = False
    """Whether the worker has started to acknowledge its job."""
    finished: bool = False
    ended_by: float = 0.0
    """For a job of a named queue, which a late acknowledgement also ends: when it was finished."""
    staleness: float = 0.0
    """The bound of a stale read, in seconds."""

    @property
    def client(self) -> str:
        return self.id.rpartition("-")[0]


def problems(history: Sequence[Operation]) -> Iterator[str]:
    """Yield the violations in a history, which must end by draining the queue and reading the counter."""
    completed = _completed(history)
    yield from _counter(completed["add"], completed["read"], [each for each in history if each.kind == "add"])
    yield from _stale(completed["add"], completed["stale"])
    yield from fencing_problems(history)
    puts = [each for each in history if each.kind.startswith("put")]
    yield from _queue(puts, completed["take"], [grant for each in history for grant in each.grants])


def fencing_problems(history: Sequence[Operation]) -> Iterator[str]:
    """Yield the violations of what holds even across a restore: rising tokens, and mutual exclusion."""
    completed = _completed(history)
    for kind, permits in PERMITS.items():
        yield from _order(kind, completed[kind])
        yield from _exclusion(kind, completed[kind], permits)
    yield from _order("queue", completed["take"])


def _completed(history: Sequence[Operation]) -> dict[str, list[Operation]]:
    completed: dict[str, list[Operation]] = defaultdict(list)
    for each in history:
        if each.returned is not None:
            completed[each.kind].append(each)
    return completed


def _order(name: str, writes: list[Operation], reads: Iterable[Operation] = ()) -> Iterator[str]:
    if len({each.result for each in writes}) < len(writes):
        yield f"{name}: two calls have the same result"
    placed = [
        LoggedOperation(each.called, each.returned, each.result, each.kind != "read", each.id)
        for each in (*writes, *reads)
    ]
    if found := find_reversed(placed):
        later, earlier = found
        yield f"{name}: went back from {earlier.index} ({earlier.what}) to {later.index} ({later.what})"


def _counter(adds: list[Operation], reads: list[Operation], attempted: list[Operation]) -> Iterator[str]:
    yield from _order("counter", adds, reads)
    # Each value that no acknowledged addition explains needs its own unacknowledged one, called in time.
    unknown = sorted(each.called for each in attempted if each.returned is None and not each.failed)
    explained = 0
    for each in sorted((*adds, *reads), key=lambda each: (each.result, each.kind)):
        explained += each.kind == "add"
        missing = each.result - explained
        if missing > len(unknown) or (missing > 0 and unknown[missing - 1] > (each.returned or 0.0)):
            yield f"counter: {each.id} saw {each.result}, so an addition was doubled"


def _stale(adds: list[Operation], reads: list[Operation]) -> Iterator[str]:
    """A stale read includes its client's own additions, and all that are older than its bound."""
    for read in reads:
        for add in (each for each in adds if each.result > read.result):
            age = read.called - (add.returned or 0.0)
            if age > (0.0 if add.client == read.client else read.staleness):
                yield f"stale read: {read.id}, bound {read.staleness} s, misses {add.id} after {age:.3f} s"


def _exclusion(name: str, holds: list[Operation], permits: int) -> Iterator[str]:
    inside: list[Operation] = []
    for each in sorted((each for each in holds if each.held_until), key=lambda each: each.returned or 0.0):
        inside = [*(other for other in inside if other.held_until > (each.returned or 0.0)), each]
        if len(inside) > permits:
            yield f"{name}: held by {', '.join(other.id for other in inside)} at the same time"


def _is_delivered_after_its_end(jobs: list[Operation]) -> bool:
    return any(
        each.finished and later.called >= each.ended_by
        for place, each in enumerate(jobs)
        for later in jobs[place + 1 :]
    )


def _queue(puts: list[Operation], takes: list[Operation], grants: list[tuple[str, int]]) -> Iterator[str]:
    first_tokens: dict[str, int] = {}
    for item, token in sorted(grants):
        first_tokens.setdefault(item, token)
    by_item = defaultdict(list)
    for each in sorted(takes, key=lambda each: each.result):
        by_item[each.item].append(each)
    first = []
    for put in puts:
        jobs = by_item.pop(put.id, [])
        attempts = [each.attempt for each in jobs]
        if put.returned is not None and not any(each.finishing for each in jobs):
            yield f"queue: {put.id} was acknowledged, and is lost"
        if jobs and (put.failed or (jobs[0].returned or 0.0) < put.called):
            yield f"queue: {put.id} was delivered without having been put"
        if attempts != sorted(set(attempts)) or _is_delivered_after_its_end(jobs):
            yield f"queue: {put.id} was doubled, with the attempts {attempts}"
        yield from _exclusion(f"queue: {put.id}", jobs, 1)
        if put.kind == "put" and attempts[:1] == [1]:
            token = first_tokens.get(put.id, jobs[0].result)
            first.append(LoggedOperation(put.called, put.returned, token, True, put.id))
    if by_item:
        yield f"queue: nobody has put {min(by_item)}"
    if found := find_reversed(first):
        yield f"queue: {found[0].what} has overtaken {found[1].what}"
