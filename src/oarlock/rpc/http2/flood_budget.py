"""Flood protection: limits the number of useless HTTP/2 frames that a peer can send.

HTTP/2 floods consist of legal frames sent too often: PING, SETTINGS, PRIORITY, empty DATA, tiny window
updates (CVE-2019-9511 to 9518), or streams opened only to be reset (CVE-2023-44487). Well-behaved clients
also send such frames, but in proportion to their requests. Each frame that does no useful work therefore uses
up one unit (a *strike*) of a per-connection budget. The budget is replenished over time, and whenever a
request completes or a full DATA frame is sent. Exhausting the budget closes the connection with
ENHANCE_YOUR_CALM."""

from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError


class FrameRateLimiter:
    """A leaky-bucket rate limiter: useless frames fill the bucket, and time and useful work drain it.

    Invariant: `debt` is between 0 and the limit after every call that does not raise.
    """

    __slots__ = ("_limit", "_paid", "_per_second", "_per_unit", "_what", "debt")

    def __init__(self, what: str, limit: int, per_second: int, per_unit: int) -> None:
        self._what = what
        self._limit = limit
        self._per_second = per_second
        self._per_unit = per_unit
        self._paid = 0
        self.debt = 0

    def strike(self, work_done: int, weight: int = 1) -> None:
        """Add ``weight`` strikes. ``work_done`` is the connection's running total of completed work.

        Raises:
            Http2ConnectionError: ENHANCE_YOUR_CALM, because the limit is exceeded.
        """
        self.debt += weight
        if self.debt <= self._limit:
            return
        self.debt = max(0, self.debt - (work_done - self._paid) * self._per_unit)
        self._paid = work_done
        if self.debt > self._limit:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, f"too many {self._what}")

    def forgive(self, seconds: float) -> None:
        """Drain the leaky bucket in proportion to the elapsed time."""
        self.debt = max(0, self.debt - int(self._per_second * seconds))
