"""`Dates`: tells from a member's records when its commands ran.

An entry has the cluster time, which stands still while there is no leader. So the offset of the wall clock
from it only grows. A member that applies an entry late, as after its downtime, measures too large an offset.
Each measurement is therefore an upper bound for the entries up to it, but only one that was made on time is a
lower bound for the entries after it.
"""

import math
from bisect import bisect_right
from itertools import accumulate
from operator import itemgetter
from typing import NamedTuple

from oarlock.library.consistency.checksum_files import DRIFT_SECONDS, RecordedChecksums
from oarlock.raft.types import Entry


class Date(NamedTuple):
    """When a command ran, in Unix time. The bounds are equal if that is known, and may be infinite."""

    earliest: float
    latest: float


class Dates:
    """Dates the entries of one member."""

    def __init__(self, recorded: RecordedChecksums) -> None:
        self._applied = recorded.ranges()
        self._measured_at = [index for index, _ in recorded.offsets]
        self._upper_bounds = [*accumulate((offset for _, offset in reversed(recorded.offsets)), min)][::-1]
        self._lower_bounds = sorted(recorded.timely_offsets.items())

    def estimate(self, entry: Entry) -> float | None:
        """Return the most likely date, also for an entry that the member has not applied."""
        place = bisect_right(self._measured_at, entry.index)
        return entry.time / 1000 + self._upper_bounds[place - 1] if place else None

    def bounds(self, entry: Entry) -> Date:
        latest = self.estimate(entry)
        if latest is None or not any(entry.index in each for each in self._applied):
            latest = math.inf
        place = bisect_right(self._lower_bounds, entry.index, key=itemgetter(0))
        earliest = entry.time / 1000 + self._lower_bounds[place - 1][1] if place else -math.inf
        if abs(latest - earliest) <= DRIFT_SECONDS:
            return Date(latest, latest)
        # The bounds cross if the wall clock was set back, and either of its readings may be the right one.
        return Date(min(earliest, latest), max(earliest, latest))
