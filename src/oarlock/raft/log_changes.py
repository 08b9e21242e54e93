"""Modifies a member's log, together with all state that is derived from it.

The log determines the current configuration, the cluster time and the pending writes. All modifications go
through this module, which keeps the log and its derived state consistent.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from oarlock.errors import invariant
from oarlock.raft import trace
from oarlock.raft.types import CompactedPrefix, Entry, Index, Snapshot

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def append(raft: Raft, entries: Sequence[Entry]) -> None:
    """Append entries. A configuration entry takes effect immediately, committed or not (4.1)."""
    if not entries:
        return
    raft.log.append(entries)
    raft.clock.note_timestamp(entries[-1].time, raft.now)
    if raft.trace is not None:
        raft.trace(trace.EntriesAppended(raft.id, entries[0].index, entries[-1].index, entries[-1].term))
    if raft.configurations.appended(entries):
        raft.configuration_changed()


def truncate(raft: Raft, index: Index) -> None:
    """Remove the entries from `index` on, because they conflict with the leader's."""
    invariant(raft.leading is None, "a leader never overwrites its own log (3.5)")
    raft.log.truncate(index)
    raft.durable.truncated(index)
    raft.clock.time = 0  # the last timestamp was removed; the leader's next entries bring a new one
    raft.tell(trace.LogTruncated(raft.id, index))
    if raft.configurations.truncated(index):
        raft.configuration_changed()


def replace_by_snapshot(raft: Raft, snapshot: Snapshot) -> None:
    """Discard the log, and restart it after a durable snapshot (5.1)."""
    raft.log.restart(CompactedPrefix(snapshot.index, snapshot.term))
    raft.durable.restarted()
    raft.configurations.restarted(snapshot)
    raft.clock.note_timestamp(snapshot.time, raft.now)
    raft.tell(trace.SnapshotInstalled(raft.id, snapshot.index, snapshot.term))
    raft.configuration_changed()


def commit(raft: Raft, index: Index) -> None:
    """Advance the commit index to `index`. The commit index never decreases."""
    invariant(index <= raft.log.last_index, "only entries of the log can be committed")
    if index > raft.log.commit_index:
        raft.log.commit_index = index
        if raft.trace is not None:
            raft.trace(trace.Committed(raft.id, index))
