"""Loads the log and the newest snapshot when a member starts, and makes them consistent.

Log and snapshot are written separately, so after a crash one may be ahead of the other:

- If the log ends before the snapshot, or has another term at the snapshot's index, the log is reset to start
  after the snapshot. The log can lag behind the snapshot if the power failed after a received snapshot became
  durable, but before the log was reset.
- If there is a gap between the snapshot and the first entry of the log, entries have been lost, and recovery
  fails.

If the state machine is empty, or lacks entries that were removed from the log, it is restored from the
snapshot. A log may have left out later entries too, to save memory. Those are applied from its files, before
the core starts. The core gets them after all if they are for another build, or if the member may not write a
snapshot yet.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any

import msgspec

from oarlock.errors import DataLost, IncompatibleCode, StorageError, UsageError, with_code
from oarlock.host.pauses import activity
from oarlock.machine.ports import Chunks, Command, InThread, Machine, TakesLong, UnreadableSnapshot
from oarlock.raft import Configuration, Entry, HardState, Index, bootstrap
from oarlock.raft.types import (
    COMMAND,
    NOBODY,
    CompactedPrefix,
    Recovered,
    SkippedEntries,
    Snapshot,
    StoredSnapshot,
)
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.ports import LogStorage, SnapshotStorage
from oarlock.runtime.proposals import TAG_BYTES, settle
from oarlock.runtime.standby import Standby


class InitialState(msgspec.Struct, frozen=True, gc=False):
    """The state with which a member's core starts, as recovered from its log and its newest snapshot."""

    hard_state: HardState
    entries: Sequence[Entry]
    base: CompactedPrefix
    snapshot: StoredSnapshot | None
    applied_index: Index = 0
    """The last entry that the state machine has applied; at least `base.index`."""
    configurations: Sequence[Entry] = ()
    """Configuration entries up to `base` that are still on the disk."""
    bytes_before: int = 0
    """Size of the entries up to `base` that no snapshot covers."""
    unreadable: IncompatibleCode | None = None
    """Why the state machine lacks the state at `applied_index`. The member must then apply nothing."""


async def recover(
    log: LogStorage,
    snapshots: SnapshotStorage | None,
    machine: Machine,
    abilities: Abilities,
    initial: Configuration | None,
    in_thread: InThread,
    is_kept: Callable[[StoredSnapshot], bool] | None = None,
) -> InitialState:
    """Load log and snapshot, make them consistent, and restore the state machine if necessary.

    Args:
        initial: the configuration with which to bootstrap the cluster if nothing is stored. If `initial` is
            None, a member with an empty log waits until a leader sends it the log.
        is_kept: for `DiskSnapshots` only. It returns whether the state machine has the data of a snapshot on
            its disk already. The caller then has to check the snapshot's file.

    Raises:
        StorageError: the stored data cannot be used. The message names the file and the problem.
        UsageError: the storage does not belong to an initial member.
    """
    recovered = log.load()
    arguments = () if is_kept is None else (is_kept,)
    stored = None if snapshots is None else await in_thread(snapshots.load, *arguments)
    if stored is None and not recovered.entries and not recovered.base.index:
        return await _first_start(log, recovered, initial)
    if stored is None:
        if recovered.base.index:
            raise DataLost(
                f"the log starts after index {recovered.base.index}, and there is no snapshot of the earlier "
                "entries"
            )
        start = _starting_point(recovered, recovered.hard_state, None)
        return msgspec.structs.replace(start, applied_index=machine.applied_index)
    start = await _reconcile(log, recovered, stored)
    # An empty state machine is restored faster from the snapshot, even if the log has all entries.
    index = machine.applied_index
    if index < start.base.index or index == 0:
        return await _restore(log, snapshots, machine, abilities, start, stored.snapshot, in_thread)
    return msgspec.structs.replace(start, applied_index=index)


async def _restore(
    log: Any,
    snapshots: SnapshotStorage | None,
    machine: Machine,
    abilities: Abilities,
    start: InitialState,
    snapshot: Snapshot,
    in_thread: InThread,
) -> InitialState:
    """Install a snapshot, and apply the committed entries after it that are only on the disk."""
    start = msgspec.structs.replace(start, applied_index=max(snapshot.index, start.base.index))
    try:
        await _install(snapshots if abilities.can_restore else None, machine, snapshot.index, in_thread)
    except UnreadableSnapshot as error:
        return msgspec.structs.replace(start, unreadable=error)
    if not (left_out := range(snapshot.index + 1, start.base.index + 1)):
        return start
    standby = abilities.standby
    try:
        is_complete = await _replay(log.read_entries(left_out), machine, standby, in_thread)
    except IncompatibleCode as error:
        return msgspec.structs.replace(start, unreadable=error)
    if is_complete and (standby is None or standby.may_snapshot):
        return start
    # A member can only stand by before entries that the core has. And if it can write no snapshot, its
    # followers may need every entry after this one.
    entries = await in_thread(list, chain.from_iterable(log.read_entries(left_out)))
    base = CompactedPrefix(snapshot.index, snapshot.term)
    return InitialState(
        start.hard_state, [*entries, *start.entries], base, start.snapshot, machine.applied_index
    )


async def _replay(
    batches: Iterator[list[Entry]], machine: Machine, standby: Standby | None, in_thread: InThread
) -> bool:
    """Apply entries until the member has to stand by, and return whether it has applied all of them."""
    while entries := await in_thread(next, batches, None):
        while entries:
            count = len(entries) if standby is None else standby.admit(entries)
            if not count:
                return False
            await _apply(machine, entries[:count], in_thread)
            del entries[:count]
    return True


def commands_in(entries: Sequence[Entry]) -> list[Command]:
    """Return the commands among some entries, for which no caller waits."""
    return [
        Command(each.index, each.term, each.data[TAG_BYTES:], None, each.time)
        for each in entries
        if each.kind is COMMAND
    ]


async def _apply(machine: Machine, entries: Sequence[Entry], in_thread: InThread) -> None:
    try:
        machine.apply(commands_in(entries), entries[-1].index)
    except TakesLong as long:
        await long.beside(in_thread)


async def _first_start(log: LogStorage, recovered: Recovered, initial: Configuration | None) -> InitialState:
    if initial is None:
        return InitialState(recovered.hard_state, (), CompactedPrefix(), None)
    if recovered.hard_state.term:
        raise UsageError("the storage has a term but no log: it does not belong to an initial member")
    hard_state, entries = bootstrap(initial)
    await _append(log, hard_state, entries, None)
    return InitialState(hard_state, entries, CompactedPrefix(), None)


async def _reconcile(log: LogStorage, recovered: Recovered, stored: StoredSnapshot) -> InitialState:
    """Make the log consistent with the newest snapshot."""
    index, term = stored.snapshot.index, stored.snapshot.term
    hard_state = recovered.hard_state
    if recovered.includes(stored.snapshot):
        known = msgspec.structs.replace(hard_state, commit_index=max(hard_state.commit_index, index))
        return _starting_point(recovered, known, stored)
    # The snapshot may have become durable before the term of the leader that sent it.
    voted_for = hard_state.voted_for if hard_state.term >= term else NOBODY
    hard_state = HardState(max(hard_state.term, term), voted_for, index)
    base = CompactedPrefix(index, term)
    await _append(log, hard_state, (), base)
    return InitialState(hard_state, (), base, stored)


def _starting_point(
    recovered: Recovered, hard_state: HardState, stored: StoredSnapshot | None
) -> InitialState:
    """Return the initial state for a recovered log that needs no reset."""
    skipped = recovered.left_out or SkippedEntries(recovered.base)
    start = InitialState(hard_state, recovered.entries, skipped.last, stored)
    return msgspec.structs.replace(start, configurations=skipped.configurations, bytes_before=skipped.bytes)


async def _install(
    snapshots: SnapshotStorage | None, machine: Machine, index: Index, in_thread: InThread
) -> None:
    if snapshots is None:
        why = (
            f"there is a snapshot up to index {index}, but this state machine cannot be restored from it: "
            "it needs both `snapshot` and `restore`"
        )
        raise with_code(StorageError(why), "cannot_restore")
    machine.install(await in_thread(prepare, snapshots, machine, index), index)


def prepare(
    snapshots: SnapshotStorage, machine: Machine, index: Index, abandoned: Callable[[], bool] = lambda: False
) -> Any:
    """Return a stored snapshot in the form that `Machine.install` takes.

    This function blocks, so call it in a worker thread.

    Args:
        abandoned: returns whether the snapshot is no longer needed. Called for each chunk.

    Raises:
        StorageError: the storage or the state machine failed, or the snapshot was abandoned.
    """

    def chunks() -> Iterator[bytes]:
        for chunk in snapshots.chunks(index):
            if abandoned():
                raise StorageError("the snapshot is no longer needed")
            yield chunk

    with activity("loading"):
        return machine.prepare(Chunks(chunks))


async def _append(
    log: LogStorage, hard_state: HardState, entries: Sequence[Entry], base: CompactedPrefix | None
) -> None:
    durable: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    log.append(hard_state, entries, partial(settle, durable, None), base)
    await durable
