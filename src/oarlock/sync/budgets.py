"""Gives results a budget of their own, so that they cannot fill the cluster and keep tasks out.

The results are those of Celery's and Django's tasks. When one has no room, a short record goes into an
`Overflow`, so that the task's caller still learns that it has ended.
"""

from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from oarlock.errors import CommandFailed
from oarlock.sync import Cluster, NamedDict, Transaction

OVERFLOW_BYTES = 16 << 20
"""The default budget of an `Overflow`, which is enough for the latest 10,000 to 30,000 tasks."""
RECORD_BYTES_MAX = 1024
"""A longer record has to be replaced with a failure that says why there is no result."""
_EVICTED_MIN, _EVICTED_SHARE, _EVICTED_MAX = 4, 1 / 32, 1000
"""How many records make room at once: enough for the longest new one, and to list the keys only rarely."""
_ATTEMPTS = 4
"""Other workers may evict the same records, and take their room."""

_checked: WeakKeyDictionary[Cluster, dict[str, int]] = WeakKeyDictionary()
"""The epoch in which this process has seen each structure's budget. Celery has a backend for each thread."""


def ensure_budget(cluster: Cluster, structure: NamedDict[Any], default: int, timeout: float) -> None:
    """Give a structure the default budget, unless an operator has chosen one."""
    checked = _checked.setdefault(cluster, {})
    if checked.get(structure.name) == cluster.epoch:
        return
    patient = structure.within(timeout)
    patient.size()  # Unlike `structures`, this waits for the end of an outage.
    if not any(each.name == structure.name and each.budget is not None for each in cluster.structures()):
        patient.budget(default)
    checked[structure.name] = cluster.epoch


class Overflow[V]:
    """The records of the latest tasks whose results had no room. New ones replace the oldest ones."""

    def __init__(self, cluster: Cluster, records: NamedDict[V], timeout: float) -> None:
        self._cluster, self._timeout = cluster, timeout
        self.records = records.within(timeout)

    def store(self, write: Callable[[Transaction], object]) -> None:
        """Apply a transaction, to which `write` adds a record. Raises its error if no room can be made."""
        ensure_budget(self._cluster, self.records, OVERFLOW_BYTES, self._timeout)
        oldest: list[str] = []
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                # With its evictions, a transaction does not grow, so even a full cluster accepts it.
                with self._cluster.transaction(timeout=self._timeout) as tx:
                    for key in oldest:
                        tx.on(self.records).pop(key)
                    write(tx)
                return
            except CommandFailed as error:
                if error.code != "full" or attempt == _ATTEMPTS or not (keys := self.records.keys()):
                    raise
            oldest = keys[: min(max(int(_EVICTED_SHARE * len(keys)), _EVICTED_MIN), _EVICTED_MAX)]
