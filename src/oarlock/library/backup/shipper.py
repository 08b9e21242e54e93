"""`LogShipper`: writes the committed log to the location of the backups, in pieces.

Every member keeps what it has applied until one of them reports that the store has it. They take their turns
a fraction of the interval apart, so usually the same one writes, and any other can take over. Turns only save
work: pieces may overlap. A member lists the pieces once, when it starts.

If no member has the entries that follow the last piece, or other code runs the commands from now on, a
restore cannot get past that point. The pieces then go on after it, and a backup is due at once.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from oarlock.host.clock import monotonic
from oarlock.library.backup import log_tail
from oarlock.library.backup.catalog import Listed
from oarlock.library.backup.log_tail import LogTail
from oarlock.library.backup.pieces import ListedPiece, folder_of
from oarlock.library.backup.store import BackupStore
from oarlock.library.backup.turns import in_turn, last_command
from oarlock.library.backup.writers import code_number, writer_of
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.node.history import landmark_at, landmark_of
from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime
from oarlock.wire.handshake import Landmark

_log = logging.getLogger("oarlock.library")

GRACE_SECONDS_MIN = 10.0
"""A piece may take one more interval, but at least this long, before it is overdue."""
_TURNS = 0.8
"""All turns lie within this part of an interval, so that a write waits for less than two."""
_RETRY_SECONDS_MAX = 5.0
_RELIST_SECONDS = 60.0
"""The time between two listings while the pieces are another cluster's."""
_WAITING_MAX = 1000


class ShippedExtent(msgspec.Struct, frozen=True):
    """How far the pieces go.

    Attributes:
        gap: The index that a backup needs, for a restore to get from it to `index`.
        code, code_until: The latest code that has run commands, and the end of its last piece.
    """

    index: int = 0
    gap: int = 0
    code: int = 0
    code_until: int = 0

    def after(self, piece: ListedPiece) -> ShippedExtent:
        if piece.last <= self.index:
            return self
        gap = max(self.gap_for(piece.code), piece.first - 1 if piece.first > self.index + 1 else 0)
        code = (piece.code, piece.last) if piece.code else (self.code, self.code_until)
        return ShippedExtent(piece.last, gap, *code)

    def gap_for(self, code: int) -> int:
        """Return the index that a backup needs if some code runs the next commands."""
        return max(self.gap, self.code_until) if code not in (0, self.code) else self.gap

    def merged(self, other: ShippedExtent) -> ShippedExtent:
        further = other if other.index > self.index else self
        return msgspec.structs.replace(further, gap=max(self.gap, other.gap))


class Shipped(msgspec.Struct, frozen=True, tag="log-shipped"):
    """An out-of-band message that follows each piece."""

    history: int
    reach: ShippedExtent


class LogShipper:
    """One member's part in shipping the log. Create it before the member applies its first entry.

    Args:
        seconds: The interval.
        newest: Returns the backup that the pieces continue, if there is one.

    Attributes:
        conflict: Says that the location has the pieces of a copy of this cluster, or "".
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: CheckedMachine,
        location: str,
        seconds: float,
        newest: Callable[[], Listed | None],
    ) -> None:
        self._runtime, self._machine, self._seconds, self._newest = runtime, machine, seconds, newest
        self._store = BackupStore(location)  # The schedule's may be busy with a backup for a long time.
        self._tail = LogTail(runtime.raft.log)
        self._reach, self._history = ShippedExtent(), 0
        self._listed_at: float | None = None
        self._waiting: deque[tuple[int, float]] = deque()
        """The indexes of commands that the store lacks, each with the time at which it was noticed."""
        self._gap_since = math.inf
        self._problem = self._logged = self.conflict = ""
        self._conflict_since = math.inf
        self._foreign: set[ListedPiece] = set()
        """The pieces that `conflict` is about. They stay foreign after a backup, and after a compaction."""
        self._keeps_entries = False
        machine.on_applied.append(self._tail.add)
        subscribe(runtime, Shipped, self._hear)

    def _hear(self, sender: NodeId, message: Shipped) -> None:
        if self._follow_history() and message.history == self._history:
            self._reach = self._reach.merged(message.reach)

    def _follow_history(self) -> Listed | None:
        """Return the newest backup. The pieces begin anew once a history ID replaces a provisional one."""
        if (newest := self._newest()) is not None and newest.history != self._history:
            self._history, self._listed_at = newest.history, None
            self._reach = ShippedExtent(newest.log_index)
        return newest

    @property
    def gap(self) -> int:
        """The index that a backup needs, because no restore gets past it from an earlier one."""
        tracker = self._machine.tracker
        if not (tracker.tenure.build and tracker.is_in_force):
            return self._reach.gap
        return self._reach.gap_for(code_number(writer_of(self._machine), tracker.tenure))

    @property
    def needs_backup(self) -> bool:
        return (newest := self._follow_history()) is not None and self.gap > newest.log_index

    @property
    def has_hole(self) -> bool:
        """Whether commands wait that this member cannot ship without a gap."""
        return bool(self._waiting) and not self._tail.has_all_after(self._reach.index)

    def overdue(self) -> float:
        """Return for how long a restore would have lost more than the interval allows."""
        since = min(self._gap_since, self._waiting[0][1] + self._seconds if self._waiting else math.inf)
        since += max(self._seconds, GRACE_SECONDS_MIN)
        return max(monotonic() - min(since, self._conflict_since), 0.0)

    def describe(self) -> str:
        """Return why the log is not being shipped, or ""."""
        if self._problem or self.conflict or not self.overdue():
            return self._problem
        if self._newest() is None or self.needs_backup:
            return (
                "the shipped log needs a new backup, which is still being written, or no member can take it"
            )
        return "the log is not being shipped: the store is slow, or no member has a state that it trusts"

    @contextmanager
    def keeping_entries(self) -> Iterator[None]:
        """Keep the entries for `landmark`, even if they are shipped meanwhile."""
        self._keeps_entries = True
        try:
            yield
        finally:
            self._keeps_entries = False

    def landmark(self, index: int) -> Landmark | None:
        entry = self._tail.entry(index)
        return landmark_at(self._runtime.raft.log, index) if entry is None else landmark_of(entry)

    def update(self) -> None:
        """Note which commands wait, and since when. Call this several times in each interval."""
        self._gap_since = min(self._gap_since, monotonic()) if self.needs_backup else math.inf
        waiting, shipped = self._waiting, self._reach.index
        while waiting and waiting[0][0] <= shipped:
            waiting.popleft()
            self._problem = ""  # Another member may have shipped it.
        changed = max(last_command(self._machine.adapter), self._tail.skipped if self._history else 0)
        if changed > (waiting[-1][0] if waiting else shipped) and len(waiting) < _WAITING_MAX:
            waiting.append((changed, monotonic()))
        if not self._keeps_entries:
            self._tail.drop(shipped)

    async def run(self, tick: float) -> None:
        """Ship the log until cancelled. No failure stops the member."""
        try:
            while True:
                await asyncio.sleep(tick)
                try:
                    if (newest := self._follow_history()) is not None and self._needs_listing():
                        await self._list(newest)
                    if self._has_turn():
                        await self.ship()
                except Exception as error:
                    if str(error) != self._logged:
                        _log.warning("the log cannot be shipped, which is retried: %s", error)
                    self._problem = self._logged = str(error)
                    await asyncio.sleep(min(self._seconds / 2, _RETRY_SECONDS_MAX))
        finally:
            self._store.close()

    def _needs_listing(self) -> bool:
        return self._listed_at is None or bool(
            self.conflict and monotonic() > self._listed_at + _RELIST_SECONDS
        )

    def _has_turn(self) -> bool:
        self.update()
        if not self._waiting:
            return False
        members = in_turn(self._runtime)
        place = (members.index(self._runtime.node_id) / len(members) + self.has_hole) / 2
        is_filling = self._tail.size > log_tail.BYTES_MAX * (1 + 4 * place) / 8 and not self._keeps_entries
        return is_filling or monotonic() >= self._waiting[0][1] + self._seconds * (1 + _TURNS * place)

    async def _list(self, newest: Listed) -> None:
        runtime, store = self._runtime, self._store
        after = min([newest.log_index, *(each.last - 1 for each in self._foreign)])
        pieces = await store.call(store.pieces_after, newest._replace(log_index=after))
        if any(each.last > runtime.commit_index for each in pieces):
            await runtime.configuration_barrier()
        reach, foreign = ShippedExtent(newest.log_index), list[ListedPiece]()
        for each in pieces:
            if self._is_foreign(each):
                foreign.append(each)
            else:
                reach = reach.after(each)
        self._foreign = set(foreign)
        conflict = f"{store.path_of(foreign[0].path)} has entries that this cluster lacks" if foreign else ""
        if conflict and not self.conflict:
            _log.warning(
                "%s: it has gone back to older disks, or a copy of its disks has run. Stop that copy, and "
                "move its pieces away",
                conflict,
            )
        if newest.history == self._history:
            self._reach, self._listed_at, self.conflict = self._reach.merged(reach), monotonic(), conflict
            self._conflict_since = min(self._conflict_since, monotonic()) if conflict else math.inf
            self._problem = ""

    def _is_foreign(self, piece: ListedPiece) -> bool:
        if piece.last > self._runtime.commit_index:
            return True
        own = landmark_at(self._runtime.raft.log, piece.last)
        return own.checksum != piece.checksum if own and own.checksum else piece in self._foreign

    async def ship(self) -> None:
        """Write what this member has applied, and the store lacks. Raises `OarlockError`."""
        runtime, machine, tail = self._runtime, self._machine, self._tail
        newest = self._follow_history()
        self.update()
        # The results of a member that is in doubt would stop a restore.
        is_sound = not (runtime.is_faulty or runtime.raft.unverified) and tail.last >= machine.replay.last
        if newest is None or not (self._waiting and is_sound):
            return
        if self._listed_at is None:
            await self._list(newest)
        end, writer = tail.last, writer_of(machine)
        while self._reach.index < end and newest.history == self._history:
            if (piece := tail.piece_after(self._reach.index, newest.history, writer)) is None:
                return
            first, last = piece.entries[0].index, landmark_of(piece.entries[-1])
            code = (
                code_number(writer, machine.tracker.tenure) if last_command(machine.adapter) >= first else 0
            )
            listed = ListedPiece(first, last.index, last.checksum, code, folder_of(newest))
            await self._store.call(self._store.add_piece, listed, piece)
            if newest.history == self._history:
                self._reach, self._logged = self._reach.after(listed), ""
                if runtime.is_running:
                    send(runtime, Shipped(self._history, self._reach), runtime.others)
            self.update()

    def close(self) -> None:
        self._store.close()
