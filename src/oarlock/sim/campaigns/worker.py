"""The worker process of a campaign: runs the simulations that it reads from standard input.

Start the worker with `python -m oarlock.sim.campaigns.worker`. Each input line describes one simulation in
JSON, and each output line reports its outcome. The worker exits at EOF. Separate processes use all cores, and
a crash or hang fails only the current simulation.
"""

import faulthandler
import gc
import logging
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable
from typing import IO

import msgspec

from oarlock.sim.engine.context import Observer
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.plan import Plan
from oarlock.sim.simulation import Report, Simulation

LINES_MAX = 1_000
"""Number of event log lines that are included in a failure."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The outcome of one simulation: whether it failed, and how."""

    plan: Plan
    failure: str | None = None
    """Description of a failure in one line, or None."""
    report: Report | None = None
    """The simulation's report, or None if the worker process died or was stopped before it finished."""
    real_seconds: float = 0.0
    lines: tuple[str, ...] = ()
    """The tail of the event log, or the output of a process that died. Empty if the run passed."""

    @property
    def undecided(self) -> bool:
        """Whether no failure was found, but the linearizability check ran out of budget."""
        return self.failure is None and self.report is not None and self.report.undecided

    @property
    def passed(self) -> bool:
        return self.failure is None and self.report is not None and self.report.passed


def run_plan(
    plan: Plan,
    log: EventLog | None = None,
    observe: Callable[[Observer], Observer] | None = None,
) -> Outcome:
    """Run one simulation in this process. A bug in the simulator itself also counts as a failure.

    Args:
        observe: see `Simulation`.
    """
    log = EventLog() if log is None else log
    started = time.perf_counter()
    report: Report | None = None
    try:
        simulation = Simulation(plan, log=log, observe=observe)
        report = simulation.run()
        failure = report.failure
    except Exception as error:
        failure = f"the simulator itself: {type(error).__name__}: {error}"
        for line in "".join(traceback.format_exception(error)).splitlines():
            log.add(0.0, "-", "check", line)
    return Outcome(
        plan=plan,
        failure=failure,
        report=report,
        real_seconds=round(time.perf_counter() - started, 6),
        lines=() if failure is None else tuple(log.lines())[-LINES_MAX:],
    )


def serve(plans: IO[bytes], outcomes: IO[bytes]) -> None:
    """Run each requested simulation and write its outcome."""
    for line in plans:
        outcome = run_plan(msgspec.json.decode(line, type=Plan))
        outcomes.write(msgspec.json.encode(outcome) + b"\n")
        outcomes.flush()


def main() -> None:
    faulthandler.enable()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the campaign handles Ctrl-C
    logging.disable(logging.CRITICAL)  # the event log has the same information
    gc.set_threshold(50_000)  # With the default, collections take a fifth of a simulation's time.
    # Output of the simulated code must not mix with the outcomes.
    outcomes = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    serve(sys.stdin.buffer, outcomes)


if __name__ == "__main__":
    main()
