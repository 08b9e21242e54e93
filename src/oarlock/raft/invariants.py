"""Invariants of a single member: for each state, and for each transition between two states.

Tests and the simulator check the invariants after every step, which catches most bugs at the step that causes
them, long before two members disagree. The checks are not part of the algorithm: `Raft` never calls them.

::

    before = CoreState(raft)
    raft.step(message, now)
    check(raft)                         # one state
    after = CoreState(raft)
    check_step(before, after)           # two states

`check` and `check_step` raise `InvariantViolated` with the member's ID, the invariant and the state. A check
takes a few microseconds, because it only inspects the ends of the log. Properties that concern several
members (one leader per term, log matching, state machine safety) are checked by the simulator and
`tests/raft/checkers.py`.
"""

from typing import TYPE_CHECKING

from oarlock.errors import InvariantViolated
from oarlock.raft.progress import ProgressState
from oarlock.raft.roles import TRANSITIONS, Role
from oarlock.raft.types import NOBODY, Configuration, Index, NodeId, Term

if TYPE_CHECKING:
    from oarlock.raft.log import RaftLog
    from oarlock.raft.raft import Raft


class CoreState:
    """The state of one member before or after a step, for comparison by `check_step`.

    All fields are copies, except `log`, which is the member's own log and changes with the next step.
    `check_step` therefore only uses the log of the state after the step.
    """

    def __init__(self, raft: Raft) -> None:
        log = raft.log
        self.id: NodeId = raft.id
        self.term: Term = raft.term
        self.voted_for: NodeId = raft.voted_for
        self.role: Role = raft.role
        self.leader_id: NodeId = raft.leader_id
        self.commit_index: Index = raft.commit_index
        self.applied_index: Index = raft.applied_index
        self.last_index: Index = log.last_index
        self.last_term: Term = log.last_term
        self.stored_index: Index = log.stored_index
        self.commit_term: Term | None = log.term_at(self.commit_index)
        self.configuration: Configuration = raft.configuration
        self.configuration_index: Index = raft.configuration_index
        self.log: RaftLog = log

    def __repr__(self) -> str:
        return (
            f"{self.role.name} {self.id:x} term={self.term} vote={self.voted_for:x} "
            f"leader={self.leader_id:x} last=({self.last_index},{self.last_term}) stored={self.stored_index} "
            f"commit={self.commit_index} applied={self.applied_index}"
        )


def check(raft: Raft) -> None:
    """Check the invariants of a member's current state, between two calls to `Raft`.

    Raises:
        InvariantViolated: a property does not hold.
    """
    log = raft.log
    last, commit = log.last_index, raft.commit_index
    if log.base_index > min(raft.commit_index, log.stored_index):
        _broken(raft, "only entries that are committed and stored are removed")
    if log.base_index > raft.applied_index and not raft.snapshots.installing:
        _broken(raft, "only applied entries are removed, unless a snapshot is being installed")
    if not (raft.applied_index <= commit <= last and log.stored_index <= last and raft.applied_index >= 0):
        _broken(raft, "applied <= commit <= last and stored <= last")
    if raft.applied_index > log.stored_index:
        _broken(raft, "a state machine is never ahead of its member's disk")
    if raft.term < log.last_term:
        _broken(raft, "no entry has a later term than the member")
    if raft.durable.term > raft.term:
        _broken(raft, "the durable term is not later than the current one")
    if raft.durable.term == raft.term and raft.durable.voted_for not in (NOBODY, raft.voted_for):
        _broken(raft, "a durable vote is the vote of the current term")
    if not (raft.role is Role.LEADER) == (raft.leader_id == raft.id) == (raft.leading is not None):
        _broken(raft, "a member is its own leader exactly while it leads")
    if raft.role is Role.FOLLOWER:
        return
    if raft.role is not Role.LEADER and raft.leader_id != NOBODY:
        _broken(raft, "a campaigning member knows no leader")
    if raft.role is not Role.PRE_CANDIDATE and raft.voted_for != raft.id:
        _broken(raft, "candidates and leaders have voted for themselves")
    if raft.role is Role.LEADER:
        _check_leader(raft)


def _check_leader(raft: Raft) -> None:
    last = raft.log.last_index
    if raft.log.last_term != raft.term:
        _broken(raft, "a leader's log ends with an entry of its own term")
    if raft.durable.term != raft.term or raft.durable.voted_for != raft.id:
        _broken(raft, "a leader's term and vote are durable")
    configuration, progress = raft.configuration, raft.progress
    for peer in (*configuration.voters, *configuration.outgoing, *configuration.learners):
        if (peer in progress) == (peer == raft.id):
            _broken(raft, "a leader tracks the progress of every other member")
    if raft.transferring == raft.id:
        _broken(raft, "a leader transfers leadership to another member")
    for peer, each in progress.items():
        if each.state is ProgressState.SNAPSHOT and (
            each.match_index >= max(raft.log.base_index, 1)
            or (each.inflight_messages and not each.snapshot_transfer.wants_entries)
        ):
            _broken(raft, f"{peer:x} needs a snapshot: it lacks compacted entries, and only buffers")
        if not 0 <= each.match_index < each.next_index <= last + 1:
            marks = f"match={each.match_index}, next={each.next_index}"
            _broken(raft, f"match < next <= last + 1 for {peer:x} ({marks})")


def check_step(before: CoreState, after: CoreState) -> None:
    """Check the transition between two states of a member, with no restart in between.

    Raises:
        InvariantViolated: a property does not hold.
    """
    if after.term < before.term:
        _broken_step(before, after, "the term never decreases")
    if after.commit_index < before.commit_index:
        _broken_step(before, after, "the commit index never decreases")
    if after.applied_index < before.applied_index:
        _broken_step(before, after, "the applied index never decreases")
    # An entry that was compacted in the meantime cannot be compared.
    if before.commit_index >= after.log.base_index and (
        after.log.term_at(before.commit_index) != before.commit_term
    ):
        _broken_step(before, after, "committed entries never change")
    if after.configuration_index != before.configuration_index:
        _check_configurations(before, after)
    if after.term == before.term:
        _check_step_within_term(before, after)
    elif before.role is Role.LEADER and after.role is Role.LEADER:
        _broken_step(before, after, "a leader leads only one term")
    leads = before.role is Role.LEADER and after.role is Role.LEADER
    if leads and after.commit_index > before.commit_index and after.commit_term != after.term:
        # A follower may learn that entries of earlier terms are committed. A leader may not count them
        # (3.6.2).
        _broken_step(before, after, "a leader counts replicas only of entries of its own term")


def _check_step_within_term(before: CoreState, after: CoreState) -> None:
    if before.voted_for not in (NOBODY, after.voted_for):
        _broken_step(before, after, "a member votes once per term")
    if NOBODY != before.leader_id != after.leader_id != NOBODY:
        _broken_step(before, after, "a term has one leader")
    if after.role is not before.role and after.role not in _REACHABLE[before.role]:
        _broken_step(before, after, "the role changes as the table of transitions allows")
    if before.role is Role.LEADER and (
        after.last_index < before.last_index
        or after.log.term_at(before.last_index) not in (before.last_term, None)
    ):
        _broken_step(before, after, "a leader only appends to its log")


def _check_configurations(before: CoreState, after: CoreState) -> None:
    problem = after.configuration.problem() if after.configuration_index else None
    if problem is not None:
        _broken_step(before, after, f"the configuration is valid: {problem}")
    if before.role is not Role.LEADER or after.role is not Role.LEADER:
        return
    if before.configuration_index > after.commit_index:
        _broken_step(before, after, "a leader makes one membership change at a time")
    if after.commit_term != after.term:
        _broken_step(before, after, "a leader commits an entry of its term before it changes the membership")
    if not _overlap(before.configuration, after.configuration):
        _broken_step(before, after, "majorities of consecutive configurations overlap")


def _overlap(old: Configuration, new: Configuration) -> bool:
    """Whether a membership change is safe: it changes one voter, or enters or leaves joint consensus."""
    if old.joint:
        return not new.joint and new.voters == old.voters
    if new.joint:
        return new.outgoing == old.voters
    return len({*old.voters} ^ {*new.voters}) <= 1


def _reachable_within_a_term(start: Role) -> frozenset[Role]:
    """Return the roles that a member can reach within a term. Becoming a candidate starts a new term."""
    reached: list[Role] = [start]
    for role in reached:
        reached += [to for to in TRANSITIONS[role] if to is not Role.CANDIDATE and to not in reached]
    return frozenset(reached)


_REACHABLE = {role: _reachable_within_a_term(role) for role in Role}


def _broken(raft: Raft, what: str) -> None:
    raise InvariantViolated(f"member {raft.id:x}: {what}, but it does not hold: {CoreState(raft)!r}")


def _broken_step(before: CoreState, after: CoreState, what: str) -> None:
    raise InvariantViolated(f"member {after.id:x}: {what}, but it does not hold: {before!r} became {after!r}")
