"""Properties that must hold across members: those of the paper's Figure 3, and some more.

`Observer` is told what every member does, and keeps the true history. It checks each property when something
happens that could violate it, so the cost does not depend on the length of the run:

- **Election safety**: at most one leader per term, which has the votes of a majority of each half of its
  configuration. Each voter votes once per term.
- **Log matching**: if two members have an entry with the same index and term, the entries are equal, and so
  are the terms of the previous entries. By induction, the logs are equal up to there. This is checked for
  every entry that a member writes to disk.
- **Leader completeness**: a new leader's log, or the removed part before it, has everything that was
  committed in earlier terms. A member that adopts a commit can follow no leader that may lack it.
- **State machine safety**: all members commit and apply the same entry at the same index, in order and once.
  At equal indexes their states are equal, whether they come from entries or from a snapshot.
- **Durability**: a committed entry is on the disks of a quorum at that moment, and is never truncated
  afterwards. A vote or an acknowledgement is on its sender's disk when it is sent.
- **Membership**: the majorities of consecutive committed configurations overlap. A snapshot has the
  configuration, term and time of its last entry.
- **Clients**: an acknowledged command is never lost, a refused one never appears, and none appears twice. A
  session's command is executed once. A read sees everything that any member had committed before the read
  began.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from oarlock.errors import InvariantViolated
from oarlock.raft.membership import decode_configuration
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
)
from oarlock.raft.raft import Raft
from oarlock.raft.roles import Role
from oarlock.raft.types import Configuration, Entry, EntryKind, HardState, Index, NodeId, Snapshot, Term
from tests.raft.machine import Execution, Machine

if TYPE_CHECKING:
    from tests.raft.disk import Disk


_TERMS_TO_ADOPT = (
    AppendEntries,
    AppendEntriesReply,
    RequestVoteReply,
    InstallSnapshot,
    InstallSnapshotReply,
)
"""Messages whose later term is always adopted. A RequestVote may be refused, and a PreVote has a future
term."""


class Violation(AssertionError):
    """A property that concerns several members does not hold."""


def is_quorum(configuration: Configuration, agrees: Callable[[NodeId], bool]) -> bool:
    """Whether a majority of each half agrees. Deliberately independent of `quorum.py`."""
    for half in (configuration.voters, configuration.outgoing):
        if half and 2 * sum(map(agrees, half)) <= len(half):
            return False
    return True


def overlaps(old: Configuration, new: Configuration) -> bool:
    """Whether chapter 4 allows the step from `old` to `new`."""
    if old.joint:
        return not new.joint and new.voters == old.voters
    if new.joint:
        return new.outgoing == old.voters
    return len({*old.voters} ^ {*new.voters}) <= 1


class Observer:
    """The true history, and everything that is checked against it.

    Args:
        entries: the committed entries that every initial member has.
        disks: the disk of each member.
    """

    def __init__(self, entries: Sequence[Entry], disks: Mapping[NodeId, Disk]) -> None:
        self.history: list[Entry] = list(entries)
        """All committed entries, beginning with index 1."""
        self.commit_terms: list[Term] = [entry.term for entry in entries]
        """The term in which each entry was committed."""
        self.earliest_commit_terms: dict[Index, Term] = {}
        """The earliest term in which any member has committed each entry. A deposed leader may lower it."""
        self.configurations: list[tuple[Index, Configuration]] = [
            (entry.index, decode_configuration(entry.data)) for entry in entries
        ]
        """The committed configurations."""
        self.committed_commands: dict[bytes, Index] = {}
        self.refused_commands: dict[bytes, str] = {}
        self.leaders: dict[Term, NodeId] = {}
        self.votes: dict[tuple[Term, NodeId], NodeId] = {}
        """The vote of each voter in each term, as sent to others."""
        self.executed: dict[Execution, Index] = {}
        """The executed commands of sessions, and the index of each."""
        self.installed = 0
        self._digests: dict[Index, int] = {0: 0}
        self._disks = disks
        self._entries: dict[tuple[Index, Term], tuple[Entry, Term]] = {}

    def configuration_at(self, index: Index) -> tuple[Index, Configuration]:
        """Return the committed configuration in effect at a committed index."""
        return next(each for each in reversed(self.configurations) if each[0] <= index)

    # ---- Roles

    def elected(self, raft: Raft) -> None:
        """Check a member that has just started to lead."""
        other = self.leaders.setdefault(raft.term, raft.id)
        if other != raft.id:
            raise Violation(f"election safety: {other} and {raft.id} both lead term {raft.term}")
        state = self._disks[raft.id].state
        if (state.term, state.voted_for) != (raft.term, raft.id):
            raise Violation(f"election safety: {raft.id} leads term {raft.term}, its disk holds {state}")
        votes = {voter for (term, voter), to in self.votes.items() if (term, to) == (raft.term, raft.id)}
        if not is_quorum(raft.configuration, lambda voter: voter in votes or voter == raft.id):
            raise Violation(
                f"election safety: {raft.id} leads term {raft.term} with the votes of {sorted(votes)} "
                f"in {raft.configuration}"
            )
        index = len(self.history)
        while index and self.commit_terms[index - 1] >= raft.term:
            index -= 1
        # Removed entries were committed, so the term of the base is enough evidence.
        here = max(index, raft.log.base_index)
        if index and (
            here > len(self.history) or raft.log.term_at(here) != (self.history[here - 1].term if here else 0)
        ):
            raise Violation(
                f"leader completeness: {raft.id} leads term {raft.term}, but entry {index}, "
                f"committed in term {self.commit_terms[index - 1]}, is not in its log"
            )

    # ---- Logs

    def storing(self, raft: Raft, entries: Sequence[Entry]) -> None:
        """Check entries that a member writes to its disk."""
        if not entries:
            return
        previous = raft.log.term_at(entries[0].index - 1)
        if previous is None:
            raise Violation(f"{raft.id} stores entry {entries[0].index} after a gap")
        for entry in entries:
            known = self._entries.setdefault((entry.index, entry.term), (entry, previous))
            if known[0] is not entry and known[0] != entry:
                raise Violation(f"log matching: {raft.id} stores {entry}, where another has {known[0]}")
            if known[1] != previous:
                raise Violation(
                    f"log matching: {raft.id} has term {previous} before entry {entry.index} of term "
                    f"{entry.term}, where another has term {known[1]}"
                )
            previous = entry.term

    def committing(self, raft: Raft, before: Index, configuration: Configuration) -> None:
        """Check that a member may advance its commit index from `before`, with `configuration` in effect."""
        base = raft.log.base_index
        if base > before:
            self._check_covered(raft, base, raft.log.base_term)
        for index in range(max(before, base) + 1, raft.commit_index + 1):
            entry = raft.log.entry(index)
            if index <= len(self.history):
                if self.history[index - 1] != entry:
                    raise Violation(
                        f"state machine safety: {raft.id} commits {entry}, but {self.history[index - 1]} was"
                    )
            else:
                self._extend(raft, entry, configuration)
            earliest = self.earliest_commit_terms.get(index, raft.term)
            self.earliest_commit_terms[index] = min(earliest, raft.term)

    def adopted(self, raft: Raft) -> None:
        """Check a member that has adopted a peer's commit, before `committing` is told of it.

        Only the leaders from the term of a commit on are sure to have the entry (Figure 8). A member that
        stays in an earlier term could follow a leader that replaces it.
        """
        earliest = self.earliest_commit_terms.get(raft.commit_index, 0)
        if raft.term < earliest:
            raise Violation(
                f"leader completeness: {raft.id} commits entry {raft.commit_index} in term {raft.term}, "
                f"but only the leaders from term {earliest} on must have it"
            )

    def _check_covered(self, raft: Raft, index: Index, term: Term) -> None:
        if index > len(self.history) or self.history[index - 1].term != term:
            raise Violation(f"{raft.id}'s log begins after ({index},{term}), which is not committed")

    def _extend(self, raft: Raft, entry: Entry, configuration: Configuration) -> None:
        disks = self._disks
        if not is_quorum(configuration, lambda voter: disks[voter].holds(entry)):
            on_disk = [node_id for node_id, disk in disks.items() if disk.holds(entry)]
            raise Violation(
                f"durability: {raft.id} commits {entry}, which only the disks of {on_disk} hold, "
                f"in {configuration}"
            )
        if entry.time < self.history[-1].time:
            raise Violation(f"the cluster's clock goes back from {self.history[-1].time} at {entry}")
        if entry.kind is EntryKind.COMMAND and entry.data[:1].isdigit():
            if entry.data in self.refused_commands:
                raise Violation(
                    f"a command that was refused ({self.refused_commands[entry.data]}) is committed: {entry}"
                )
            if entry.data in self.committed_commands:
                raise Violation(f"{entry} is committed twice, first at {self.committed_commands[entry.data]}")
            self.committed_commands[entry.data] = entry.index
        elif entry.kind is EntryKind.CONFIGURATION:
            step = decode_configuration(entry.data)
            if not overlaps(self.configurations[-1][1], step):
                raise Violation(f"membership: {step} follows {self.configurations[-1]}")
            if left := {*self.configurations[-1][1].ids} - {*step.ids} - {*step.removed}:
                raise Violation(f"membership: {sorted(left)} are missing from the removed members: {step}")
            self.configurations.append((entry.index, step))
        self.history.append(entry)
        self.commit_terms.append(raft.term)

    def refused(self, command: bytes, how: str) -> None:
        """Record that a client was told that this command is certainly not appended."""
        if command in self.committed_commands:
            raise Violation(f"{command!r} was refused ({how}), but is committed")
        self.refused_commands[command] = how

    # ---- State machines

    def applying(self, member: NodeId, applied: Index, entry: Entry) -> None:
        """Check the next entry of a state machine that has applied everything up to `applied`."""
        if entry.index != applied + 1:
            raise Violation(f"{member} applies entry {entry.index} after {applied}")
        if entry.index > len(self.history) or self.history[entry.index - 1] != entry:
            raise Violation(f"state machine safety: {member} applies {entry}, which is not committed")
        if not self._disks[member].holds(entry):
            raise Violation(f"durability: {member} applies {entry}, which is not on its own disk")

    def applied(self, member: NodeId, machine: Machine, executed: Execution | None) -> None:
        """Check the state after an entry was applied, and the session command that it executed."""
        self._check_digest(member, machine)
        if executed is not None and self.executed.setdefault(executed, machine.index) != machine.index:
            raise Violation(
                f"sessions: {member} executes {executed} at {machine.index}, but it was executed at "
                f"{self.executed[executed]}"
            )

    def installs(self, member: NodeId, machine: Machine) -> None:
        """Check a state machine that was replaced by a snapshot."""
        self.installed += 1
        self._check_digest(member, machine)

    def _check_digest(self, member: NodeId, machine: Machine) -> None:
        if self._digests.setdefault(machine.index, machine.digest) != machine.digest:
            raise Violation(f"state machine safety: {member} has another state at index {machine.index}")

    def snapshot_named(self, member: NodeId, snapshot: Snapshot) -> None:
        """Check a snapshot that a member writes or offers."""
        if not 0 < snapshot.index <= len(self.history):
            raise Violation(f"{member} describes {snapshot}, which has uncommitted entries")
        last = self.history[snapshot.index - 1]
        at = self.configuration_at(snapshot.index)
        if (
            snapshot.term != last.term
            or snapshot.time < last.time
            or (snapshot.configuration_index, snapshot.configuration) != at
        ):
            raise Violation(f"{member} describes {snapshot}, but its last entry is {last} in {at}")

    # ---- Disks and promises

    def written(self, member: NodeId, cut: Sequence[Entry]) -> None:
        """Check that no committed entry was truncated on a member's disk."""
        for entry in cut:
            # A member that does not know the term in which the entry was committed may truncate it for the
            # leader of an earlier term, because its copy did not count for the commit.
            known = entry.index <= len(self.history) and self.history[entry.index - 1] == entry
            if known and self.commit_terms[entry.index - 1] <= self._disks[member].state.term:
                raise Violation(f"durability: {member} truncates {entry}, which is committed")

    def sending(self, message: Message, raft: Raft | None) -> None:
        """Check that what a message promises is already durable."""
        if message.sender not in self._disks:
            return
        match message:
            case AppendEntriesReply(success=True) | InstallSnapshotReply():
                self._check_acknowledgement(message, raft)
            case RequestVoteReply(granted=True):
                self._check_vote(message, message.to)
            case RequestVote():
                # A candidate's own vote counts in its election, and so does the log that it reports.
                self._check_vote(message, message.sender)
            case InstallSnapshot():
                self.snapshot_named(message.sender, message.snapshot)
            case _:
                pass

    def _check_vote(self, message: Message, voted_for: NodeId) -> None:
        other = self.votes.setdefault((message.term, message.sender), voted_for)
        if other != voted_for:
            raise Violation(
                f"election safety: {message.sender} votes for {other} and {voted_for} in term {message.term}"
            )
        state: HardState = self._disks[message.sender].state
        # A later term on the disk is enough, because then the vote of this term can never be cast again.
        if state.term < message.term or (state.term == message.term and state.voted_for != voted_for):
            raise Violation(f"durability: {message} is sent while the disk holds {state}")

    def _check_acknowledgement(
        self, message: AppendEntriesReply | InstallSnapshotReply, raft: Raft | None
    ) -> None:
        disk = self._disks[message.sender]
        index = message.match_index
        if disk.state.term > message.term or index <= disk.covered:
            return
        if disk.last_index < index:
            raise Violation(f"durability: {message} is sent while the disk ends at {disk.last_index}")
        current = raft is not None and raft.term == message.term and raft.log.base_index <= index
        if current and raft is not None and raft.log.term_at(index) != disk.term_at(index):
            raise Violation(f"durability: {message} is sent, the disk has term {disk.term_at(index)} there")

    def delivered(self, message: Message, raft: Raft) -> None:
        """Check after a message that the member follows Figure 2's rules for all servers."""
        if isinstance(message, AppendEntries | InstallSnapshot) and message.term >= raft.term:
            if (
                raft.role is not Role.FOLLOWER
                or raft.leader_id != message.sender
                or raft.term != message.term
            ):
                raise Violation(
                    f"{raft.id} does not follow {message.sender}, the leader of term {message.term}, "
                    f"but {raft.leader_id} in term {raft.term} as a {raft.role.value}"
                )
        elif raft.term < message.term and type(message) in _TERMS_TO_ADOPT:
            raise Violation(f"{raft.id} stays in term {raft.term} after {message}")

    # ---- Reads

    def read_confirmed(self, member: NodeId, committed_before: Index, index: Index) -> None:
        """Check that a read which began when `committed_before` was committed may be served at `index`."""
        if index < committed_before:
            raise Violation(
                f"linearizability: a read at {member} is confirmed at index {index}, but {committed_before} "
                "was committed before it began"
            )


def check_log(raft: Raft) -> None:
    """Check the whole log, which is too slow to do after every step of a long run.

    Raises:
        InvariantViolated: the log or the configuration is inconsistent.
    """
    index, term = 0, 0
    for entry in raft.log.slice(raft.log.first_index, raft.log.last_index):
        if entry.index != index + 1 and index:
            raise InvariantViolated(
                f"member {raft.id:x} has indexes that are not consecutive ({entry.index} follows {index})"
            )
        if entry.term < term:
            raise InvariantViolated(
                f"member {raft.id:x} has a decreasing term in its log (index {entry.index})"
            )
        index, term = entry.index, entry.term
    problem = raft.configuration.problem()
    if raft.log.last_index and problem is not None:
        raise InvariantViolated(f"member {raft.id:x} has an invalid configuration: {problem}")
