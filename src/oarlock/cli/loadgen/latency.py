"""Latency percentiles, computed exactly from all measured latencies."""

import math
from collections.abc import Iterable

import msgspec


class Percentiles(msgspec.Struct, frozen=True):
    """The percentiles, maximum, mean and standard deviation of measured latencies, in seconds."""

    p50: float = 0.0
    p90: float = 0.0
    p99: float = 0.0
    p999: float = 0.0
    max: float = 0.0
    mean: float = 0.0
    deviation: float = 0.0
    """Standard deviation."""

    @classmethod
    def of(cls, samples: Iterable[float]) -> Percentiles:
        """Compute the percentiles; all are zero if there are no samples."""
        ordered = sorted(samples)
        if not ordered:
            return cls()

        def rank(per_mille: int) -> float:
            # The smallest value with at least that fraction of the samples at or below it.
            return ordered[max(0, (len(ordered) * per_mille + 999) // 1000 - 1)]

        mean = sum(ordered) / len(ordered)
        deviation = math.sqrt(sum((sample - mean) ** 2 for sample in ordered) / len(ordered))
        return cls(rank(500), rank(900), rank(990), rank(999), ordered[-1], mean, deviation)
