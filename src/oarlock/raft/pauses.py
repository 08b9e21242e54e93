"""Tells a paused process from a dead one, so that a busy leader is not replaced by another busy leader.

A process pauses while one of its threads holds the GIL, or while its garbage is collected. Its member then
neither sends nor receives. With `Config.pause_tolerance`, the timeouts that measure a peer's silence stand
still in two cases, both of which the driver reports:

- The peer is paused: its host acknowledges packets, but its process does not answer them (`peer_paused`).
- This member was paused, and so has neither sent heartbeats nor asked whether its peers are paused
  (`was_paused`).

Such silence is *excused*, until the peer's last message is `pause_tolerance` old. An excuse only postpones
campaigning, voting and stepping down. It never grants a lease, confirms a read or makes `Raft.leads` true, so
a wrong report costs time, but not safety.
"""

import math
from typing import TYPE_CHECKING

from oarlock.raft.types import NOBODY, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def silent_peers(raft: Raft, seconds: float, now: float) -> list[NodeId]:
    """Return the peers that this member has been waiting for since `seconds` ago, and would still excuse."""
    silences = {peer: now - heard_at for peer, heard_at in _awaited_peers(raft).items()}
    return [peer for peer, silence in silences.items() if seconds <= silence < raft.config.pause_tolerance]


def peer_paused(raft: Raft, peer: NodeId, now: float) -> None:
    """Excuse all silence of a peer whose process is paused."""
    if peer in _awaited_peers(raft):
        _excuse(raft, peer, math.inf, now)


def was_paused(raft: Raft, seconds: float, now: float) -> None:
    """Do not count the time for which this process was paused against its peers, or against its disk."""
    raft.durable.excuse(seconds, now)
    for peer in _awaited_peers(raft):
        _excuse(raft, peer, seconds, now)


def _awaited_peers(raft: Raft) -> dict[NodeId, float]:
    """Return the peers whose silence can cause an election, each with the time of its last message."""
    if raft.leading is not None:
        return {peer: raft.progress[peer].heard_at for peer in raft.other_voters}
    if raft.leader_id == NOBODY or raft.timer.heard_leader_at == -math.inf:  # The leader is known to be down.
        return {}
    return {raft.leader_id: raft.timer.heard_leader_at}


def _excuse(raft: Raft, peer: NodeId, seconds: float, now: float) -> None:
    """Let the silence of a peer begin up to `seconds` later."""
    latest = min(now, _awaited_peers(raft)[peer] + raft.config.pause_tolerance)
    if raft.leading is None:
        raft.timer.excuse(min(raft.timer.silent_since + seconds, latest))
    else:
        progress = raft.progress[peer]
        progress.excused_until = min(progress.silent_since + seconds, latest)
