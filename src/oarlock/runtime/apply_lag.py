"""`ApplyLag`: tells a leader which of its followers have a backlog to apply.

Raft only knows what a follower has stored. A member that returns stores its backlog much faster than it
applies it, and could not serve as the leader in between. Followers report their applied index instead of a
verdict, because they cannot know what they have missed. Only transfers depend on this, and no election does.
"""

from collections import deque
from collections.abc import Mapping

from oarlock.raft import Index, NodeId, Raft

_GRACE_SECONDS = 1.0
"""How long a follower may take to apply an entry and to report that, once it can know of the commit."""


class ApplyLag:
    """Keeps `Raft.apply_lag` up to date."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._commits: deque[tuple[float, Index]] = deque()
        """The recent commit indexes with their times. Every follower should have applied the first."""

    def update(self, applied: Mapping[NodeId, Index | None], now: float) -> None:
        """Compare the followers with the commit index of a moment ago. Call this several times a second.

        Args:
            applied: The reported indexes. A follower without one may have just started, and so counts as
                behind. One that has reported None is judged by what it has stored.
        """
        raft, commits = self._raft, self._commits
        commits.append((now, raft.commit_index))
        while len(commits) > 1 and commits[1][0] <= now - _GRACE_SECONDS - raft.config.heartbeat_interval:
            commits.popleft()
        _, due = commits[0]
        raft.apply_lag = {}
        # A follower keeps the table, too, or it would take all members for ready just after its election.
        for peer in (each for each in raft.configuration.ids if each != raft.id):
            if (reached := applied.get(peer, 0)) is None:
                reached = raft.progress[peer].match_index if peer in raft.progress else 0
            if reached < due:
                raft.apply_lag[peer] = due - reached
