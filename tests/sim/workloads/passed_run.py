"""A simulation that has passed. Tests change what it has recorded, and have it judged again."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from oarlock.sim.checks.history import Call, HistoryVerdict
from oarlock.sim.plan import Plan
from oarlock.sim.simulation import WORKLOADS, Simulation


class PassedRun:
    """Runs the simulation of a plan, which has to pass."""

    def __init__(self, plan: Plan) -> None:
        self.workload: Any = WORKLOADS[plan.parameters.workload]()
        self.simulation = Simulation(plan, workload=self.workload)
        report = self.simulation.run()
        assert report.passed, report.failure
        self.calls = self.simulation.recorder.calls

    def judge(self) -> HistoryVerdict:
        return self.workload.judge(self.simulation.recorder, self.simulation.cluster)

    def answered(self, name: str, fits: Callable[[Call], bool] = lambda call: True) -> Call:
        """Return the first answered call of this name that fits."""
        return next(
            call for call in self.calls if call.name == name and call.returned is not None and fits(call)
        )

    @contextmanager
    def restoring(self, reads: list[Any]) -> Iterator[None]:
        """Restore the calls and the recorded `reads` after a test has changed them."""
        records = (self.calls, reads)
        before = [[msgspec.structs.replace(each) for each in record] for record in records]
        yield
        for record, each in zip(records, before, strict=True):
            record[:] = each
