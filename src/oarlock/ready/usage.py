"""Measures a ready member's structures against their limits, for its status and its log."""

import asyncio
import math
import time
from functools import partial
from heapq import nlargest

from oarlock.errors import OarlockError
from oarlock.library.named.state.kinds import StructureInfo
from oarlock.library.named.state.registry import NAMES_MAX
from oarlock.library.named.state.structures import Structures
from oarlock.library.serving.frontend import Frontend
from oarlock.machine.clock import QueryClock
from oarlock.runtime.status import BudgetStatus, QueueStatus, UsageStatus

LISTED_MAX = 20
"""Limit on each list of structures in a status, which is built for every health check."""
_STEP = 200
"""How many structures are visited before the event loop runs other work."""
_PAUSE_SECONDS, _PAUSE_FACTOR = 0.5, 100
"""A pause lasts this many times as long as the measurement, so that it takes 1 % of a core at most."""


class UsageMeter:
    """Keeps a summary of one member's local state. `run` has to run in the background.

    Attributes:
        latest: None while the state cannot be read, and if it is not that of `Structures`.
    """

    def __init__(self, frontend: Frontend) -> None:
        self.latest: UsageStatus | None = None
        self._frontend = frontend

    async def run(self) -> None:
        while isinstance(machine := self._frontend.machine.machine, Structures):
            try:
                found, seconds = await self._visit(machine)
                self.latest = summarize(found, machine.__oarlock_size__()[1], self._frontend.disk_limit.limit)
            except OarlockError:
                self.latest, seconds = None, 0.0
            await asyncio.sleep(max(_PAUSE_SECONDS, _PAUSE_FACTOR * seconds))

    async def _visit(self, machine: Structures) -> tuple[list[StructureInfo], float]:
        """Describe all structures, and return the processor time that this took."""

        def describe(names: list[str]) -> list[StructureInfo]:
            return [machine._describe(name) for name in names if name in machine._structures]

        reads, seconds = self._frontend.reads, 0.0
        names = reads.read(lambda: list(machine._structures), QueryClock(reads.time))
        found: list[StructureInfo] = []
        for first in range(0, len(names), _STEP):
            began = time.thread_time()
            found += reads.read(partial(describe, names[first : first + _STEP]), QueryClock(reads.time))
            seconds += time.thread_time() - began
            await asyncio.sleep(0)
        return found, seconds


def summarize(structures: list[StructureInfo], bytes_max: int, disk_bytes_max: float) -> UsageStatus:
    """Return the totals, and the structures that most need attention."""
    queues = [each for each in structures if each.waiting or each.dead_letters]
    worst = [
        *nlargest(LISTED_MAX // 2, queues, lambda each: each.oldest),
        *nlargest(LISTED_MAX // 2, queues, lambda each: each.dead_letters),
    ]
    return UsageStatus(
        bytes=sum(each.bytes for each in structures),
        bytes_max=bytes_max,
        disk_bytes_max=None if disk_bytes_max == math.inf else int(disk_bytes_max),
        structures=len(structures),
        structures_max=NAMES_MAX,
        budgets=tuple(fullest_budgets(structures, LISTED_MAX)),
        queues=tuple(
            QueueStatus(each.name, each.waiting, each.in_progress, each.dead_letters, each.oldest)
            for each in dict.fromkeys(worst)
        ),
    )


def fullest_budgets(structures: list[StructureInfo], count: int) -> list[BudgetStatus]:
    budgets = (
        BudgetStatus(each.name, each.bytes, each.budget) for each in structures if each.budget is not None
    )
    return nlargest(count, budgets, lambda each: each.bytes / each.budget if each.budget else math.inf)
