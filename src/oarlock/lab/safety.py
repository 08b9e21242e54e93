"""Checks Raft's safety properties, and two availability properties, across all members of a cluster.

A property can only be violated after the lab has disabled a rule (`oarlock.lab.rules`).
"""

from collections.abc import Callable, Mapping

from oarlock.raft import trace
from oarlock.raft.leader import has_quorum
from oarlock.raft.quorum import VoteResult, vote_result
from oarlock.raft.raft import Raft
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, Entry, Index, NodeId, Term

ELECTION_SAFETY = "election safety"
LOG_MATCHING = "log matching"
LEADER_COMPLETENESS = "leader completeness"
STATE_MACHINE_SAFETY = "state machine safety"
LINEARIZABLE_READS = "linearizable reads"
STEADY_LEADERS = "leader stability"
LEADERS_IN_TOUCH = "leader step-down"
INVARIANTS = "internal invariants"

PROPERTIES = {
    ELECTION_SAFETY: "A term has at most one leader.",
    LOG_MATCHING: "Two logs with an entry of the same index and term are equal up to it.",
    LEADER_COMPLETENESS: "Every leader has all entries that were committed before its term.",
    STATE_MACHINE_SAFETY: "No two members apply different entries at the same index.",
    LINEARIZABLE_READS: "A read sees everything that was committed before it began.",
    STEADY_LEADERS: "A rejoining member does not depose a leader that a majority follows.",
    LEADERS_IN_TOUCH: "A leader that cannot reach a majority steps down within an election timeout.",
    INVARIANTS: "No member detects an impossible state in its own core.",
}


class SafetyChecker:
    """Observes all members of a simulated cluster, and reports each violated property.

    Args:
        cores: returns the cores of the running members, by ID.
        broken: called for each violation, with the property's name in `PROPERTIES` and a description.
    """

    def __init__(
        self, cores: Callable[[], Mapping[NodeId, Raft]], broken: Callable[[str, str], None]
    ) -> None:
        self.committed: Index = 0
        """The highest index that any member knew to be committed."""
        self._cores = cores
        self._report = broken
        self._reported: dict[tuple[str, int], None] = {}
        self._leaders: dict[Term, NodeId] = {}
        self._entries: dict[tuple[Index, Term], tuple[bytes, Term | None]] = {}
        self._applied: dict[Index, tuple[Entry, NodeId]] = {}
        self._would_vote: dict[tuple[Term, NodeId], dict[NodeId, bool]] = {}
        self._without_pre_vote: dict[Term, NodeId] = {}
        """The terms in which a candidate campaigned without first winning a pre-vote."""

    def _broken(self, violated: str, occasion: int, text: str) -> None:
        if (violated, occasion) not in self._reported:
            self._reported[violated, occasion] = None
            self._report(violated, text)

    def take(self, event: trace.Event) -> None:
        """Check a trace event for violations. Called while the Raft core is still processing an input."""
        raft = self._cores().get(event.node)
        if raft is None:
            return
        match event:
            case trace.RoleChanged(role="leader"):
                self._elected(raft)
            case trace.RoleChanged(role="candidate"):
                votes = self._would_vote.get((event.term, event.node), {}) | {event.node: True}
                transfer = event.cause is Reason.TRANSFER_TARGET
                if not transfer and vote_result(raft.configuration, votes) is not VoteResult.WON:
                    self._without_pre_vote[event.term] = event.node
            case trace.RoleChanged(role="follower"):
                self._follows(raft)
            case trace.VoteCast(pre=True, granted=True):
                self._would_vote.setdefault((event.term, event.candidate), {})[event.node] = True
            case trace.EntriesAppended():
                self._appended(raft, event.first, event.last)
            case trace.Committed():
                self.committed = max(self.committed, event.index)
            case _:
                pass

    def _elected(self, raft: Raft) -> None:
        other = self._leaders.setdefault(raft.term, raft.id)
        if other != raft.id:
            self._broken(ELECTION_SAFETY, raft.term, f"n{other} and n{raft.id} both lead term {raft.term}.")
        for index in sorted(self._applied, reverse=True):
            entry, member = self._applied[index]
            if entry.term < raft.term and index > raft.log.base_index:
                if raft.log.term_at(index) != entry.term:
                    self._broken(
                        LEADER_COMPLETENESS,
                        raft.term,
                        f"n{raft.id} leads term {raft.term} without entry {index}, which n{member} applied.",
                    )
                return

    def _follows(self, raft: Raft) -> None:
        """Report a violation if a healthy leader was deposed by a candidate that skipped the pre-vote."""
        candidate = self._without_pre_vote.get(raft.term, NOBODY)
        followers = {
            node_id: True for node_id, each in self._cores().items() if each.leader_id == raft.id != node_id
        }
        led = any(leader == raft.id for leader in self._leaders.values())
        if (
            candidate
            and led
            and vote_result(raft.configuration, followers | {raft.id: True}) is VoteResult.WON
        ):
            self._broken(
                STEADY_LEADERS,
                raft.term,
                f"A majority followed n{raft.id}, and n{candidate} deposed it with term {raft.term}.",
            )

    def timed_out(self, raft: Raft) -> None:
        """Report a violation if a leader has lost its quorum but does not step down when its timer fires."""
        if raft.leading is not None and not has_quorum(raft):
            self._broken(
                LEADERS_IN_TOUCH,
                raft.term,
                f"n{raft.id} leads term {raft.term}, but cannot reach a majority.",
            )

    def _appended(self, raft: Raft, first: Index, last: Index) -> None:
        previous = raft.log.term_at(first - 1)
        for entry in raft.log.slice(first, last):
            known = self._entries.setdefault((entry.index, entry.term), (entry.data, previous))
            if known != (entry.data, previous):
                self._broken(
                    LOG_MATCHING,
                    entry.index,
                    f"n{raft.id} and another member both have entry {entry.index} of term {entry.term}, "
                    "but their logs differ up to that entry.",
                )
            previous = entry.term

    def applied(self, member: NodeId, entry: Entry, text: Callable[[Entry], str]) -> None:
        """Report a violation if a different entry was already applied at the same index."""
        first, by = self._applied.setdefault(entry.index, (entry, member))
        if first != entry:
            self._broken(
                STATE_MACHINE_SAFETY,
                entry.index,
                f"At index {entry.index}, n{by} applied {text(first)}, and n{member} applied {text(entry)}.",
            )

    def applied_term(self, index: Index) -> Term:
        """Return the term of the entry that was first applied at `index`."""
        return self._applied[index][0].term

    def read(self, member: NodeId, key: str, committed_before: Index, index: Index) -> None:
        """Report a violation if a read served at `index` missed entries committed before the read began."""
        if index < committed_before:
            self._broken(
                LINEARIZABLE_READS,
                index,
                f"n{member} serves a read of {key} at index {index}, but {committed_before} "
                "was committed before the read began.",
            )
