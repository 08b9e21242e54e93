"""Tracks each peer's *high-water mark*: the latest term, vote and entry that it is known to have stored.

A member that starts with a stale data directory has lost votes and acknowledgements, but cannot detect that.
The member's peers can detect the loss, because they have seen the terms and indexes in its earlier votes and
acknowledgements. A member always stores a term or an entry durably before it votes or acknowledges. A leader
reports how much of its own log is durable. Each handshake reply includes the connecting member's high-water
mark: the latest term and index seen from that member. The connecting member compares that mark with its own
data, in `oarlock.node.rules.is_stale`.

High-water marks are not persisted, so a stale directory goes undetected if every peer has restarted in the
meantime.
"""

from collections.abc import Callable
from typing import NamedTuple

from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshotReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVoteReply,
)
from oarlock.raft.types import Index, NodeId, Term

MEMBERS_MAX = 256
"""Maximum number of tracked peers: far more than a cluster has."""


class HighWaterMark(NamedTuple):
    """The latest term seen in a peer's messages, with the peer's vote and acknowledged index in that term."""

    term: Term = 0
    index: Index = 0  # type: ignore[assignment]  # hides `tuple.index`
    """The last index that the member has acknowledged."""
    entry_term: Term = 0
    """The term of the entry at that index; 0 if it is not known."""
    voted: bool = False


_NONE = HighWaterMark()


class HighWaterMarks:
    """The high-water marks of one member's peers."""

    def __init__(self) -> None:
        self._known: dict[NodeId, HighWaterMark] = {}

    def of(self, member: NodeId) -> HighWaterMark:
        return self._known.get(member, _NONE)

    def heard(self, messages: list[Message], term: Term, term_at: Callable[[Index], Term | None]) -> None:
        """Record the latest term, vote and acknowledged index of each message's sender.

        Args:
            term: this member's current term. An index that a peer acknowledges in the current term refers to
                an entry in this member's log.
            term_at: returns the term of an entry in this log; None if it was compacted.
        """
        for message in messages:
            kind = message.__class__
            index, voted = 0, False
            if kind is AppendEntriesReply:
                index = message.match_index if message.success else 0  # type: ignore[union-attr]
            elif kind is AppendEntries:
                index = message.stored_index  # type: ignore[union-attr]
            elif kind is InstallSnapshotReply:
                index = message.match_index  # type: ignore[union-attr]
            elif kind is PreVote or (kind is PreVoteReply and message.granted):  # type: ignore[union-attr]
                continue  # its term is that of a future election
            else:
                # A candidate stores its own vote together with its term.
                voted = kind is RequestVoteReply and message.granted  # type: ignore[union-attr]
            known = self._known.get(message.sender, _NONE)
            if message.term > known.term:
                if known is _NONE and len(self._known) == MEMBERS_MAX:
                    del self._known[next(iter(self._known))]
                known = self._known[message.sender] = HighWaterMark(message.term)
            elif message.term < known.term:
                continue
            if voted:
                self._known[message.sender] = known._replace(voted=True)
            elif index > known.index:
                # A leader's own log only grows during its term, so the index is enough.
                entry_term = term_at(index) if kind is not AppendEntries and message.term == term else 0
                if entry_term or not known.entry_term:  # otherwise, the earlier mark is stronger
                    self._known[message.sender] = HighWaterMark(
                        known.term, index, entry_term or 0, known.voted
                    )
