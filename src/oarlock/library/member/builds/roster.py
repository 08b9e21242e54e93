"""`Roster`: tells the members about each other's builds, and who has the state."""

from __future__ import annotations

import math
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.build_rules import Condition, Report
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.raft import NodeId
from oarlock.raft.types import StoredSnapshot
from oarlock.runtime.peer_table import PeerTable


class Announcement(msgspec.Struct, frozen=True, tag="build"):
    """The out-of-band message with a member's report."""

    report: Report
    snapshot: StoredSnapshot | None
    """The snapshot that the report offers."""
    is_transferring: bool
    """Whether the sender is capturing its state, or fetching a snapshot."""
    sources: int
    """The sender's `Code.sources`."""
    heard: tuple[NodeId, ...]
    """The members whose reports the sender has."""


class Roster:
    """What one member knows about the builds of all running members, as of the latest `update`.

    Attributes:
        leaving: The members that this one is about to stop or to remove.
        servers: The members to which calls can be forwarded, possibly including this one.
        on_news: Called with the report of another member, if it has changed.
    """

    def __init__(self, table: PeerTable, machine: CheckedMachine) -> None:
        self.runtime, self.gate, self._machine = table.runtime, machine.gate, machine
        self.announcements: dict[NodeId, Announcement] = {}
        self.reports: dict[NodeId, Report] = {}
        self.leaving: list[NodeId] = []
        self.servers: list[NodeId] = []
        self.on_news: Callable[[Report], None] = lambda report: None
        self._column = table.add_column(Announcement, self._receive)
        self._column.is_news = _is_news

    @property
    def own(self) -> Report:
        return self.reports[self.runtime.node_id]

    @property
    def stored_index(self) -> int:
        """The index of this member's newest snapshot, or 0."""
        stored = self.runtime.raft.snapshots.intact
        return 0 if stored is None else stored.snapshot.index

    @property
    def is_capturing(self) -> bool:
        """Whether this member writes a snapshot, or takes the checksums of a large state."""
        captures = self._machine.captures
        return bool(self.runtime.raft.snapshots.describing) or (captures is not None and captures.is_busy)

    @property
    def is_tentative(self) -> bool:
        """Whether the state has an operator's new outcome that a restart might not reproduce."""
        return self.gate.accepted_at > 0 and self.stored_index < self.gate.accepted_at

    @property
    def is_in_force(self) -> bool:
        """Whether calls run on this member's own state, as far as builds are concerned."""
        return self.gate.is_in_force and not self.runtime.stands_by and not self.is_tentative

    def update(self) -> None:
        """Forget the members that are gone, and send this member's report if it has changed or is due."""
        column, own_id = self._column, self.runtime.node_id
        column.expire()
        own = self._describe()
        self.announcements = {own_id: own} | column.current
        self.reports = {member: each.report for member, each in self.announcements.items()}
        self.servers = rules.best_servers(self.reports)
        column.describe = lambda peer: own
        column.announce()

    def _describe(self) -> Announcement:
        runtime, gate = self.runtime, self.gate
        may_offer = self.stored_index >= gate.custody.due and not runtime.raft.unverified
        report = Report(
            gate.own,
            self._condition(),
            gate.tenure,
            runtime.applied_index,
            offer=self.stored_index if may_offer else 0,
            awaits=gate.awaits if runtime.stands_by else None,
            leaving=tuple(self.leaving),
        )
        snapshots = runtime.raft.snapshots
        is_transferring = runtime.fetching or self.is_capturing
        return Announcement(
            report, snapshots.intact, is_transferring, self._machine.code.sources, (*self._column.current,)
        )

    def _condition(self) -> Condition:
        runtime = self.runtime
        if runtime.is_faulty or runtime.failed.done() or runtime.removed.done():
            return Condition.FAULTY
        if runtime.stands_by:
            return Condition.STANDING_BY
        has_caught_up = math.isfinite(runtime.staleness) and runtime.leader_id and not runtime.is_cut_off
        is_sure = not (runtime.raft.unverified or self.is_tentative)
        return Condition.CURRENT if has_caught_up and is_sure else Condition.BEHIND

    def _receive(self, sender: NodeId, announcement: Announcement) -> None:
        before = self._column.current.get(sender)
        self._column.store(sender, announcement)
        if self.runtime.node_id not in announcement.heard:
            self._column.repeat(sender)
        # `update` drops the report of a member to which this one cannot send, so that would always be news.
        is_news = _is_news(before, announcement) and self.runtime.is_connected(sender)
        if is_news or not self.reports:
            self.on_news(announcement.report)


def _is_news(before: Announcement | None, now: Announcement) -> bool:
    """Whether more than the applied index has changed."""
    return before is None or replace(before, report=replace(before.report, applied=now.report.applied)) != now
