"""Checks the properties that Raft guarantees for the logs of all members (dissertation, figure 3.2).

- *Election safety*: at most one leader per term.
- *Leader append-only*: a leader never drops entries from its log.
- *Log matching*: if entries in two logs have the same index and term, they are equal, and so are all entries
  before them.
- *Leader completeness*: a leader has all entries that were committed in earlier terms.
- *State machine safety*: no two members have different committed entries at the same index.
- At most one configuration change in a leader's log is uncommitted (dissertation 4.1).

An entry is checked when a member appends it, and again when the member learns that it is committed. When a
member starts, its whole log is checked.
"""

from bisect import bisect_right
from collections.abc import Callable

from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.raft import Entry, EntryKind, Index, NodeId, Raft, Role, Term, bootstrap


class LogChecker:
    """Checks the logs of all simulated members whenever one of them changes.

    Args:
        on_violation: called with a description of the violation.

    Attributes:
        committed: all committed entries, by their index in the log. ``committed[0]`` is a placeholder: the
            log begins at index 1.
    """

    def __init__(self, on_violation: Callable[[str], None]) -> None:
        self._on_violation = on_violation
        self._leaders: dict[Term, NodeId] = {}
        self._entries: dict[tuple[Index, Term], tuple[Entry, Term, str]] = {}
        """The first entry seen for each (index, term).

        Each entry is stored with the term of the preceding entry, and with the member that had the entry.
        """
        self.committed: list[Entry] = [Entry(0, 0)]
        self._terms: list[Term] = [0]
        """For each index, the term in which the entry was committed, which may exceed `Entry.term`."""
        self._times: list[float] = [0.0]
        """For each index, the earliest time at which any member knew that the entry was committed."""
        self._checked: dict[str, Index] = {}
        """For each member, the index up to which its committed entries have been checked."""

    @property
    def commit_index(self) -> Index:
        """The highest commit index of any member."""
        return len(self.committed) - 1

    def commit_index_at(self, time: float) -> Index:
        """Return the highest commit index that any member had at the given time."""
        return bisect_right(self._times, time) - 1

    # ---- Events

    def started(self, name: str, raft: Raft, now: float) -> None:
        """Check the log that a member has recovered."""
        log = raft.log
        if not self.commit_index and log.base_index == BOOTSTRAP_INDEX:
            # The member evicted the first entry from memory while waiting for the other initial members.
            self._commit(bootstrap(raft.configuration)[1][0], raft, now)
        self.appended(name, raft, log.first_index, log.last_index)
        self._checked[name] = log.base_index
        self.advanced(name, raft, log.commit_index, now)

    def elected(self, name: str, raft: Raft, term: Term) -> None:
        leader = self._leaders.setdefault(term, raft.id)
        if leader != raft.id:
            self._on_violation(f"election safety: n{leader} and {name} both lead term {term}")
        log = raft.log
        for index in range(log.base_index + 1, self.commit_index + 1):
            if self._terms[index] >= term:
                continue  # a leader of a past term need not have the entries of later ones
            committed = self.committed[index].term
            if log.term_at(index) != committed:
                self._on_violation(
                    f"leader completeness: {name} leads term {term} without the entry of term {committed} "
                    f"that was committed at {index}"
                )
                return

    def appended(self, name: str, raft: Raft, first: Index, last: Index) -> None:
        log = raft.log
        before = log.term_at(first - 1) or 0
        configurations = 0
        for index in range(first, last + 1):
            entry = log.entry(index)
            known, term_before, where = self._entries.setdefault((index, entry.term), (entry, before, name))
            if known != entry:
                self._on_violation(
                    f"log matching: the entries of term {entry.term} at {index} in the logs of {where} and "
                    f"{name} differ"
                )
                return
            # Comparing the terms of the previous entries is enough: the rest follows by induction.
            if term_before != before:
                self._on_violation(
                    f"log matching: {where} and {name} have the same entry of term {entry.term} at {index}, "
                    f"but before it one of term {term_before} and one of term {before}"
                )
                return
            before = entry.term
            configurations += entry.kind is EntryKind.CONFIGURATION
        if configurations and raft.role is Role.LEADER:
            self._one_change(name, raft)

    def truncated(self, name: str, raft: Raft, index: Index) -> None:
        if raft.role is Role.LEADER:
            self._on_violation(
                f"leader append-only: {name} leads term {raft.term} and drops its log from {index} on"
            )
        if index <= self._checked.get(name, 0):
            self._on_violation(
                f"state machine safety: {name} drops its log from {index} on, although it knew that entries "
                f"up to {self._checked[name]} are committed"
            )

    def advanced(self, name: str, raft: Raft, commit_index: Index, now: float) -> None:
        """Check the entries up to `commit_index`, which a member now knows to be committed."""
        log, committed = raft.log, self.committed
        for index in range(max(log.base_index, self._checked.get(name, 0)) + 1, commit_index + 1):
            entry = log.entry(index)
            if index == len(committed):
                self._commit(entry, raft, now)
            elif index > len(committed):
                self._on_violation(
                    f"{name} has committed index {index}, but no member has committed {index - 1}"
                )
                return
            elif committed[index] != entry:
                self._on_violation(
                    f"state machine safety: {name} has an entry of term {entry.term} committed at {index}, "
                    f"where one of term {committed[index].term} was committed before"
                )
                return
        self._checked[name] = max(commit_index, self._checked.get(name, 0))

    def _commit(self, entry: Entry, raft: Raft, now: float) -> None:
        self.committed.append(entry)
        self._terms.append(raft.term)
        self._times.append(now)

    def installed(self, name: str, raft: Raft, index: Index, term: Term) -> None:
        """Check a snapshot that replaces a member's log."""
        if raft.role is Role.LEADER:
            self._on_violation(f"leader append-only: the leader {name} replaces its log with a snapshot")
        if index > self.commit_index or self.committed[index].term != term:
            self._on_violation(
                f"state machine safety: {name} installs a snapshot up to {index} of term {term}, which was "
                "not committed"
            )
        self._checked[name] = index

    def _one_change(self, name: str, raft: Raft) -> None:
        log = raft.log
        first = max(log.first_index, raft.commit_index + 1, self.commit_index + 1)
        uncommitted = range(first, log.last_index + 1)
        changes = [index for index in uncommitted if log.entry(index).kind is EntryKind.CONFIGURATION]
        if len(changes) > 1:
            self._on_violation(
                f"membership: {name} leads and has {len(changes)} uncommitted changes in its log, "
                f"at {changes[0]} and {changes[1]}"
            )
