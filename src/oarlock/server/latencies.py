"""Latencies of client calls, for `/metrics`."""

from __future__ import annotations

from collections import defaultdict

from oarlock.runtime.metrics import Histogram

# Bucket bounds in seconds, the same as etcd's: histograms can only be aggregated if their buckets match.
_CALL_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Latencies:
    """The latencies that a member has measured since startup.

    Attributes:
        calls: A latency histogram for each gRPC method. Calls are sampled.
    """

    def __init__(self) -> None:
        self.calls: defaultdict[str, Histogram] = defaultdict(lambda: Histogram(_CALL_BOUNDS))

    def add_call(self, method: str, seconds: float) -> None:
        self.calls[method].add(seconds)
