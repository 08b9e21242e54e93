"""The metrics of a ready member's limits, queues, locks, certificate and file."""

from collections.abc import Iterator
from heapq import nlargest

from prometheus_client.metrics_core import Metric

from oarlock.errors import OarlockError
from oarlock.library.member.local import LocalAccess
from oarlock.library.named.state.kinds import StructureInfo
from oarlock.library.named.state.registry import NAMES_MAX
from oarlock.library.named.state.structures import Structures
from oarlock.machine.clock import QueryClock
from oarlock.monitoring.metrics import gauge
from oarlock.ready.usage import fullest_budgets
from oarlock.runtime.status import Status

SERIES_MAX = 1000
"""Limit on the queues, budgets and lock holders in one scrape, which runs on the member's event loop."""
_QUEUES = (
    ("waiting", "waiting", "Items that wait for a worker."),
    ("in_progress", "in_progress", "Items that a worker has taken."),
    ("dead_letters", "dead_letters", "Items that have failed too often."),
    ("oldest_seconds", "oldest", "Age of the oldest waiting item."),
)


def state_metrics(access: LocalAccess) -> Iterator[Metric]:
    """Return the metrics of the local state; none while it cannot be read."""
    try:
        yield from _file_metrics(access.working().status())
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
    if isinstance(machine, Structures):
        yield from _limit_metrics(machine, structures, access.frontend.disk_limit.limit)
    queues = nlargest(
        SERIES_MAX, (each for each in structures if each.kind == "queue"), lambda each: each.bytes
    )
    for name, field, text in _QUEUES:
        family = gauge(f"oarlock_queue_{name}", text, labels=["queue"])
        for queue in queues:
            family.add_metric([queue.name], getattr(queue, field))
        yield family


def _file_metrics(status: Status) -> Iterator[Metric]:
    if status.certificate_days is not None:
        seconds = status.certificate_days * 86400
        yield gauge("oarlock_certificate_remaining_seconds", "Time until it expires.", seconds)
    if (ready := status.ready) is not None:
        problems = gauge(
            "oarlock_file_problem", "1 if the member's file has this problem.", labels=["problem"]
        )
        problems.add_metric(["rejected"], bool(ready.rejected_file))
        problems.add_metric(["certificate"], bool(ready.certificate_problem))
        problems.add_metric(["outdated"], bool(ready.outdated_file))
        yield problems


def _limit_metrics(
    machine: Structures, structures: list[StructureInfo], disk_limit: float
) -> Iterator[Metric]:
    yield gauge("oarlock_structures_limit", "Limit on the number of named structures.", NAMES_MAX)
    limit = min(machine.__oarlock_size__()[1], disk_limit)
    yield gauge(
        "oarlock_structures_limit_bytes", "Their limit, or the room on the disks if that is less.", limit
    )
    sizes = gauge("oarlock_structure_bytes", "Size of a structure that has a budget.", labels=["structure"])
    budgets = gauge("oarlock_structure_budget_bytes", "Its budget.", labels=["structure"])
    for each in fullest_budgets(structures, SERIES_MAX):
        sizes.add_metric([each.name], each.bytes)
        budgets.add_metric([each.name], each.budget)
    yield from (sizes, budgets)
