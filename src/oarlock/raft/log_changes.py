"""Changes a member's log, together with everything that depends on the log.

The log determines the configuration in effect, the time on the cluster's clock and what has to be written to
disk. No other module changes the log, so these always stay consistent with it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from oarlock.errors import invariant
from oarlock.raft import trace
from oarlock.raft.types import CompactedPrefix, Entry, Index, Snapshot

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def append(raft: Raft, entries: Sequence[Entry]) -> None:
    """Append entries. A configuration among them is in effect from now on, committed or not (4.1)."""
    if not entries:
        return
    raft.log.append(entries)
    raft.clock.stamped(entries[-1].time, raft.now)
    if raft.trace is not None:
        raft.trace(trace.EntriesAppended(raft.id, entries[0].index, entries[-1].index, entries[-1].term))
    if raft.configurations.appended(entries):
        raft.configuration_changed()


def truncate(raft: Raft, index: Index) -> None:
    """Remove the entries from `index` on, because they conflict with the leader's."""
    invariant(raft.leading is None, "a leader never overwrites its own log (3.5)")
    raft.log.truncate(index)
    raft.durable.truncated(index)
    raft.clock.time = 0  # the last stamp was removed; the leader's next entries bring a new one
    raft.tell(trace.LogTruncated(raft.id, index))
    if raft.configurations.truncated(index):
        raft.configuration_changed()


def replace_by_snapshot(raft: Raft, snapshot: Snapshot) -> None:
    """Replace the log by a durable snapshot: the next entry is the one after it (5.1)."""
    raft.log.restart(CompactedPrefix(snapshot.index, snapshot.term))
    raft.durable.restarted()
    raft.configurations.restarted(snapshot)
    raft.clock.stamped(snapshot.time, raft.now)
    raft.tell(trace.SnapshotInstalled(raft.id, snapshot.index, snapshot.term))
    raft.configuration_changed()


def commit(raft: Raft, index: Index) -> None:
    """Advance the commit index to `index`, unless it is already there."""
    invariant(index <= raft.log.last_index, "only entries of the log can be committed")
    if index > raft.log.commit_index:
        raft.log.commit_index = index
        if raft.trace is not None:
            raft.trace(trace.Committed(raft.id, index))
