"""`DivergingMember`: a simulated library member whose state can be damaged, as by a faulty command."""

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

from oarlock.errors import OarlockError
from oarlock.library.security import ServeSettings
from oarlock.machine import Capture, CaptureFailed
from oarlock.machine.adapter import MachineAdapter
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
        may_be_repaired: Whether the state has diverged since the last repair. A verdict can come after a
            lagging member's snapshot has already removed the damage.
        exposure: How the member has let its state out after it had noticed a divergence, if it has.
    """

    def __init__(
        self, adapter: MachineAdapter, on_install: Callable[[bool], None], serving: ServeSettings
    ) -> None:
        super().__init__(adapter, on_install, serving=serving)
        self.divergence: DivergenceKind | None = None
        self.may_be_repaired = False
        self.exposure: str | None = None

    @property
    def _has_noticed(self) -> bool:
        """Whether the member's status says that its own state is wrong."""
        difference = None if self.runtime is None else self.runtime.difference
        return difference is not None and difference.wrong

    def _probe(self, *_: object) -> None:
        self.exposure = self.exposure or self._find_exposure()

    def _find_exposure(self) -> str | None:
        """Say how a member that has noticed its divergence still lets its state out; None if it does not."""
        if not self._has_noticed:
            return None
        with suppress(OarlockError):
            self.components.frontend.reads.check_readable()
            return "answers queries"
        with suppress(OarlockError):
            self.capture().close()
            return "captures snapshots"
        return None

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
        self.divergence, self.may_be_repaired, self.is_comparable = kind, True, False
        if self.runtime is not None and self._probe not in self.runtime.out_of_band.listeners:
            # A verdict follows a peer's message, and the member halts too soon afterwards for polling.
            self.runtime.out_of_band.listeners.append(self._probe)
        if self.misleads and self.components.service is not None:
            self.components.service.close()

    def capture(self) -> Capture:
        # A snapshot could carry the damage to a majority, and then nothing could repair it.
        if self.divergence is not None and not self._has_noticed:
            # With a cause, the failure is a lasting one, for which the leader does not wait.
            raise CaptureFailed("the simulator keeps a damaged state out of snapshots") from ValueError()
        return super().capture()

    def install(self, prepared: Any, applied_index: int) -> None:
        super().install(prepared, applied_index)
        self.divergence, self.is_comparable = None, True
