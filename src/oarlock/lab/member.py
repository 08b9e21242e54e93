"""A simulated member: the production Raft core, a disk that can lose unsynced writes, and a state machine."""

import math
from collections import deque
from collections.abc import Callable, Mapping
from random import Random
from typing import TYPE_CHECKING

import msgspec

from oarlock.errors import InvariantViolated, WireError
from oarlock.lab.safety import INVARIANTS
from oarlock.raft.config import Config
from oarlock.raft.messages import InstallSnapshot, Message
from oarlock.raft.raft import Raft
from oarlock.raft.ready import Ready
from oarlock.raft.types import CompactedPrefix, Entry, EntryKind, HardState, NodeId, StoredSnapshot

if TYPE_CHECKING:
    from oarlock.lab.clients import Clients
    from oarlock.lab.network import Network
    from oarlock.lab.world import World

WRITE_SECONDS = 0.01
SNAPSHOT_SECONDS = 0.1


class Disk(msgspec.Struct):
    """The simulated disk of a member in the lab: the data that survives when the member stops."""

    state: HardState
    entries: list[Entry]
    base: CompactedPrefix = CompactedPrefix()
    snapshot: StoredSnapshot | None = None
    data: dict[str, str] = {}
    """The key-value pairs in the stored snapshot."""

    @property
    def covered(self) -> int:
        """The last index that the snapshot covers; 0 if there is none."""
        return 0 if self.snapshot is None else self.snapshot.snapshot.index

    def write(self, ready: Ready) -> None:
        if ready.hard_state is not None:
            self.state = ready.hard_state
        if ready.install is not None:
            self.base, self.entries = CompactedPrefix(ready.install.index, ready.install.term), []
        if ready.entries:
            del self.entries[ready.entries[0].index - 1 - self.base.index :]
            self.entries.extend(ready.entries)

    def keep(self, stored: StoredSnapshot, data: dict[str, str]) -> None:
        """Store a snapshot, and compact the log if the log contains the snapshot's last entry."""
        self.snapshot, self.data = stored, data
        self._drop_covered(stored)

    def recover(self) -> None:
        """Finish a snapshot installation that a crash interrupted, by dropping the obsolete log entries."""
        if self.snapshot is not None and not self._drop_covered(self.snapshot):
            self.entries = []
            self.base = CompactedPrefix(self.snapshot.snapshot.index, self.snapshot.snapshot.term)

    def _drop_covered(self, stored: StoredSnapshot) -> bool:
        last = CompactedPrefix(stored.snapshot.index, stored.snapshot.term)
        held = last.index - self.base.index
        if held > len(self.entries) or (held > 0 and self.entries[held - 1].term != last.term):
            return False
        if held > 0:
            del self.entries[:held]
            self.base = last
        return True


class Member:
    """One member of the lab's simulated cluster. All methods run at the current virtual time.

    Args:
        members: all members by ID. This member fetches snapshots from them.
    """

    def __init__(
        self,
        world: World,
        network: Network,
        clients: Clients,
        members: Mapping[NodeId, Member],
        node_id: NodeId,
        disk: Disk,
    ) -> None:
        self._world = world
        self._network = network
        self._clients = clients
        self._members = members
        self.id = node_id
        self.disk = disk
        self.raft: Raft | None = None
        self.starts = 0
        """The member's start count, which identifies stale callbacks from before a restart."""
        self.slow_disk = 0.0
        self.data: dict[str, str] = {}
        self._writing: deque[Ready] = deque()
        """`Ready` batches that are not yet on disk, oldest first."""
        self._synced = 0
        """The number of `Ready` batches that are being written; 0 if the disk is idle."""
        self._wakes_at = math.inf
        self._reads: list[tuple[int, int]] = []
        """The reads that wait for their read index to be applied, as (read index, request number)."""

    # ---- Start and stop

    def start(self) -> None:
        world, disk = self._world, self.disk
        self.starts += 1
        self.data = dict(disk.data)
        disk.recover()
        self.raft = Raft(
            Config(id=self.id, **world.settings),
            disk.state,
            tuple(disk.entries),
            random=_TimeoutRandom(lambda: world.random(b"wait %d %d" % (self.id, round(world.now * 1000)))),
            now=world.now,
            applied_index=disk.covered,
            base=disk.base,
            snapshot=disk.snapshot,
            trace=world.traced,
        )
        world.cores[self.id] = self.raft
        world.recorder.started(self.raft, data=dict(self.data), slow_disk=self.slow_disk)
        self.act()

    def stop(self, *, power_cut: bool = False) -> None:
        """Kill the process. A disk write in progress still completes, unless `power_cut` is set."""
        if not power_cut:
            for _ in range(self._synced):
                self.disk.write(self._writing.popleft())
        self.raft = None
        self._world.cores.pop(self.id, None)
        self._writing.clear()
        self._synced = 0
        self._wakes_at = math.inf
        self._reads.clear()
        disk = self.disk
        self._world.recorder.stopped(
            self.id,
            disk.entries,
            disk.base.index,
            term=disk.state.term,
            vote=disk.state.voted_for,
            durable=[disk.state.term, disk.state.voted_for],
            commit=max(disk.state.commit_index, disk.base.index),  # only committed entries are compacted
            applied=disk.covered,
            stored=disk.base.index + len(disk.entries),
            snapshot=disk.covered,
            data=dict(disk.data),
        )
        self._clients.member_stopped(self.id)

    # ---- The driver: see `oarlock.raft.ready`

    def step(self, message: Message) -> None:
        """Deliver a message to the core."""
        if self.raft is not None:
            self.use(lambda raft: raft.step(message, self._world.now))

    def use(self, call: Callable[[Raft], object]) -> None:
        """Call the Raft core, then process the `Ready` batches that it produces."""
        if self.raft is None:
            return
        try:
            call(self.raft)
        except WireError as error:
            self._world.recorder.add("story", self.id, f"n{self.id} rejects a message: {error}.", "")
        except InvariantViolated as error:
            self._invariant_violated(error)
            return
        self.act()

    def act(self) -> None:
        """Process all pending `Ready` batches, then set a timer for the Raft core's next deadline."""
        raft = self.raft
        try:
            while raft is not None and raft is self.raft and (ready := raft.ready()) is not None:
                self._process(raft, ready)
        except InvariantViolated as error:
            self._invariant_violated(error)
        if raft is None or raft is not self.raft:
            return
        if raft.leading is not None and raft.commit_index < raft.log.stored_index:
            self._world.counted(raft)
        self._show(raft)
        if raft.deadline == math.inf:
            return
        due = max(self._world.now, round(raft.deadline, 3))
        if due < self._wakes_at:
            self._wakes_at = due
            self._later(due - self._world.now, lambda: self._wake(due))

    def _process(self, raft: Raft, ready: Ready) -> None:
        network, clients = self._network, self._clients
        for message in ready.messages:
            network.send(message)
        if ready.must_store or self._writing:
            self._writing.append(ready)
            self._write()
        else:
            for message in ready.messages_after_stored:
                network.send(message)
        if ready.install is not None:
            self.data = dict(self.disk.data)
            raft.applied(ready.install.index)
        for entry in ready.committed:
            self._apply(entry)
        if ready.committed:
            raft.applied(ready.committed[-1].index)
        clients.refused(ready)
        self._reads += [(state.index, state.context) for state in ready.reads]
        for index, request in self._reads:
            if index <= raft.applied_index:
                clients.read_done(request, raft.applied_index, self.data)
        self._reads = [read for read in self._reads if read[0] > raft.applied_index]
        if ready.fetch is not None:
            self._fetch(ready.fetch)
        if ready.take_snapshot:
            if self.has_news_for_snapshot:
                self.take_snapshot(raft, SNAPSHOT_SECONDS)
            else:
                raft.snapshots.return_permit(self._world.now)

    def _apply(self, entry: Entry) -> None:
        if entry.kind is EntryKind.COMMAND:
            _, key, value = entry.data.decode().split(" ")
            self.data[key] = value
        self._world.applied(self.id, entry)
        self._clients.applied(self.id, entry)

    def _show(self, raft: Raft) -> None:
        self._world.recorder.poll(raft, data=dict(self.data), slow_disk=self.slow_disk)

    def _invariant_violated(self, error: InvariantViolated) -> None:
        """Stop the member after an invariant violation. Violations require a disabled Raft rule."""
        self._world.broken(INVARIANTS, f"n{self.id} stops: {error}")
        self.stop()

    def _later(self, seconds: float, action: Callable[[], None]) -> None:
        process = self.starts
        self._world.after(seconds, lambda: action() if self.raft and self.starts == process else None)

    # ---- Timer, disk, snapshots

    def _wake(self, due: float) -> None:
        if due == self._wakes_at:
            self._wakes_at = math.inf
            now = self._world.now
            # Times are rounded: a deadline within this millisecond counts as reached.
            self.use(lambda raft: raft.timeout(max(now, min(raft.deadline, now + 0.0005))))
            if self.raft is not None:
                self._world.safety.timed_out(self.raft)

    def _write(self) -> None:
        """Start writing all queued `Ready` batches, unless the disk is busy."""
        if self._writing and not self._synced:
            self._synced = len(self._writing)
            self._later(self.slow_disk or WRITE_SECONDS, self._written)

    def _written(self) -> None:
        count, self._synced = self._synced, 0
        number = 0
        while self._writing and (count > 0 or not self._writing[0].must_store):
            # A Ready with nothing to store completes with the previous write.
            ready = self._writing.popleft()
            number, count = ready.number, count - 1
            self.disk.write(ready)
            for message in ready.messages_after_stored:
                self._network.send(message)
        self._write()
        self.use(lambda raft: raft.stored(number))

    @property
    def has_news_for_snapshot(self) -> bool:
        """Whether the member has applied an entry that its snapshot does not cover."""
        raft = self.raft
        return raft is not None and raft.log.base_index <= raft.applied_index > self.disk.covered

    def take_snapshot(self, raft: Raft, seconds: float) -> None:
        """Write a snapshot within `seconds`. It then replaces the entries that it covers."""
        snapshot = raft.snapshots.describe(raft.applied_index)
        stored, data = StoredSnapshot(snapshot, 1, snapshot.index), dict(self.data)
        if seconds:
            self._later(seconds, lambda: self._taken(stored, data))
        else:
            self._taken(stored, data)

    def _taken(self, stored: StoredSnapshot, data: dict[str, str]) -> None:
        def report(raft: Raft) -> None:
            raft.snapshots.taken(stored, self._world.now)
            # A server keeps recent entries in memory for slow followers. Here, that would hide the snapshot.
            raft.log.compact(stored.snapshot.index)
            raft.configurations.compacted(stored.snapshot.index)
            raft.snapshots.return_permit(self._world.now)

        if stored.snapshot.index > self.disk.covered:
            self.disk.keep(stored, data)
        self.use(report)

    def _fetch(self, message: InstallSnapshot) -> None:
        """Fetch the snapshot that the leader's InstallSnapshot request refers to."""
        source, process = self._members[message.holder], self.starts
        held, data = source.disk.snapshot, dict(source.disk.data)
        has_it = source.raft is not None and held is not None and held.snapshot == message.snapshot

        def arrives(there: bool) -> None:
            if self.raft is not None and self.starts == process:
                self._fetched(message, data if there and has_it else None)

        content = {"snapshot": [message.snapshot.index, message.snapshot.term], "data": data}
        self._network.send_snapshot(source.id, self.id, content, arrives)

    def _fetched(self, message: InstallSnapshot, data: dict[str, str] | None) -> None:
        """Install a fetched snapshot. `data` is None if the snapshot transfer failed."""
        now = self._world.now
        if data is None:
            self.use(lambda raft: raft.snapshots.fetch_failed(now))
            return
        stored = StoredSnapshot(message.snapshot, message.size, message.checksum)
        if stored.snapshot.index > self.disk.covered:
            self.disk.keep(stored, data)
        self.use(lambda raft: raft.snapshots.fetched(stored, now))


class _TimeoutRandom(Random):
    """Random numbers for election timeouts, derived from the lab's seed, the member and the time."""

    def __init__(self, draw: Callable[[], float]) -> None:
        super().__init__(0)
        self._draw = draw

    def random(self) -> float:
        return self._draw()
