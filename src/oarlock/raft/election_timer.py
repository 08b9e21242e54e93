"""The election timer: how long a member trusts its leader (dissertation 3.4, 4.2.3).

Each message from the leader starts two time limits:

- For one election timeout, the member refuses candidates, unless the leader hands over to them. This protects
  the leader from candidates that do not hear it.
- After a random time between one and two election timeouts, the member itself stands for election.

The random time is shorter if the leader's process is known to have ended. Without lease reads, it is also
shorter after the member's own start. If there is a leader after all, the members that hear it refuse the
PreVote.
"""

from __future__ import annotations

import math
from random import Random

from oarlock.raft.config import Config
from oarlock.raft.reasons import Reason


class ElectionTimer:
    """The election timer of one member: when it stands for election, and how long it trusts its leader.

    The timer only keeps these times. `Raft` and the modules of the roles act on them.

    Args:
        random: determines the random part of each wait.
        now: when the member started, in seconds on the clock that all calls of `Raft` use.
    """

    def __init__(self, config: Config, random: Random, now: float) -> None:
        self._config = config
        self._random = random
        self.deadline = math.inf
        """When this member stands for election; infinity if it may not."""
        self.heard_leader_at = -math.inf
        """When this member last heard from the current leader."""
        self._leader_lost_at = -math.inf
        """When the driver reported that the leader's process had ended."""
        self._retry_soon_until = -math.inf
        """Until then, an unsuccessful candidate tries again soon, because there is probably no leader. This
        lasts for one election timeout at most, in case there is one after all."""
        self.lease_granted_until = now + config.election_timeout if config.lease_reads else -math.inf
        """Until then, a leader may rely on this member to refuse other candidates (6.4.1). A member that has
        just started does not know which leader it heard before."""

    def begin(self, now: float, may_stand: bool) -> None:
        """Start the first wait. With lease reads it has full length, because a leader may rely on that."""
        shortest = self._config.election_timeout
        if not self._config.lease_reads:
            self._retry_soon_until = now + shortest
            shortest = self._config.heartbeat_interval
        self._wait(now, shortest, may_stand)

    def heard_leader(self, now: float) -> None:
        """Record a message from the current leader."""
        self.heard_leader_at = now
        if self._config.lease_reads:
            self.lease_granted_until = now + self._config.election_timeout

    def lost_leader(self, now: float, may_stand: bool) -> None:
        """Record that the leader's process has probably ended, and shorten the wait."""
        self.heard_leader_at = -math.inf
        self._leader_lost_at = now
        self._retry_soon_until = now + self._config.election_timeout
        if may_stand:
            # A small random delay, so that the others also know about the leader when the first member asks
            # them.
            soon = now + self._config.heartbeat_interval * self._random.random()
            self.deadline = min(self.deadline, soon)

    def reason(self, now: float) -> Reason:
        """Return the reason why this member stands for election."""
        if now - self._leader_lost_at < self._config.election_timeout:
            return Reason.LEADER_DOWN
        if now < self._retry_soon_until:
            return Reason.NO_LEADER_AT_START
        return Reason.ELECTION_TIMEOUT

    def rearm(self, now: float, *, may_stand: bool, stands: bool) -> None:
        """Start a new wait of random length.

        Args:
            may_stand: whether this member may stand for election at the end of the wait.
            stands: whether it already does. If there is probably no leader, it then asks again soon, because
                the others may have started, or noticed the leader's end, only a moment ago.
        """
        shortest = self._config.election_timeout
        if stands and now < self._retry_soon_until:
            shortest = min(shortest, 2 * self._config.heartbeat_interval)
        self._wait(now, shortest, may_stand)

    def _wait(self, now: float, shortest: float, may_stand: bool) -> None:
        """Wait for up to twice the shortest time, so that members do not all stand for election at once."""
        wait = shortest * (1 + self._random.random())
        self.deadline = now + wait if may_stand else math.inf
