"""The election timer, which also implements leader stickiness (dissertation 3.4, 4.2.3).

Each message from the leader restarts two timeouts:

- For one election timeout, the member rejects candidates, except in a leadership transfer. This stickiness
  protects the leader from partitioned members.
- After a random time between one and two election timeouts, the member itself campaigns.

The election timeout is shortened if the leader is known to be down. The first timeout after startup is
shortened too, unless lease reads are enabled. An early campaign is harmless, because the followers of a live
leader reject the PreVote.
"""

import math
from random import Random

from oarlock.raft.config import Config
from oarlock.raft.reasons import Reason


class ElectionTimer:
    """The election deadline of one member, and its last contact with the leader.

    The timer has no callbacks: `Raft` and the role modules check its deadline.

    Args:
        random: randomizes each timeout.
        now: when the member started, in seconds on the clock that all calls of `Raft` use.
    """

    def __init__(self, config: Config, random: Random, now: float) -> None:
        self._config = config
        self._random = random
        self.deadline = math.inf
        """The time at which this member will campaign, or infinity if it is not eligible."""
        self.heard_leader_at = -math.inf
        """When this member last heard from the current leader."""
        self.leader_active_at = -math.inf
        """When part of a message from the leader last arrived: see `oarlock.raft.backlog`."""
        self.excused_until = -math.inf
        """Until when the leader's silence is explained by a pause: see `oarlock.raft.pauses`."""
        self._leader_lost_at = -math.inf
        """When the driver reported the leader as down."""
        self._retry_soon_until = -math.inf
        """End of the period in which a candidate retries elections quickly, as there is probably no leader. A
        candidate uses the short retry interval for at most one election timeout, in case there is a leader
        after all."""
        self.lease_granted_until = self._end_of_lease(now) if config.lease_reads else -math.inf
        """Until this time, a leader may rely on this member to reject other candidates (6.4.1). After a
        restart, the member must assume that it granted a lease just before it stopped."""

    @property
    def contact_at(self) -> float:
        """When the leader last showed a sign of life."""
        return max(self.heard_leader_at, self.leader_active_at)

    @property
    def silent_since(self) -> float:
        """When the leader's silence began, not counting the part that is excused."""
        return max(self.contact_at, self.excused_until)

    def excuse(self, until: float) -> None:
        """Postpone both timeouts as if the leader had been heard at this time."""
        self.deadline += max(until - self.silent_since, 0.0)
        self.excused_until = until

    def begin(self, now: float, may_stand: bool) -> None:
        """Start the first election timeout.

        The first timeout is shortened unless a leader may still hold a read lease.
        """
        shortest = self._config.election_timeout
        if not self._config.lease_reads:
            self._retry_soon_until = now + shortest
            shortest = self._config.heartbeat_interval
        self._wait(now, shortest, may_stand)

    def heard_leader(self, now: float) -> None:
        """Record a message from the current leader."""
        self.heard_leader_at = now
        if self._config.lease_reads:
            self.lease_granted_until = self._end_of_lease(now)

    def _end_of_lease(self, now: float) -> float:
        return now + self._config.election_timeout + self._config.clock_step

    def lost_leader(self, now: float, may_stand: bool) -> None:
        """Record that the leader appears to be down, and shorten the timeout."""
        self.heard_leader_at = self.leader_active_at = self.excused_until = -math.inf
        self._leader_lost_at = now
        self._retry_soon_until = now + self._config.election_timeout
        if may_stand:
            # Add jitter, so that the other members have noticed the failure when the first PreVote arrives.
            soon = now + self._config.heartbeat_interval * self._random.random()
            self.deadline = min(self.deadline, soon)

    def reason(self, now: float) -> Reason:
        """Return why this member campaigns."""
        if now - self._leader_lost_at < self._config.election_timeout:
            return Reason.LEADER_DOWN
        if now < self._retry_soon_until:
            return Reason.NO_LEADER_AT_START
        return Reason.ELECTION_TIMEOUT

    def rearm(self, now: float, *, may_stand: bool, stands: bool) -> None:
        """Restart the timer with a randomized timeout.

        Args:
            may_stand: whether this member may campaign when the timer expires.
            stands: whether this member is already campaigning. If there is probably no leader, a candidate
                retries quickly, because its peers may have just started, or just noticed the leader's
                failure.
        """
        shortest = self._config.election_timeout
        if stands and now < self._retry_soon_until:
            shortest = min(shortest, 2 * self._config.heartbeat_interval)
        self._wait(now, shortest, may_stand)

    def _wait(self, now: float, shortest: float, may_stand: bool) -> None:
        """Pick a random timeout between `shortest` and 2 × `shortest`, to avoid split votes."""
        wait = shortest * (1 + self._random.random()) + self._config.clock_step
        self.deadline = now + wait if may_stand else math.inf
