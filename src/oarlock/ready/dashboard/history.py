"""`History`: the recent backlog and rates of one queue, for the page's plots."""

from collections import deque
from typing import NamedTuple

from oarlock.library.named.state.summaries import Summary, Traffic

SECONDS = 1800
"""How far back the plots reach."""
_RATE_READINGS = 6
"""A rate is the average since this many readings, because single jobs would make it jump."""


class Sample(NamedTuple):
    """A queue at one Unix time. The rates are per second, and None until there are two readings."""

    time: float
    waiting: int
    delayed: int
    running: int
    dead: int
    oldest: float
    added: float | None = None
    done: float | None = None
    failed: float | None = None


class History:
    """The samples of one queue, oldest first."""

    def __init__(self) -> None:
        self.samples: deque[Sample] = deque()
        self._source: object = None
        self._readings: deque[tuple[float, tuple[int, int, int]]] = deque(maxlen=_RATE_READINGS)

    def add(self, time: float, queue: Summary, source: object) -> None:
        """Add a sample. `source` stands for the member's process, because each one counts for itself."""
        rates = [] if queue.traffic is None else self._rates(time, queue.traffic, source)
        counts = queue.waiting, queue.delayed, queue.running, queue.dead
        self.samples.append(Sample(time, *counts, queue.oldest, *rates))
        while self.samples[0].time < time - SECONDS:
            self.samples.popleft()

    def _rates(self, time: float, traffic: Traffic, source: object) -> list[float]:
        readings, counts = self._readings, (traffic.added, traffic.done, traffic.failed)
        if readings:
            latest, before = readings[-1]
            has_restarted = any(new < old for new, old in zip(counts, before, strict=True))
            if source is not self._source or has_restarted or time <= latest:
                readings.clear()
        self._source = source
        readings.append((time, counts))
        began, first = readings[0]
        if began == time:
            return []
        return [round((new - old) / (time - began), 3) for new, old in zip(counts, first, strict=True)]
