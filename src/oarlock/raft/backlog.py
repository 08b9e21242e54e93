"""Keeps a leader and its followers in contact while entries are backlogged on a slow link.

Messages to a peer share one connection, so a heartbeat would wait behind a large entry for as long as the
entry takes. Two rules make timeouts measure silence instead:

**Small messages overtake.** While a connection has a backlog, the transport sends the messages without
commands on another path (`overtake`). An AppendEntries stays in order, because a follower rejects it if it
lacks the preceding entries, but a `Heartbeat` with its round goes ahead. Leadership is therefore confirmed
as usual, and reads continue.

**Bytes are a sign of life.** A full link may lose the overtaking messages, too. So the transport also
reports a message that is still arriving (`receiving`). The receiver then postpones its timeout, and tells the
sender, who cannot see the progress. Such a report proves no term and no time of sending. It only postpones
campaigning and stepping down, and never grants a lease or confirms a read.

A leader thus survives any link, even if only its own is slow and another member would lead much better. It
cannot tell that from where it is, so if its commits stay slow, it lets another member try (`SlowCommits`).
"""

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from oarlock.raft.messages import (
    AppendEntries,
    ChangeMembership,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    Propose,
)
from oarlock.raft.quorum import agreed
from oarlock.raft.types import Index, NodeId

if TYPE_CHECKING:
    from oarlock.raft.leader_state import LeaderState
    from oarlock.raft.raft import Raft

HEARTBEATS = (Heartbeat, HeartbeatReply)
"""The messages that only exist to overtake. A transport drops them for a peer that does not know them."""
_IN_ORDER = (AppendEntries, InstallSnapshot, Propose, ChangeMembership)
SLOW_TIMEOUTS = 10
"""Once a link has been slow for this many election timeouts, another member should do the work."""
SLOW_FORWARDING_TIMEOUTS = 20
"""The same for a follower's commands. It is longer, so that one large command does not move its client."""
HAND_OVER_TIMEOUTS = 1200
"""A member hands over for that reason at most once in this many election timeouts. If all links are slow, the
leadership therefore settles as soon as it returns to a member."""


class SlowPeriod:
    """A period in which a link is slow again and again. A pause of `SLOW_TIMEOUTS` ends it."""

    def __init__(self, election_timeout: float, timeouts: int = SLOW_TIMEOUTS) -> None:
        self._election_timeout = election_timeout
        self._timeouts = timeouts
        self._latest = -math.inf
        self._seconds = 0.0
        """For how long the link has been slow in this period. Isolated reports add nothing."""

    def note(self, now: float) -> bool:
        """Record that the link is slow now, and return whether this begins a new period."""
        pause, self._latest = now - self._latest, now
        if pause >= SLOW_TIMEOUTS * self._election_timeout:
            self._seconds = 0.0
            return True
        if pause < self._election_timeout:
            self._seconds += pause
        return False

    def persists(self, now: float) -> bool:
        """Whether the link is still slow, and has been for the given number of timeouts in all."""
        timeout = self._election_timeout
        return now - self._latest < timeout and self._seconds >= self._timeouts * timeout


class SlowCommits:
    """Tells a leader when its commits have been waiting for the network for too long.

    One large command is no reason, however long it takes: a later command has to be slow, too.
    """

    def __init__(self, election_timeout: float) -> None:
        self._period = SlowPeriod(election_timeout)
        self._last_index: Index = 0
        """The end of the log when the period began."""
        self._slow_index: Index = 0
        """The latest entry whose commit was slow."""

    def note(self, index: Index, last_index: Index, now: float) -> None:
        """Record that the oldest uncommitted entry has waited for more than an election timeout."""
        if self._period.note(now):
            self._last_index = last_index
        self._slow_index = index

    def persist(self, now: float) -> bool:
        return self._slow_index > self._last_index and self._period.persists(now)


def overtake(messages: Sequence[Message]) -> tuple[list[Message], list[Message]]:
    """Split the messages for a backlogged peer into those that go ahead, and those that stay in order."""
    ahead: list[Message] = [each for each in messages if not isinstance(each, _IN_ORDER)]
    in_order: list[Message] = [each for each in messages if isinstance(each, _IN_ORDER)]
    for each in reversed(in_order):
        if isinstance(each, AppendEntries | InstallSnapshot):
            commit_index = each.commit_index if isinstance(each, AppendEntries) else 0
            return [Heartbeat(each.term, each.sender, each.to, commit_index, each.round), *ahead], in_order
    return ahead, in_order


def delays_quorum(raft: Raft, leading: LeaderState, now: float) -> bool:
    """Whether a leader needs a voter whose link has a backlog. A slow learner or minority delays nothing."""
    since = now - raft.config.election_timeout
    slow = [peer for peer, progress in leading.progress.items() if progress.backlog_at > since]
    fast = {peer: 1 for peer, each in leading.progress.items() if each.heard_at > since and peer not in slow}
    fast[raft.id] = 1
    return any(map(raft.configuration.is_voter, slow)) and not agreed(raft.configuration, fast, 0)


def receiving(raft: Raft, peer: NodeId) -> None:
    """Count a message that is still arriving as a sign of life, and tell its sender."""
    if raft.leading is not None:
        if (progress := raft.leading.progress.get(peer)) is not None:
            progress.active_at = raft.backlog_at = raft.now
            raft.send(Heartbeat(term=raft.term, sender=raft.id, to=peer, commit_index=0, round=0))
    elif peer == raft.presumed_leader:
        raft.timer.leader_active_at = raft.backlog_at = raft.now
        raft.timer.rearm(raft.now, may_stand=raft.may_stand(), stands=False)
        raft.send(HeartbeatReply(term=raft.term, sender=raft.id, to=peer, round=0))
