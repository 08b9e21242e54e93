"""`Roster`: tells the members about each other's builds, and who has the state."""

import asyncio
import math
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from oarlock.library.builds import rules
from oarlock.library.builds.rules import Condition, Report
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.versions.peer_table import REPEAT_SECONDS, VALID_SECONDS, PeerTable
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.built_in.tenure import AutomaticBuild, Basis, Tenure
from oarlock.raft import NodeId
from oarlock.raft.types import StoredSnapshot

_CONNECT_SECONDS = 2.0
"""For how long after this member's start a member that is not connected may still turn out to be running."""
_UPGRADE_SECONDS = 300.0
"""How long the report of a connected member counts while an upgrade may be blocking its event loop."""
_SPLIT_SECONDS = 300.0
"""How long a rolling deployment may take from one member's start to the next one's stop."""
_FAILURE_LENGTH_MAX = 2000
_ANY_INDEX = 1 << 62
"""Beyond every log. A leader can answer for an entry that its own log then loses in a power failure."""


class Announcement(msgspec.Struct, frozen=True, tag="build"):
    """The out-of-band message with a member's report."""

    report: Report
    snapshot: StoredSnapshot | None
    """The snapshot that the report offers."""
    is_transferring: bool
    """Whether the sender is capturing its state, fetching a snapshot, or about to run an upgrade."""
    sources: int
    """The sender's `Code.sources`."""
    heard: tuple[NodeId, ...]
    """The members whose reports the sender has."""


class Roster:
    """What one member knows about the builds of all running members, as of the latest `update`.

    Args:
        on_news: Called with the report of another member, if it has changed.

    Attributes:
        leaving: The members that this one is about to stop or to remove.
        reports: What the members have reported, on the `rules.wanted_basis`.
        servers: The members to which calls can be forwarded, possibly including this one.
        was_ready: Whether the member has been healthy. It then stays so during a switch, while calls wait.
        is_stuck: Whether the latest attempt to write a snapshot for another build has failed.
        rehearsed_in: See `Report.rehearsed_in`.
    """

    def __init__(
        self, table: PeerTable, machine: CheckedMachine, rollout: Rollout, on_news: Callable[[Report], None]
    ) -> None:
        self._rollout, self._on_news = rollout, on_news
        self.is_stuck = self.was_ready = False
        self.rehearsed_in: Tenure | None = None
        self.runtime, self.tracker, self._machine = table.runtime, machine.tracker, machine
        self._clock = asyncio.get_running_loop().time
        self._started_at = self._unsettled_until = self._clock()
        self._split_since = math.inf
        self.announcements: dict[NodeId, Announcement] = {}
        self.reports: dict[NodeId, Report] = {}
        self.leaving: list[NodeId] = []
        self.servers: list[NodeId] = []
        self._column = table.add_column(Announcement, self._receive, self._announcement_to, _is_news)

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
        return self.tracker.accepted_at > 0 and rules.is_tentative(
            self.tracker.accepted_at, self.stored_index
        )

    @property
    def is_in_force(self) -> bool:
        """Whether calls run on this member's own state, as far as builds are concerned."""
        tracker = self.tracker
        return not self.runtime.stands_by and rules.may_serve(
            tracker.own, tracker.tenure, is_unmigrated=tracker.is_unmigrated, is_tentative=self.is_tentative
        )

    @property
    def is_settled(self) -> bool:
        """Whether the others have had time to report anew, if a member with pending upgrades was lost."""
        return self._clock() >= self._unsettled_until

    @property
    def is_split_lasting(self) -> bool:
        return self._clock() >= self._split_since + _SPLIT_SECONDS

    @property
    def may_hide_answers(self) -> bool:
        """Whether a power failure keeps some member from telling for which entries it has answered."""
        return any(each.executed == _ANY_INDEX for each in self.reports.values())

    @property
    def was_stopped_by_entry(self) -> bool:
        return self._machine.was_stopped_by_entry

    def silent(self) -> list[NodeId]:
        """Return the members without a report that may be running all the same."""
        is_early = self._clock() < self._started_at + _CONNECT_SECONDS
        runtime = self.runtime
        return [
            each
            for each in runtime.others
            if each not in self.reports and (is_early or runtime.is_connected(each))
        ]

    def update(self) -> None:
        """Forget the members that are gone, and send this member's report if it has changed or is due."""
        column, own_id = self._column, self.runtime.node_id
        column.expire()
        lost = self.reports.keys() - {own_id, *column.current}
        if any(self.reports[member].is_unmigrated for member in lost):
            self._unsettled_until = self._clock() + 2 * REPEAT_SECONDS
        versions = self._rollout.latest()
        self.tracker.is_manual = any(each is not None and not each.automatic for each in versions.values())
        if self._machine.may_lack_records and self._condition() is Condition.CURRENT:
            self._machine.note_caught_up()
        report = self._report()
        self.reports = reports = self._compared(
            {own_id: report} | {member: each.report for member, each in column.current.items()}
        )
        self.rehearsed_in = rules.latest_rehearsal(self.own, reports)
        wanted = rules.wanted_build(self.runtime.configuration, reports)
        reports[own_id] = replace(self.own, wants=wanted, rehearsed_in=self.rehearsed_in)
        report = replace(report, wants=wanted, rehearsed_in=self.rehearsed_in)
        self.announcements = {own_id: self._announcement(report)} | column.current
        self.tracker.any_lacks_snapshots = any(each.lacks_snapshots for each in reports.values())
        self.servers = rules.best_servers(reports)
        column.announce()

    def _announcement_to(self, peer: NodeId) -> Announcement | None:
        """Return what the latest `update` has announced. A member that never updates sends nothing."""
        return self.announcements.get(self.runtime.node_id)

    def _compared(self, reports: dict[NodeId, Report]) -> dict[NodeId, Report]:
        """Return the reports with the checksums by which builds are told apart now, and time a split."""
        configuration, latest = self.runtime.configuration, self.tracker.latest
        is_split = rules.is_split(configuration, latest, rules.on_basis(latest.basis, reports))
        self._split_since = min(self._split_since, self._clock()) if is_split else math.inf
        basis = rules.wanted_basis(configuration, latest, reports, is_lasting=self.is_split_lasting)
        return rules.on_basis(basis, reports)

    def _report(self) -> Report:
        runtime, tracker = self.runtime, self.tracker
        is_due = self.stored_index < tracker.due
        all_sources = tracker.own.all_sources if isinstance(tracker.own, AutomaticBuild) else ()
        return Report(
            tracker.own.name,
            self._condition(),
            tracker.tenure,
            runtime.applied_index,
            offer=0 if is_due or runtime.raft.unverified else self.stored_index,
            awaits=tracker.awaits if runtime.stands_by else None,
            leaving=tuple(self.leaving),
            sources=all_sources[Basis.WITHOUT_IMPORTS] if all_sources else tracker.own.sources,
            commands=tracker.commands,
            code_version=self._machine.adapter.code_version,
            version=tracker.version,
            is_unmigrated=tracker.is_unmigrated,
            failure=self._failure()[:_FAILURE_LENGTH_MAX].encode(errors="backslashreplace").decode(),
            is_stuck=is_due and self.is_stuck,
            was_ready=self.was_ready,
            is_rehearsing=tracker.is_rehearsing,
            rehearsed_in=self.rehearsed_in,
            lacks_snapshots=self._machine.lacks_snapshots,
            executed=self._last_executed() if tracker.own.is_automatic else 0,
            files=self._machine.code.sources,
            bytecode=self._machine.bytecode,
            all_sources=all_sources,
        )

    def _last_executed(self) -> int:
        recorded = self._machine.recorded_until()
        if recorded is None:  # Without a record, it may have executed any entry.
            return self.runtime.raft.log.last_index
        if self._machine.may_lack_records:
            return _ANY_INDEX
        return max(recorded, self.runtime.applied_index)

    def _failure(self) -> str:
        tracker = self.tracker
        if problem := tracker.unreadable or (self.runtime.stands_by and self.runtime.fetch_problem):
            return f"it cannot load the state: {problem}"
        return tracker.upgrade_failure

    def _announcement(self, report: Report) -> Announcement:
        runtime, tracker = self.runtime, self.tracker
        is_next = report.wants == self.own.identity or tracker.is_in_force
        is_upgrading = tracker.is_rehearsing or (report.is_unmigrated and is_next and not report.failure)
        is_transferring = (
            runtime.fetching or self.is_capturing or (is_upgrading and report.condition is Condition.CURRENT)
        )
        snapshot, heard = runtime.raft.snapshots.intact, (*self._column.current,)
        return Announcement(report, snapshot, is_transferring, self._machine.code.sources, heard)

    def _condition(self) -> Condition:
        runtime = self.runtime
        if runtime.is_faulty or self.tracker.unreadable or runtime.failed.done() or runtime.removed.done():
            return Condition.FAULTY
        if runtime.stands_by:
            return Condition.STANDING_BY
        has_caught_up = math.isfinite(runtime.staleness) and runtime.leader_id and not runtime.is_cut_off
        is_sure = not (runtime.raft.unverified or self.is_tentative)
        return Condition.CURRENT if has_caught_up and is_sure else Condition.BEHIND

    def _receive(self, sender: NodeId, announcement: Announcement) -> None:
        before = self._column.current.get(sender)
        may_block = announcement.is_transferring and announcement.report.is_unmigrated
        self._column.store(sender, announcement, _UPGRADE_SECONDS if may_block else VALID_SECONDS)
        if self.runtime.node_id not in announcement.heard:
            self._column.repeat(sender)
        # `update` drops the report of a member to which this one cannot send, so that would always be news.
        is_news = _is_news(before, announcement) and self.runtime.is_connected(sender)
        if is_news or not self.reports:
            self._on_news(announcement.report)


def _is_news(before: Announcement | None, now: Announcement) -> bool:
    """Whether more than the applied index has changed."""
    if before is None:
        return True
    report = replace(before.report, applied=now.report.applied, executed=now.report.executed)
    return replace(before, report=report) != now
