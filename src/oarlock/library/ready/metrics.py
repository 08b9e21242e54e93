"""The metrics of a ready member's queues, locks and certificate."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import nlargest

from prometheus_client.metrics_core import Metric

from oarlock.errors import OarlockError
from oarlock.library.member.local import LocalAccess
from oarlock.library.named.structures import Structures
from oarlock.machine.clock import QueryClock
from oarlock.monitoring.metrics import gauge

SERIES_MAX = 1000
"""Limit on the queues, and on the lock holders, in one scrape, which runs on the member's event loop."""
_QUEUES = (
    ("waiting", "waiting", "Items that wait for a worker."),
    ("in_progress", "in_progress", "Items that a worker has taken."),
    ("dead_letters", "dead_letters", "Items that have failed too often."),
    ("oldest_seconds", "oldest", "Age of the oldest waiting item."),
)


def state_metrics(access: LocalAccess) -> Iterator[Metric]:
    """Return the metrics of the local state; none while it cannot be read."""
    try:
        if (days := access.working().status().certificate_days) is not None:
            yield gauge("oarlock_certificate_remaining_seconds", "Time until it expires.", days * 86400)
        reads = access.frontend.reads
        machine, clock = reads.machine.machine, QueryClock(reads.time)
        held = reads.read(lambda: reads.machine.extensions.locks.held(SERIES_MAX), clock)
        structures = reads.read(machine.structures, clock) if isinstance(machine, Structures) else []
    except OarlockError:
        return
    # Each acquisition has its own owner, HOST/PID/RANDOM, which must not become a new time series.
    processes = {(each.name, each.owner.rpartition("/")[0] or each.owner) for each in held}
    holders = gauge("oarlock_lock_holder", "1 for each process that holds a lock.", labels=["lock", "holder"])
    for labels in sorted(processes):
        holders.add_metric(labels, 1)
    yield holders
    yield gauge("oarlock_structures", "Number of named structures.", len(structures))
    yield gauge("oarlock_structures_bytes", "Their total size.", sum(each.bytes for each in structures))
    queues = nlargest(
        SERIES_MAX, (each for each in structures if each.kind == "queue"), lambda each: each.bytes
    )
    for name, field, text in _QUEUES:
        family = gauge(f"oarlock_queue_{name}", text, labels=["queue"])
        for queue in queues:
            family.add_metric([queue.name], getattr(queue, field))
        yield family
