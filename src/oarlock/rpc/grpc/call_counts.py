"""Per-method gRPC metrics: call counts, status codes and sampled latencies.

Every call is counted when it starts. To keep the overhead low, only failed calls are counted again when they
end. Messages are only counted for streams, because a unary call has one in each direction.

At most one call per method is timed in each period of `SAMPLE_SECONDS`. The timed call is chosen at random,
so that the sample is representative even for a busy method.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from math import inf

from oarlock.rpc.grpc.status import StatusCode
from oarlock.unbound import unbound

SAMPLE_SECONDS = 0.05
"""The sampling period, which yields 6,000 samples in a typical five-minute alerting window."""


class CallCount:
    """The number of calls of one gRPC method from clients that report the same API version."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class CallCounter:
    """Counts the calls of one gRPC method since the server was created.

    Attributes:
        by_version: number of calls that have started, by the API version that the client reports.
        failed: number of failed calls, by status code.
        in_flight: number of in-flight calls, as of the last `Server.count`.
        elsewhere: number of in-flight calls that arrived through the JSON gateway.
        received, sent: number of messages on streams.
        observe: called with the duration of each timed call, in seconds. No call is timed before `sample`.
        to_skip: number of calls to skip before the next sample. The server decrements `to_skip` on each call.
    """

    def __init__(self) -> None:
        self.by_version: dict[str, CallCount] = {}
        self.failed: Counter[StatusCode] = Counter()
        self.in_flight = 0
        self.elsewhere = 0
        self.received = self.sent = 0
        self.observe: Callable[[float], None] = unbound("CallCounter.observe")
        self.to_skip = inf
        self._new_period = False
        self._before = 0
        """Value of `started` at the start of the sampling period."""

    def calls(self, version: str) -> CallCount:
        """Return the counter for calls of clients that report this version."""
        return self.by_version.setdefault(version, CallCount())

    @property
    def started(self) -> int:
        """Total number of calls started."""
        return sum([calls.count for calls in self.by_version.values()])

    @property
    def handled(self) -> dict[StatusCode, int]:
        """Number of completed calls by status code. OK is always included."""
        succeeded = self.started - self.in_flight - self.failed.total()
        return {StatusCode.OK: succeeded, **self.failed}

    def sample(self, observe: Callable[[float], None]) -> None:
        """Begin to time some of the calls."""
        self.observe = observe
        self.begin_period()

    def begin_period(self) -> None:
        """Start a new latency sampling period when the next call arrives."""
        self._new_period = True
        self.to_skip = 0

    def is_timed(self) -> bool:
        """Return whether to time the current call.

        The server calls this method when `to_skip` has counted down.
        """
        if self._new_period:
            self._new_period = False
            asyncio.get_running_loop().call_later(SAMPLE_SECONDS, self.begin_period)
            # Assume that as many calls arrive as in the previous period.
            started, before = self.started, self._before
            self._before = started
            if chosen := random.randrange(max(started - before, 1)):
                self.to_skip = chosen - 1
                return False
        self.to_skip = inf
        return True
