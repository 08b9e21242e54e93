"""`Drain`: lets a member with a database stop without statements in its log that it has not applied.

The next start may bring another SQLite, which would compute other rows from them. Under load, a follower
always has such entries, because it stores an entry before it learns of its commit. And the last leader would
log a batch that nobody commits until after the restart.

So a stopping member tells the others. The leader then logs no statements until that member knows of all
commits and has left, which takes about a round trip. It logs none afterwards either, unless a quorum remains.
The calls wait in the `Sequencer` as usual.

If all members stop at once, the leadership changes meanwhile, and no quorum may remain for a new leader to
learn of the last commits. So each notice names an entry that its sender knows to be committed, and a member
adopts those commits as it leaves. A leader also stays until it has told its followers.

Raft's safety does not depend on any of the waits, and each ends by itself.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS
from oarlock.machine.backends.entries import EXECUTED_PREFIX
from oarlock.raft import Index, NodeId, Raft
from oarlock.raft.leader_state import LeaderState
from oarlock.raft.quorum import VoteResult, vote_result
from oarlock.raft.types import NOBODY, EntryKind, Term
from oarlock.runtime.out_of_band import OutOfBandChannel
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.settings import Host

_POLL_SECONDS = 0.005
_DRAIN_TIMEOUTS = 1.0
"""For how many election timeouts a member waits for the commits."""
_NOTICE_TIMEOUTS = 0.5
"""For how many election timeouts a notice counts, and a member's last messages may follow it."""
_LAG_ENTRIES_MAX = 4096
"""A member that lacks more entries does not keep the leader waiting. It gets a snapshot later."""
_APPLY_SECONDS = 10.0
"""How long a stopping member goes on applying a backlog."""


class Commit(msgspec.Struct, frozen=True):
    """Identifies a committed entry."""

    index: Index
    term: Term
    known_in: Term
    """A term in which the entry had been committed, which may be later than its own."""


class Stopping(msgspec.Struct, frozen=True, tag="draining"):
    """A member's notice that it is about to stop. It is repeated until the member leaves."""

    commit: Commit


class LogEnd(msgspec.Struct, frozen=True, tag="log end"):
    """The leader's answer, with an index after which it has logged no statements."""

    term: Term
    index: Index


class Left(msgspec.Struct, frozen=True, tag="drained"):
    """The last message of a stopping member."""

    commit: Commit


_MESSAGES: Any = Stopping | LogEnd | Left


class Drain:
    """One member's part in its own stop, and in those of the others."""

    def __init__(self, raft: Raft, host: Host, channel: OutOfBandChannel) -> None:
        self._raft, self._host, self._channel = raft, host, channel
        self._decode = msgpack_decoder(_MESSAGES).decode
        self._is_stopping = False
        self._log_end: LogEnd | None = None
        self._noticed_at: dict[NodeId, float] = {}
        self._left_at: dict[NodeId, float] = {}
        self._commits: dict[NodeId, Commit] = {}
        channel.listeners.append(self._receive)

    def _receive(self, sender: NodeId, data: bytes) -> None:
        with suppress(*DECODE_ERRORS):  # Most messages are meant for another listener.
            message = self._decode(data)
            if sender in self._raft.configuration.ids:
                self._handle(sender, message)

    def _handle(self, sender: NodeId, message: Stopping | LogEnd | Left) -> None:
        raft = self._raft
        if isinstance(message, LogEnd):
            self._log_end = message
        elif isinstance(message, Left):
            self._commits[sender] = message.commit
            self._noticed_at.pop(sender, None)
            self._left_at[sender] = self._host.clock()
        else:
            self._commits[sender] = message.commit
            self._noticed_at[sender] = self._host.clock()
            if raft.leading is not None:
                raft.leading.awaited_by(sender, raft.log.last_index)
                self._channel.send(msgspec.msgpack.encode(LogEnd(raft.term, raft.log.last_index)), [sender])
        self._host.wake()

    # ---- On the leader

    def holds_calls(self, now: float) -> bool:
        """Whether this member leads, and must log no statements for now."""
        leading = self._raft.leading
        if leading is None or not (self._is_stopping or self._noticed_at or self._left_at):
            return False
        seconds = _NOTICE_TIMEOUTS * self._raft.config.election_timeout
        self._noticed_at = {peer: at for peer, at in self._noticed_at.items() if now < at + seconds}
        self._left_at = {
            peer: at
            for peer, at in self._left_at.items()
            if peer in leading.progress and self._heard_at(leading, peer) <= at + seconds
        }
        if self._is_stopping or self._noticed_at:
            return True
        return bool(self._left_at) and not self._has_quorum(leading, now)

    def _heard_at(self, leading: LeaderState, peer: NodeId) -> float:
        """Return when a peer has last answered. A new leader assumes that all have just done so."""
        progress = leading.progress[peer]
        return progress.heard_at if progress.match_index else float("-inf")

    def _has_quorum(self, leading: LeaderState, now: float) -> bool:
        raft = self._raft
        present = {
            peer: peer not in self._left_at and now - progress.active_at < raft.config.election_timeout
            for peer, progress in leading.progress.items()
        }
        return vote_result(raft.configuration, present | {raft.id: True}) is VoteResult.WON

    # ---- On the member that stops

    async def learn_commits(self, is_sound: Callable[[], bool]) -> None:
        """Wait until no statement in the log is uncommitted. The caller then has to stop receiving."""
        raft, clock = self._raft, self._host.clock
        self._is_stopping = True
        deadline = clock() + _DRAIN_TIMEOUTS * raft.config.election_timeout
        while is_sound() and not self._is_far_behind() and clock() < deadline:
            self._tell_others(Stopping(self._known_commit()))
            if (leading := raft.leading) is not None:
                for peer in leading.progress:
                    leading.awaited_by(peer, raft.log.last_index)
                self._host.wake()
            await asyncio.sleep(_POLL_SECONDS)
            if self._may_leave():
                break
        commit = self._known_commit()
        self._tell_others(Left(commit))
        if is_sound():
            raft.adopt_commit(commit.index, commit.term, commit.known_in)
            self._host.wake()

    def _known_commit(self) -> Commit:
        """Return the last entry of the log that this member or a stopping peer knows to be committed."""
        log = self._raft.log
        proven = (log.shared_with(each.index, each.term) for each in self._commits.values())
        index = max([log.commit_index, *proven])
        known_in = max([self._raft.term, *(each.known_in for each in self._commits.values())])
        return Commit(index, log.term_at(index) or 0, known_in)

    def _is_far_behind(self) -> bool:
        lag = 0 if self._log_end is None else self._log_end.index - self._raft.log.last_index
        return lag > _LAG_ENTRIES_MAX or self._raft.snapshots.fetching is not None

    def _may_leave(self) -> bool:
        """Whether this member knows of all commits, and no other one needs it to learn of them."""
        raft, end = self._raft, self._log_end
        if self._has_statements(self._known_commit().index, raft.log.last_index):
            return False
        if raft.leading is not None:
            return self._has_told_followers(raft.leading)
        if raft.leader_id == NOBODY:
            return True
        if end is not None and end.term == raft.term:
            return raft.log.last_index >= end.index
        has_left_at = self._left_at.get(raft.leader_id)
        return has_left_at is not None and raft.timer.contact_at <= has_left_at

    def _has_told_followers(self, leading: LeaderState) -> bool:
        """Whether each follower that is still there has the committed entries, and was sent their commit."""
        raft = self._raft
        recently = self._host.clock() - raft.config.election_timeout
        for peer, progress in leading.progress.items():
            has_left = peer in self._left_at and self._left_at[peer] > recently
            is_silent = progress.active_at <= recently
            is_told = min(progress.match_index, progress.commit_sent) >= raft.commit_index
            if not (has_left or is_silent or is_told):
                return False
        return True

    async def apply_commits(self, is_sound: Callable[[], bool]) -> None:
        """Wait until the statements that are committed have been applied."""
        raft, clock = self._raft, self._host.clock
        deadline = clock() + _APPLY_SECONDS
        while is_sound() and clock() < deadline:
            if not self._has_statements(raft.applied_index, raft.commit_index):
                break
            await asyncio.sleep(_POLL_SECONDS)

    @property
    def has_applied_all(self) -> bool:
        """Whether the log has no statements that this member has not applied."""
        return not self._has_statements(self._raft.applied_index, self._raft.log.last_index)

    def _has_statements(self, after: Index, last: Index) -> bool:
        log = self._raft.log
        entries = map(log.entry, range(max(after, log.base_index) + 1, last + 1))
        return any(
            each.kind is EntryKind.COMMAND and each.data.startswith(EXECUTED_PREFIX, TAG_BYTES)
            for each in entries
        )

    def _tell_others(self, message: Stopping | Left) -> None:
        others = [each for each in self._raft.configuration.ids if each != self._raft.id]
        self._channel.send(msgspec.msgpack.encode(message), others)
