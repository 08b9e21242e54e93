"""Checks that the cluster clock, which expires leases and sessions, stops while there is no leader.

A leader timestamps each entry with the cluster clock. A new leader resumes the clock from the last timestamp
that it knows. The clock must not include the time since the new leader last heard from the previous leader,
because clients cannot renew their leases without a leader.
"""

from collections.abc import Callable

import msgspec

from oarlock.raft import Entry, Raft, Role

ROUNDING = 2
"""Tolerance in milliseconds, because timestamps are rounded."""


class _ClockReading(msgspec.Struct):
    """A member's latest cluster clock timestamp, and when the member last had a leader."""

    timestamp: int
    """Milliseconds on the cluster clock."""
    at: float
    """When the member received the timestamp, in seconds on its local clock."""
    led: float
    """The member's local time when it last heard from a leader, or was the leader itself."""
    was_follower: bool = False
    """Whether the member was a follower after the previous messages."""


class ClockChecker:
    """Checks that the cluster clock does not advance while there is no leader.

    Args:
        on_violation: called with a description of the violation.
    """

    def __init__(self, on_violation: Callable[[str], None]) -> None:
        self._on_violation = on_violation
        self._known: dict[str, _ClockReading] = {}

    def started(self, name: str, raft: Raft) -> None:
        """Record that a member has started a new process, which has none of the old process's memory."""
        self._known[name] = _ClockReading(raft.clock.time, raft.now, raft.now)

    def stepped(self, name: str, raft: Raft) -> None:
        """Record that a member has handled messages or received a new timestamp."""
        known = self._known[name]
        if known.timestamp != raft.clock.time:
            known.timestamp, known.at = raft.clock.time, raft.now
        # A heartbeat may arrive together with TimeoutNow, after which the member has forgotten it.
        takes_over = known.was_follower and raft.role is Role.CANDIDATE and raft.leader_silence == 0.0
        has_leader = raft.role is Role.LEADER or takes_over
        known.led = raft.now if has_leader else max(known.led, raft.timer.heard_leader_at)
        known.was_follower = raft.role is Role.FOLLOWER

    def sent(self, name: str, raft: Raft) -> None:
        """Record a leader's last contact with a follower.

        A message that is still arriving counts as contact (`Raft.peer_active`), but causes no step.
        """
        if (known := self._known.get(name)) is not None and raft.leading is not None:
            known.led = max([known.led, *(each.active_at for each in raft.leading.progress.values())])

    def appended(self, name: str, raft: Raft, entry: Entry) -> None:
        """Check the first entry of a batch that a member has appended."""
        known = self._known.get(name)
        if known is None:
            return  # the member is starting
        if raft.role is Role.LEADER and raft.log.term_at(entry.index - 1) != entry.term:
            # Use the new leader's local clock, so that drift and late messages cause no false positives.
            counted = entry.time - known.timestamp
            led = max(known.led - known.at, 0.0)
            reported, at = raft.clock.report
            if at >= known.at:  # a peer knew of a leader for longer
                led = max(led, (reported - known.timestamp) / 1000 + max(known.led - at, 0.0))
            if counted > 1000 * led + ROUNDING:
                self._on_violation(
                    f"the cluster's clock advances without a leader: {name}, elected in term {raft.term}, "
                    f"added {counted} ms, but had a leader for only {1000 * led:.0f} ms"
                )
        self.stepped(name, raft)
