"""Records a member's disk latency and election results, for status and metrics.

Recording is cheap, so it is always on: the figures are usually needed only after a problem has started.
"""

from bisect import bisect_left
from collections import defaultdict, deque
from typing import Final

import msgspec

from oarlock.host.pauses import Cause, note_activity
from oarlock.raft import NodeId
from oarlock.raft.messages import PreVoteReply, RequestVoteReply
from oarlock.raft.types import NOBODY

_RECENT_WRITES = 512
_RECENT_PAUSES = 20
BOUNDS: Final = tuple(0.001 * 2**power for power in range(14))
"""Upper bounds of a histogram's buckets, in seconds: the ones that etcd uses for disks."""
_ROUND_TRIP_BOUNDS: Final = tuple(0.0001 * 2**power for power in range(16))
"""The buckets that etcd uses for round trips."""
PAUSE_BOUNDS: Final = (0.5, 1.0, 2.0, 4.0, 8.0)
CALL_BOUNDS: Final = tuple(0.00025 * 2**power for power in range(16))
SLOW_APPLY: Final = 0.1
"""Threshold in seconds for a slow apply, as in etcd."""


class Histogram(msgspec.Struct):
    """Counts durations in buckets.

    Attributes:
        bounds: upper bound of each bucket, in seconds.
        counts: number of durations in each bucket. One more bucket, at the end, counts all longer durations.
        seconds: sum of all durations.
    """

    bounds: tuple[float, ...] = BOUNDS
    counts: list[int] = []
    seconds: float = 0.0

    def __post_init__(self) -> None:
        self.counts = self.counts or [0] * (len(self.bounds) + 1)

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(self.bounds, seconds)] += 1
        self.seconds += seconds

    def copy(self) -> Histogram:
        return Histogram(self.bounds, self.counts.copy(), self.seconds)


class MethodCalls(msgspec.Struct):
    """The calls of one command or query that have ended.

    Attributes:
        kind: "command" or "query".
        durations: how long all of them took.
        failures: how many of them had each outcome other than "ok".
    """

    kind: str
    durations: Histogram = msgspec.field(default_factory=lambda: Histogram(CALL_BOUNDS))
    failures: dict[str, int] = {}

    def copy(self) -> MethodCalls:
        return MethodCalls(self.kind, self.durations.copy(), self.failures.copy())


class RuntimeMetrics:
    """Measurements of one member: write latency, vote results and leader changes.

    Attributes:
        writes: how long each write to the log took until it was durable.
        written_at: when the latest of these writes became durable.
        probe_began: when the pending probe of an idle disk began, or None. The probe's thread sets it.
        applies: how long the state machine took to apply each batch of committed entries.
        slow_applies: number of batches that took longer than `SLOW_APPLY` to apply.
        snapshots: how long it took to write each snapshot.
        committed_bytes: total size of the entries that were passed on to be applied.
        pauses: by cause, how long the event loop paused: see `oarlock.runtime.pauses`.
        recent_pauses: the cause, the duration and the end of each of the latest pauses.
        leader: ID of the current leader, or `NOBODY` if none is known.
        leader_changes: how often this member learned of a new leader.
        votes: by member ID, the member's latest vote reply, and when it arrived.
        round_trips: by member ID, how long round trips to the member took.
        calls: by name, the calls of each method of a user's class. The library records them.
    """

    def __init__(self) -> None:
        self._recent_writes: deque[float] = deque(maxlen=_RECENT_WRITES)
        self.writes = Histogram()
        self.written_at = 0.0
        self.probe_began: float | None = None
        self.applies = Histogram()
        self.slow_applies = 0
        self.snapshots = Histogram()
        self.committed_bytes = 0
        self.pauses: defaultdict[str, Histogram] = defaultdict(lambda: Histogram(PAUSE_BOUNDS))
        self.recent_pauses: deque[tuple[str, float, float]] = deque(maxlen=_RECENT_PAUSES)
        self.leader: NodeId = NOBODY
        self.leader_changes = 0
        self.votes: dict[NodeId, tuple[PreVoteReply | RequestVoteReply, float]] = {}
        self.round_trips: defaultdict[NodeId, Histogram] = defaultdict(lambda: Histogram(_ROUND_TRIP_BOUNDS))
        self.calls: dict[str, MethodCalls] = {}

    def written(self, seconds: float) -> None:
        """Record how long a write took until it was durable."""
        self._recent_writes.append(seconds)
        self.writes.add(seconds)

    def applied(self, seconds: float) -> None:
        """Record how long the state machine took for a batch."""
        self.applies.add(seconds)
        self.slow_applies += seconds > SLOW_APPLY
        note_activity("command", seconds)

    def paused(self, cause: Cause, seconds: float, now: float) -> None:
        """Record a long pause of the event loop, which has just ended."""
        self.pauses[cause].add(seconds)
        self.recent_pauses.append((cause, seconds, now))

    def round_trip(self, peer: NodeId, seconds: float) -> None:
        """Record how long a round trip to another member took."""
        self.round_trips[peer].add(seconds)

    def led_by(self, leader: NodeId) -> None:
        """Record that the leader changed, or was lost."""
        self.leader = leader
        self.leader_changes += leader != NOBODY

    @property
    def last_write(self) -> float | None:
        """Seconds that the latest write took."""
        return self._recent_writes[-1] if self._recent_writes else None

    def write_quantile(self, share: float) -> float | None:
        """Return a quantile of the recent write latencies, in seconds."""
        ordered = sorted(self._recent_writes)
        return ordered[min(int(share * len(ordered)), len(ordered) - 1)] if ordered else None
