"""Shows the progress of many simulations: in a status line on a terminal, and otherwise every 15 seconds."""

import sys
import time
from typing import Self

from rich.console import Console
from rich.status import Status

from oarlock.cli.streams import for_drawing
from oarlock.sim.campaigns.pool import CampaignStats
from oarlock.sim.campaigns.worker import Outcome

_LINE_SECONDS = 15.0
"""Seconds between progress lines when the output is not a terminal."""


class Progress:
    """Shows how many simulations have passed, failed or remained undecided.

    Use this object as a context manager.

    Args:
        total: Number of simulations to run, if known.
        seconds: Time limit for all simulations together; 0 means no limit.
        jobs: Number of simulations that run in parallel.
    """

    def __init__(self, total: int | None, seconds: float, jobs: int) -> None:
        self.tally = CampaignStats()
        self._total = total
        self._seconds = seconds
        self._jobs = jobs
        self._started = time.monotonic()
        self._shown = self._started
        self._console = Console(file=for_drawing(sys.stderr), highlight=False)
        self._status: Status | None = None
        self._over = False

    def __enter__(self) -> Self:
        if self._console.is_terminal:
            self._status = self._console.status("starting", spinner="line")
            self._status.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._status is not None:
            self._status.stop()
        self._over = True

    @property
    def elapsed(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self._started

    def add(self, outcome: Outcome) -> None:
        """Count the outcome of one more seed."""
        self.tally.add(outcome)
        if self._status is not None:
            self._status.update(self.account())
        elif time.monotonic() - self._shown > _LINE_SECONDS:
            self._shown = time.monotonic()
            print(self.account(), file=sys.stderr, flush=True)

    def say(self, text: str) -> None:
        """Print a line above the status line."""
        if self._status is not None and sys.stdout.isatty():
            self._console.print(text, markup=False, soft_wrap=True)
        else:
            print(text, flush=True)

    def account(self) -> str:
        """Return a one-line summary of the simulations so far."""
        tally, elapsed = self.tally, max(self.elapsed, 1e-9)
        of = "" if self._total is None else f" of {self._total:,}"
        left = self._left()
        return (
            f"{tally.done:,}{of} seeds: {tally.passed:,} passed, {tally.failed:,} failed, "
            f"{tally.undecided:,} undecided; {_clock(elapsed)}{left}; "
            f"{tally.done / elapsed * 60:.0f} seeds a minute, "
            f"{tally.simulated_seconds / elapsed:.1f} simulated seconds a second, {self._jobs} at a time; "
            f"{tally.faults:,} faults, {tally.calls:,} requests"
        )

    def _left(self) -> str:
        """Return an estimate of the time left, or an empty string."""
        guesses = []
        if self._seconds:
            guesses.append(self._seconds - self.elapsed)
        if self._total is not None and self.tally.done:
            guesses.append((self._total - self.tally.done) * self.elapsed / self.tally.done)
        left = min(guesses, default=0.0)
        return f", {_clock(left)} left" if left >= 1 and not self._over else ""


def _clock(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"
