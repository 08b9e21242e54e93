"""Checks that a read sees every entry that was committed before the read started (dissertation 6.4).

The member that serves a read must have applied at least the highest commit index that any member had when the
read was requested. Comparing indexes detects a stale read even if the returned value happens to be right.

The module also checks **read leases** (dissertation 6.4.1). A leader with a lease serves reads without
contacting its peers, so no other member may be leader until the lease expires.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from oarlock.raft import Index, Role, Term
from oarlock.sim.checks.logs import LogChecker

if TYPE_CHECKING:
    from oarlock.sim.engine.member import SimMember

CLOCK_FACTOR = 2.0
"""The most real time that can pass per second of a member's clock (`oarlock.sim.engine.faults.DRIFT_MAX`).
"""


class ReadChecker:
    """Checks that reads are not stale, and that no other member is leader during a read lease.

    Args:
        logs: records what was committed, and when.
        on_violation: called with a description of the violation.
    """

    def __init__(self, logs: LogChecker, on_violation: Callable[[str], None]) -> None:
        self._logs = logs
        self._on_violation = on_violation
        self._leader = ""
        self._term: Term = 0
        """The latest term in which a leader was elected; `_leader` is the name of that leader."""

    def least(self, now: float, max_staleness: float = 0.0) -> Index:
        """Return the lowest applied index at which a read that starts now may be served.

        `max_staleness` is measured on the member's local clock.
        """
        if max_staleness <= 0.0:
            return self._logs.commit_index
        return self._logs.commit_index_at(now - CLOCK_FACTOR * max_staleness)

    def served(self, member: SimMember, least: Index) -> None:
        """Check a read that a member serves from its current state."""
        if member.machine is None:
            return
        index = member.machine.applied_index
        if index < least:
            self._on_violation(
                f"stale read: {member.label} serves a read from its state at index {index}, but {least} was "
                "committed before the read was requested"
            )

    def elected(self, leader: SimMember, term: Term, members: Iterable[SimMember]) -> None:
        """Check that no other member holds a read lease when a leader is elected."""
        if term > self._term:
            self._leader, self._term = leader.label, term
        for member in members:
            self.stepped(member)

    def stepped(self, member: SimMember) -> None:
        """Recheck a member's read lease, which late responses may extend after a new leader is elected."""
        if member.runtime is None or member.host.process is None:
            return
        raft = member.runtime.raft
        leading, config = raft.leading, raft.config
        if leading is None or not config.lease_reads or raft.role is not Role.LEADER:
            return
        if raft.term >= self._term or leading.lease_given_up:
            return
        end = leading.lease_from + config.election_timeout * (1 - config.clock_drift_bound)
        now = member.host.process.time()
        if now < end:
            self._on_violation(
                f"lease: {self._leader} was elected in term {self._term}, and {member.label}, which leads "
                f"term {raft.term}, may serve reads by its lease for another {end - now:.6f} s"
            )
