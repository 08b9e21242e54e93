"""`DivergingMember`: a simulated library member whose state can be damaged, as by a faulty command."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, cast

from oarlock.library.security import ServeSettings
from oarlock.machine import Capture, CaptureFailed, MachineAdapter
from oarlock.machine.built_in.lock_table import Grant, Semaphore
from oarlock.sim.plan import DivergenceKind
from oarlock.sim.workloads.library_member import LibraryMember
from oarlock.sim.workloads.recipes.targets import Workshop

_ERROR = 1_000_000
"""What is added to a counter or a fencing token. The other members never catch up with it."""
_CHANGES_RESULTS = ("wrong_count", "lost_locks")


class DivergingMember(LibraryMember):
    """One process of the workload `recipes` or `named`.

    Attributes:
        divergence: What is wrong with the state, until a snapshot replaces it.
        has_diverged: Whether the state of this process has ever been wrong.
    """

    def __init__(
        self, adapter: MachineAdapter, on_install: Callable[[bool], None], serving: ServeSettings
    ) -> None:
        super().__init__(adapter, on_install, serving=serving)
        self.divergence: DivergenceKind | None = None
        self.has_diverged = False

    @property
    def misleads(self) -> bool:
        """Whether this member would give wrong results, because it has not noticed its divergence yet.

        No check after the fact can prevent those results, so the simulated clients are kept away meanwhile.
        """
        return self.divergence in _CHANGES_RESULTS and not self.is_halted

    def diverge(self, kind: DivergenceKind) -> None:
        locks = self.adapter.extensions.locks
        if kind == "extra_lock":
            extra = Semaphore(1, {"nobody": Grant(0, math.inf)}, {})
            locks.load(locks.last_token, locks.semaphores | {"unused": extra})
        elif kind == "lost_locks":
            locks.load(locks.last_token + _ERROR, {})
        else:
            key = "total" if kind == "wrong_count" else "unused"
            cast(Workshop, self.adapter.machine).counter.add(key, _ERROR)
        self.divergence, self.has_diverged, self.is_comparable = kind, True, False
        if self.misleads and self.components.service is not None:
            self.components.service.close()

    def capture(self) -> Capture:
        # A snapshot could carry the damage to a majority, and then nothing could repair it.
        if self.divergence is not None:
            raise CaptureFailed("the simulator keeps a damaged state out of snapshots")
        return super().capture()

    def install(self, prepared: Any, applied_index: int) -> None:
        super().install(prepared, applied_index)
        self.divergence, self.is_comparable = None, True
