"""The cluster clock: a replicated time in milliseconds, which only advances while there is a leader.

Client sessions and leases must expire at the same log entry on all members. Local clocks differ, so the
leader timestamps each entry with the cluster time (dissertation 6.3). A new leader continues from the last
timestamp in its log, so the time never decreases. The new leader adds the time that has elapsed since that
timestamp, excluding periods without a leader.

The clock stops while there is no leader, because clients need a leader to renew sessions and leases. After an
outage, each session and lease has as much time left as before. For the same reason, the clock stops while
commits wait for a slow link.

The log does not tell a restarted member how much time has passed since the last entry, so heartbeats and
votes report the time. A report only counts between members whose logs end with the same entry. Otherwise it
could be ahead of a later timestamp, and shorten a lease that began there. For a restart of all members, an
idle leader also logs the time: see `Config.clock_interval`.
"""

from oarlock.raft.types import Milliseconds


class ClusterClock:
    """One member's view of the cluster clock, which only runs while there is a leader."""

    def __init__(self, time: Milliseconds, now: float) -> None:
        self.time: Milliseconds = time
        """The latest timestamp in the log."""
        self._known_at = now
        """The reading of the local clock that corresponds to the cluster time in `time`."""
        self.led_at = now
        """Local time at which the cluster last had a known leader."""
        self.report: tuple[Milliseconds, float] = (time, now)
        """The last cluster time that was adopted from a peer, and the local time of its arrival."""

    def read(self, now: float) -> Milliseconds:
        """Return the timestamp for the leader's next entry, never earlier than the last one in the log."""
        return self.time + max(0, int((now - self._known_at) * 1000))

    @property
    def last_led(self) -> Milliseconds:
        """The cluster time at which this member last knew of a leader."""
        return self.read(self.led_at)

    def adopt(self, time: Milliseconds, now: float) -> None:
        """Adopt the time that a member with the same log reports. A report of 0 is ignored."""
        if time > self.time:
            self._known_at = now - (time - self.time) / 1000
            self.led_at = now
            self.report = time, now

    def resume(self, now: float) -> None:
        """Resume the cluster clock under a new leader, without counting the time that had no leader."""
        self._known_at += max(0.0, now - max(self.led_at, self._known_at))
        self.led_at = now

    def hold(self, limit: Milliseconds, now: float) -> bool:
        """Set the clock back to `limit` or the last timestamp, and return whether it was past both."""
        limit = max(limit, self.time)
        if self.read(now) <= limit:
            return False
        self._known_at = now - (limit - self.time) / 1000
        return True

    def note_timestamp(self, time: Milliseconds, now: float) -> None:
        """Adopt the timestamp of an appended entry."""
        if time < self.time:
            return
        if time == self.read(now):
            # This member's own timestamp. Keep the truncated fraction of a millisecond, or the clock would
            # stop on a leader that timestamps a thousand entries per second.
            self._known_at += (time - self.time) / 1000
        else:
            self._known_at = now
        self.time = time
