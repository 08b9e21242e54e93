"""Protects against floods: limits how many useless HTTP/2 frames a peer can send.

Every flood attack on HTTP/2 consists of legal frames that are sent too often: PING, SETTINGS, PRIORITY, empty
DATA, tiny window updates (CVE-2019-9511 to 9518), or streams that are opened only to be reset
(CVE-2023-44487). Healthy clients send all of these too, but in proportion to their useful requests. So each
such frame counts as a *strike*. Time, completed requests and full frames of answers reduce the number of
strikes. With too many strikes, the connection ends with ENHANCE_YOUR_CALM."""

from __future__ import annotations

from oarlock.rpc.http2.errors import ConnectionFault, ErrorCode
from oarlock.rpc.http2.limits import Limits


class FloodBudget:
    """Counts the useless frames of a peer. Time and useful requests reduce the count, which has a limit.

    Invariant: the count, `debt`, is between 0 and the limit after every call that does not raise.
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
        """Add a strike of some weight. ``work_done`` is the connection's total of completed work.

        Raises:
            ConnectionFault: ENHANCE_YOUR_CALM, because the limit is exceeded.
        """
        self.debt += weight
        if self.debt <= self._limit:
            return
        self.debt = max(0, self.debt - (work_done - self._paid) * self._per_unit)
        self._paid = work_done
        if self.debt > self._limit:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"too many {self._what}")

    def forgive(self, seconds: float) -> None:
        """Reduce the debt for the time that has passed."""
        self.debt = max(0, self.debt - int(self._per_second * seconds))


def strikes(limits: Limits) -> FloodBudget:
    """Create the budget for frames that carry nothing."""
    return FloodBudget(
        "frames that carry nothing", limits.max_strikes, limits.strikes_per_second, limits.strikes_per_stream
    )


def resets(limits: Limits) -> FloodBudget:
    """Create the budget for streams that the peer opens and cancels."""
    return FloodBudget("cancelled streams", limits.max_resets, limits.resets_per_second, 1)
