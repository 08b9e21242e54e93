"""Decides how long a member holds back its callers' commands, to propose them in fewer batches.

Each member pays for a batch with a message, a write and a reply, which cost far more than a small command.
Callers that wait for their results would otherwise trickle in, each with its own batch. So while several
callers keep a leader busy, their commands wait for two things:

- The commit of the previous batch.
- The next commands of that batch's callers, if the load is *steady*: as many commands are pending at this
  commit as at the one before. Each caller then seems to send a command as soon as it has a result. Commands
  that arrive at random rarely look like that, and gain nothing from the wait.

A leader that runs commands has one batch in flight. If a few of a follower's callers fell out of step, they
would keep a batch of their own for ever, and the others would wait for its commit. So the follower holds such
*stragglers* back until the larger batch is applied, before which the leader would not run them anyway.

Safety does not depend on this module.
"""

import math

from oarlock.raft import Raft
from oarlock.runtime.proposals import Proposals

_SMALL_BATCH = 50
"""Below this many entries, the fixed cost of a message or a transaction exceeds the cost of the entries."""
_SECONDS_MAX = 0.005
"""Limit on each of the two waits, however slow the commit is."""
_COMMITS_MAX = 2
"""The wait for the callers takes at most as long as this many commits."""
_CALLERS_MIN = 4
"""With fewer pending commands, a batch cannot grow enough to make up for the wait."""
_BYTES_MAX = 64 << 10
"""From this size on, the pending commands cost more than their batch."""
_STRAGGLER_SHARE, _STRAGGLER_SECONDS_MAX = 1 / 3, 0.035
"""Stragglers are at most this share of the pending commands, and wait at most this long."""


class Gathering:
    """One member's next batch of commands.

    Attributes:
        deadline: When the batch is proposed at the latest.
    """

    def __init__(self, raft: Raft, proposals: Proposals) -> None:
        self.deadline = -math.inf
        self._raft = raft
        self._proposals = proposals
        self._sent_at = 0.0
        self._last_index = 0
        """The end of the previous batch."""
        self._is_committed = True
        self._pending_at_commit = 0

    def sent(self, now: float) -> None:
        """Note that the queued commands were proposed."""
        self.deadline = now + _SECONDS_MAX
        self._sent_at, self._last_index, self._is_committed = now, self._raft.log.last_index, False
        self._proposals.awaited = 0

    def holds(self, now: float) -> bool:
        """Return whether there are queued commands that should wait. Call this before applying entries."""
        raft, proposals = self._raft, self._proposals
        if raft.leader_id != raft.id:
            return False
        if not self._is_committed and raft.log.commit_index >= self._last_index:
            self._committed(now)
        if not proposals.queued or now >= self.deadline:
            return False
        if proposals.count >= _SMALL_BATCH or proposals.size >= _BYTES_MAX:
            return False
        if proposals.awaited:
            # Until the previous batch is applied, its commands still count as pending.
            return raft.applied_index < self._last_index or proposals.count < proposals.awaited
        return raft.log.commit_index < raft.log.last_index and proposals.count >= _CALLERS_MIN

    def holds_stragglers(self, now: float) -> bool:
        """On a follower whose leader runs commands, return whether the queued ones wait until `deadline`."""
        raft, proposals = self._raft, self._proposals
        if raft.leader_id == raft.id or not _CALLERS_MIN <= proposals.count < _SMALL_BATCH:
            return False
        if proposals.size >= _BYTES_MAX or proposals.has_urgent_queued():
            return False
        if not 0 < proposals.count_queued() <= _STRAGGLER_SHARE * proposals.count:
            return False
        self.deadline = self._sent_at + _STRAGGLER_SECONDS_MAX
        return now < self.deadline

    def _committed(self, now: float) -> None:
        pending = self._proposals.count
        if pending == self._pending_at_commit and _CALLERS_MIN <= pending < _SMALL_BATCH:
            self._proposals.awaited = pending
            self.deadline = now + min(_COMMITS_MAX * (now - self._sent_at), _SECONDS_MAX)
        self._pending_at_commit, self._is_committed = pending, True
