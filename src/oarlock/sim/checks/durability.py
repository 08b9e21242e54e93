"""Checks that a member's term, vote and acknowledged entries survive a restart.

A member makes these promises:

- By sending any message except PreVote, a member promises never to return to an earlier term.
- By voting, a member promises not to vote for another candidate in that term.
- By acknowledging entries, a member promises that its log is durable up to that index. A leader acknowledges
  its own entries once they are on its disk.

A leader commits an entry once a quorum has acknowledged it. A member's term, vote and acknowledged entries
must therefore survive a restart (dissertation 3.8), unless a later leader overwrote the entries. A lost vote
or entry violates safety only under rare election timings, so the other checkers seldom detect the loss.
`DurabilityChecker` detects a lost vote or entry as soon as the member restarts.

Only the index and term of the last acknowledged entry are checked here; `LogChecker` compares the entries
themselves.
"""

from collections import defaultdict
from collections.abc import Callable

import msgspec

from oarlock.raft import NOBODY, Configuration, Index, NodeId, Raft, Term
from oarlock.raft.messages import (
    AppendEntriesReply,
    InstallSnapshotReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)


class DurableState(msgspec.Struct):
    """The state that one member must keep across restarts: its term, vote and acknowledged entries."""

    term: Term = 0
    """The highest term that the member has reported."""
    vote: NodeId = NOBODY
    vote_term: Term = 0
    index: Index = 0
    """The last index that the member has stored."""
    index_term: Term = 0
    """The term of the entry at `index`."""


class DurabilityChecker:
    """Records the votes and acknowledgements of simulated members, and checks them when a member restarts.

    Args:
        on_violation: called with a description of the violation.
    """

    def __init__(self, on_violation: Callable[[str], None]) -> None:
        self._on_violation = on_violation
        self._promises: defaultdict[str, DurableState] = defaultdict(DurableState)
        self._added: dict[NodeId, Index] = {}
        """For each member, the log index of the configuration entry that added the member."""
        self._voters: frozenset[NodeId] = frozenset()
        """All members that have ever been voters."""

    # ---- Recording promises

    def sent(self, name: str, raft: Raft, message: Message) -> None:
        """Record a message that a member has sent."""
        promise = self._promises[name]
        if message.term > promise.term and not isinstance(message, PreVote):
            # A granted PreVote names the term that the election would have.
            if isinstance(message, PreVoteReply) and message.granted:
                return
            promise.term = message.term
        if isinstance(message, AppendEntriesReply | InstallSnapshotReply):
            # A message from an earlier term was waiting for an fsync, and was valid when it was created.
            if message.term == raft.term and getattr(message, "success", True):
                self._stored(name, promise, raft, message.match_index)
        elif isinstance(message, RequestVoteReply):
            if message.granted:
                self._voted(name, promise, message.term, message.to)
        elif isinstance(message, RequestVote):
            self._voted(name, promise, message.term, message.sender)

    def stored(self, name: str, raft: Raft) -> None:
        """Record that a member's term, vote and log (up to `raft.log.stored_index`) are durable."""
        promise = self._promises[name]
        promise.term = max(promise.term, raft.durable.term)
        if raft.durable.voted_for != NOBODY:
            self._voted(name, promise, raft.durable.term, raft.durable.voted_for)
        self._keep(promise, raft, raft.log.stored_index)

    def truncated(self, name: str, index: Index) -> None:
        """Forget the acknowledgements from `index` on, because a leader has overwritten those entries."""
        promise = self._promises[name]
        if promise.index >= index:
            promise.index = index - 1
            promise.index_term = 0

    def installed(self, name: str, index: Index, term: Term) -> None:
        """Record a durable snapshot that replaces the log."""
        promise = self._promises[name]
        promise.index, promise.index_term = index, term

    def release_learner(self, node_id: NodeId) -> bool:
        """Forget the promises of a member that no quorum has ever included. Return False for any other.

        A leader that still counts on its earlier acknowledgements then fails `configured` or `committed`.
        """
        name = f"n{node_id}"
        if node_id in self._voters or self._promises[name].vote != NOBODY:
            return False
        del self._promises[name]
        return True

    def _voted(self, name: str, promise: DurableState, term: Term, candidate: NodeId) -> None:
        if term == promise.vote_term and candidate != promise.vote:
            self._on_violation(
                f"one vote in a term: {name} votes for n{candidate} in term {term}, after n{promise.vote}"
            )
        if term > promise.vote_term:
            promise.vote_term, promise.vote = term, candidate

    def _stored(self, name: str, promise: DurableState, raft: Raft, index: Index) -> None:
        if index > raft.log.stored_index and raft.log.base_index < index:
            self._on_violation(
                f"durability: {name} acknowledges its log up to {index}, but its disk confirmed it only up "
                f"to {raft.log.stored_index}"
            )
        self._keep(promise, raft, index)

    def _keep(self, promise: DurableState, raft: Raft, index: Index) -> None:
        if index > promise.index:
            promise.index, promise.index_term = index, raft.log.term_at(index) or 0

    def committed(self, name: str, raft: Raft, index: Index) -> None:
        """Check that a quorum has acknowledged everything up to the leader's commit index."""
        for half in (raft.configuration.voters, raft.configuration.outgoing):
            marks = {voter: self._promises[f"n{voter}"].index for voter in half}
            there = sum(1 for mark in marks.values() if mark >= index)
            if half and 2 * there <= len(half):
                told = ", ".join(f"n{voter} up to {mark}" for voter, mark in marks.items())
                self._on_violation(
                    f"durability: {name} leads term {raft.term} and commits up to {index}, which no majority "
                    f"has acknowledged: {told}"
                )

    def configured(self, name: str, configuration: Configuration, index: Index) -> None:
        """Check that a leader makes new members voters only after they catch up (dissertation 4.2.1).

        A member counts as caught up once its log includes the configuration entry that added the member to
        the cluster.
        """
        for node_id in configuration.ids:
            self._added.setdefault(node_id, index)
        for voter in configuration.voters:
            acknowledged = self._promises[f"n{voter}"].index
            if voter not in self._voters and acknowledged < self._added[voter] != index:
                self._on_violation(
                    f"membership: {name} lets n{voter} vote from {index} on, but it has only acknowledged "
                    f"its log up to {acknowledged}, and was added at {self._added[voter]}"
                )
        self._voters |= {*configuration.voters}

    # ---- Checking promises

    def started(self, name: str, raft: Raft) -> None:
        """Check that a restarted member still has its term, its vote and all acknowledged entries."""
        if raft.configuration_index == 1:  # initial members vote without catching up
            self._voters |= {*raft.configuration.voters}
        promise = self._promises[name]
        if raft.term < promise.term:
            self._on_violation(
                f"durability: {name} restarted in term {raft.term}, but had reported term {promise.term}"
            )
        elif raft.term == promise.vote_term and raft.voted_for != promise.vote:
            vote = "nobody" if raft.voted_for == NOBODY else f"n{raft.voted_for}"
            self._on_violation(
                f"durability: {name} restarted with a vote for {vote} in term {raft.term}, but had voted for"
                f" n{promise.vote}"
            )
        log = raft.log
        if promise.index <= log.base_index:
            return
        found = log.term_at(promise.index)
        if found is None:
            self._on_violation(
                f"durability: {name} restarted with a log that ends at {log.last_index}, but had "
                f"acknowledged entries up to {promise.index}"
            )
        elif promise.index_term not in (0, found):
            self._on_violation(
                f"durability: {name} restarted with an entry of term {found} at {promise.index}, where it "
                f"had acknowledged one of term {promise.index_term}"
            )
