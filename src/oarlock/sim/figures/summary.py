"""Summarises many simulated elections: how long they took, and how often the vote was split."""

import math
from collections.abc import Sequence

import msgspec

from oarlock.sim.figures.election import Outcome

MEASURES = ("mean", "median", "p99", "p99.9", "max", "split votes")
_QUANTILES = {"median": 0.5, "p99": 0.99, "p99.9": 0.999, "max": 1.0}


class Summary(msgspec.Struct, frozen=True):
    """The durations of many simulated elections with the same set-up, and how many had a split vote."""

    times: tuple[float, ...]
    """The sorted durations of the elections, in the figure's time unit."""
    split: int
    """Number of elections that took more than one term."""

    @classmethod
    def of(cls, outcomes: Sequence[Outcome], unit: float) -> Summary:
        """Summarise the outcomes of elections. `unit` is the figure's time unit, in seconds."""
        times = sorted(outcome.seconds / unit for outcome in outcomes)
        return cls(tuple(times), sum(outcome.terms > 1 for outcome in outcomes))

    def quantile(self, share: float) -> float:
        """Return the time within which at least this fraction of the elections completed."""
        return self.times[max(0, math.ceil(share * len(self.times)) - 1)]

    def measures(self) -> dict[str, float]:
        """Return the statistics, keyed by the names in `MEASURES`. Fractions are given as percentages."""
        found = {"mean": math.fsum(self.times) / len(self.times)}
        found |= {name: self.quantile(share) for name, share in _QUANTILES.items()}
        found["split votes"] = 100 * self.split / len(self.times)
        return found

    def standard_error(self) -> float:
        """Return the standard error of the mean."""
        mean = math.fsum(self.times) / len(self.times)
        variance = math.fsum((time - mean) ** 2 for time in self.times) / max(1, len(self.times) - 1)
        return math.sqrt(variance / len(self.times))


def difference(ours: float, theirs: float) -> float:
    """Return the difference as a percentage of `theirs`."""
    return 100 * (ours / theirs - 1) if theirs else math.inf
