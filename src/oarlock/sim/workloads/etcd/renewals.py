"""Records the lease renewals that bypass the Raft log, and checks that no lease expired early."""

from bisect import bisect_right
from collections.abc import Iterable

import msgspec

from oarlock.sim.workloads.etcd.requests import Response

_NEVER = 1 << 63


class Renewal(msgspec.Struct, frozen=True):
    """A simulated leader's response to a lease renewal that was not written to the Raft log."""

    lease: int
    began: int
    """Index that the leader had applied when the request arrived."""
    index: int
    """Index that the leader had applied when it responded."""
    response: Response


class LeaseLifetimes:
    """When each lease was granted, and when it was revoked or expired, according to the Raft log."""

    def __init__(self) -> None:
        self._timestamps: list[tuple[int, int]] = []
        """Index and time of each command."""
        self._begun: dict[int, int] = {}
        """For each lease, the log index at which the lease was granted."""
        self._ended: dict[int, tuple[int, int]] = {}
        """For each lease, the log index and time of the command that revoked or expired it."""
        self._revoked: set[int] = set()

    def note(self, index: int, time: int, leases: Iterable[int], *, revoked: bool) -> None:
        """Record which leases exist after a command. Lease IDs are never reused.

        Args:
            revoked: whether the command is a client's revocation.
        """
        self._timestamps.append((index, time))
        now = {*leases}
        for lease in sorted(now - self._begun.keys()):
            self._begun[lease] = index
        for lease in sorted(self._begun.keys() - now - self._ended.keys()):
            self._ended[lease] = index, time
            if revoked:
                self._revoked.add(lease)

    def wrong(self, renewal: Renewal) -> str | None:
        """Check a lease renewal, and return a one-line description of any violation, or None."""
        lease, response = renewal.lease, renewal.response
        ended, ended_at = self._ended.get(lease, (_NEVER, _NEVER))
        existed = self._begun.get(lease, _NEVER) <= renewal.index < ended
        if existed != bool(response.ttl):
            return f"a leader answered the renewal of lease {lease} at index {renewal.index} with {response}"
        # The renewal arrived no earlier than the timestamp of the last command applied by then.
        place = bisect_right(self._timestamps, (renewal.began, _NEVER))
        arrived = self._timestamps[place - 1][1] if place else 0
        if not response.ttl or lease in self._revoked or ended_at >= arrived + 1000 * response.ttl:
            return None
        return (
            f"lease {lease} ended at index {ended}, {ended_at - arrived} ms after a renewal that was "
            f"answered with {response}"
        )
