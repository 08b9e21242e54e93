"""`Chords`: records the parts of chords by their task IDs, so that a part that runs twice counts once.

Every part that finds its chord complete tries to finish it, under a lock. If that worker dies, the chord is
still complete when its task is redelivered.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count, islice
from typing import NamedTuple
from zlib import crc32

from oarlock.celery.clusters import is_full
from oarlock.celery.publishing import publishing_with
from oarlock.errors import ConditionFailed, LockLost, RequestError
from oarlock.sync import Cluster, Transaction
from oarlock.sync.budgets import ensure_budget

BUDGET_BYTES = 64 << 20
_STEPS = 1000
"""How many keys one transaction changes."""


class Part(NamedTuple):
    """The position of a task in its chord's header, and its encoded outcome."""

    position: int | None
    outcome: str | bytes


class Chords:
    """The unfinished chords of an app.

    The keys of a chord are `GROUP/size`, `GROUP/part/TASK`, `GROUP/sent/NUMBER` for each task of its body
    that has been published, and `GROUP/fresh`, which expires when the others need a new TTL.

    Args:
        expires: The seconds for which a chord is kept after its latest part; None: for ever.
    """

    def __init__(self, cluster: Cluster, prefix: str, expires: float | None, timeout: float) -> None:
        self._cluster, self._timeout = cluster, timeout
        self._expires = expires
        self._ttl = expires and 2 * expires
        self._stored = cluster.dict(f"{prefix}-chords").within(timeout)
        self._counts = cluster.counter(f"{prefix}-chord-counts").within(timeout)
        """The number of recorded parts, less those that tasks have added. `GROUP/abandoned` is a marker."""

    def set_size(self, group: str, size: int) -> None:
        ensure_budget(self._cluster, self._stored, BUDGET_BYTES, self._timeout)
        self._stored.set(f"{group}/size", size, self._ttl)

    def expect_one_more(self, group: str) -> None:
        self._counts.add(group, -1, self._ttl)

    def record(self, group: str, task: str, part: Part) -> bool:
        """Record a part unless it is known, and return whether the chord is complete."""
        ensure_budget(self._cluster, self._stored, BUDGET_BYTES, self._timeout)
        key = f"{group}/part/{task}"
        try:
            with self._transaction() as tx:
                tx.on(self._counts).require(f"{group}/abandoned", 0)
                tx.on(self._stored).require_absent(key)
                tx.on(self._stored).set(key, list(part), self._ttl)
                done = tx.on(self._counts).add(group, 1, self._ttl)
                size = tx.on(self._stored).get(f"{group}/size")
                is_stale = tx.on(self._stored).add(f"{group}/fresh", True, self._expires)
        except ConditionFailed:
            return self._size_if_complete(group) is not None
        if size.result is not None and done.result >= size.result:
            return True
        if is_stale.result and self._ttl:
            self._prolong(group)
        return False

    @contextmanager
    def finishing(self, group: str) -> Iterator[list[Part] | None]:
        """Yield the parts in order, or None if another worker was first. Afterwards, forget the chord.

        With our broker, the block publishes each task once, even if it has been interrupted before.
        """
        numbers = count()

        def add_steps(tx: Transaction) -> None:
            key = f"{group}/sent/{next(numbers)}"
            # If the lock was lost, another worker may have finished the chord, and deleted these keys.
            tx.on(self._stored).require(f"{group}/size", size)
            tx.on(self._stored).require_absent(key)
            tx.on(self._stored).set(key, True, self._ttl)

        lock = self._cluster.lock(f"{self._stored.name}/{crc32(group.encode()):08x}", timeout=self._timeout)
        with suppress(LockLost), lock:  # The loss is only reported when the work is done.
            if (size := self._size_if_complete(group)) is None:
                yield None
                return
            parts = [Part(*value) for _, value in self._stored.scan(f"{group}/part/")]
            parts.sort(key=lambda each: (each.position is None, each.position or 0))
            with publishing_with(self._cluster, add_steps, is_optional=True):
                yield parts
            self._forget(group)

    def abandon(self, group: str) -> bool:
        """Free the room of a chord that cannot finish, and ignore its later parts.

        Returns False if it is known to have been abandoned before.
        """
        self._forget(group)
        try:
            return self._counts.add(f"{group}/abandoned", 1, self._ttl) == 1
        except RequestError as error:
            if not is_full(error):
                raise
            return True  # An errback that runs twice is better than none.

    def _forget(self, group: str) -> None:
        self._stored.pop(f"{group}/size")  # From here on, the chord is no longer complete.
        self._counts.pop(group)
        for keys in self._keys(group):
            with self._transaction() as tx:
                for key in keys:
                    tx.on(self._stored).expire(key, 0.001)  # `pop` would return all results again.

    def _size_if_complete(self, group: str) -> int | None:
        with self._transaction() as tx:
            done, size = tx.on(self._counts).get(group), tx.on(self._stored).get(f"{group}/size")
        return size.result if size.result is not None and done.result >= size.result else None

    def _prolong(self, group: str) -> None:
        """Keep the early parts of a chord that runs for longer than their TTL."""
        self._counts.expire(group, self._ttl)
        for keys in self._keys(group):
            with self._transaction() as tx:
                for key in keys:
                    if key != f"{group}/fresh":
                        tx.on(self._stored).expire(key, self._ttl)

    def _keys(self, group: str) -> Iterator[list[str]]:
        keys = (key for key, _ in self._stored.scan(f"{group}/"))
        while batch := list(islice(keys, _STEPS)):
            yield batch

    def _transaction(self) -> Transaction:
        return self._cluster.transaction(timeout=self._timeout)
