"""`BuildTracker`: keeps a member from applying the entries that are for another build.

Logged statements are for every build. A member that applies them always has a state of its own.
"""

from collections.abc import Callable, Sequence
from itertools import repeat
from operator import attrgetter

import msgspec

from oarlock.library.builds import rules
from oarlock.library.builds.identity import BuildIdentity
from oarlock.library.versions.logged_calls import call_in
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.entries import EXECUTED_PREFIX, Subject, decode_executed
from oarlock.machine.built_in.tenure import (
    AUTOMATIC,
    BEGIN_TENURE_PREFIX,
    Basis,
    Build,
    Tenure,
    decode_tenure,
    runs_application,
    stamped,
)
from oarlock.machine.execution.on_leader.executor import number_in
from oarlock.machine.values.calls import decode_call
from oarlock.machine.versions import SWITCH, NewerVersion
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.proposals import TAG_BYTES

_SWITCH_NAME = msgspec.msgpack.encode(SWITCH)
_ENTRY_BYTES = 200
"""Approximate memory overhead of an entry."""


class BuildTracker:
    """Follows the tenures in one member's log. Implements `oarlock.runtime.standby.Standby`.

    Args:
        is_replay_unconfirmed: Returns whether the state comes from a replay that may yet be refused.
        last_recorded: Returns the index up to which a replay is compared with what this member has recorded.
        is_founding: Returns whether a new or restored cluster has yet to log its first version.

    Attributes:
        own: This member's build, whose name is "" if it has none.
        has_build: Whether it has a build that can come into force, which takes snapshots.
        awaits: The tenure of the entry before which the member has last stood by.
        latest: The latest tenure that is committed, even if the member has not applied it.
        backlog: The size of the entries that this member cannot put into a snapshot of its own.
        accepted_at: The index up to which an operator lets this member execute any build's commands.
        inherited_at: The index up to which it may replay the commands of other code with its name.
        unclaimed_from: The index from which that includes edited commands, or None.
        any_lacks_snapshots: Whether a running member has reported that it cannot write a snapshot.
        is_manual: Whether upgrades are left to an operator, so that a build has to suit the earlier version.
        is_rehearsing: Whether upgrades are running that will be undone.
        failed_upgrade: Why their rehearsal has failed, or "".
        unreadable: Why this member's code could not load the state, so that it has none; otherwise "".
        on_change: Called when the tenure changes, a snapshot is installed, or the member begins to stand by.
        on_outdated: Called with the reason when the state falls behind, and with "" before it changes again.
    """

    def __init__(
        self,
        adapter: MachineAdapter,
        identity: BuildIdentity,
        is_replay_unconfirmed: Callable[[], bool],
        last_recorded: Callable[[], int],
        is_founding: Callable[[], bool],
    ) -> None:
        self._adapter = adapter
        self._is_replay_unconfirmed = is_replay_unconfirmed
        self.last_recorded = last_recorded
        self._is_founding = is_founding
        self.identity, self.own, self.commands = identity, identity.build, identity.checksums
        self.has_build = bool(self.own.name) and adapter.can_snapshot
        self.unclaimed_from: int | None = None
        self.any_lacks_snapshots = False
        self.on_outdated: list[Callable[[str], None]] = []
        self._is_outdated = False
        self._allowed_in: Tenure | None = None
        """A tenure that is known to allow this member's build. Every command in a session asks."""
        self.is_manual = self.is_rehearsing = False
        self.failed_upgrade = self.unreadable = ""
        self._held_version = self.inherited_at = 0
        self.custody = rules.Custody()
        self.awaits = self.latest = Tenure()
        self._latest_at = self.backlog = self.accepted_at = 0
        self.on_change: list[Callable[[], None]] = []

    @property
    def tenure(self) -> Tenure:
        """The tenure at the member's applied index."""
        return self._adapter.extensions.tenure

    @property
    def is_in_force(self) -> bool:
        """Whether this member's build executes commands, as of its applied index."""
        tenure = self._adapter.extensions.tenure
        if tenure is not self._allowed_in:
            if not tenure.allows(self.own):
                return False
            self._allowed_in = tenure
        return not self.unreadable

    @property
    def is_unmigrated(self) -> bool:
        """Whether this member's commands and queries have to wait for its upgrades."""
        if self._adapter.cluster_version.number >= self._adapter.code_version:
            return self.is_rehearsing
        return self.is_rehearsing or (self._needs_own_version() and not self.is_manual)

    def _needs_own_version(self) -> bool:
        """Whether this member's code waits for its upgrades. Without builds, it runs on the earlier state."""
        if self.own.is_automatic:
            return bool(self.tenure.build)
        if self.own.is_of_version and not self.tenure.number:
            # One deployment may bring both the first build and a new version.
            return self._adapter.logs_statements and not self._is_founding()
        return bool(self.own.name and self.tenure.number)

    @property
    def is_premature(self) -> bool:  # compat-data: 0.7
        """Whether this build cannot be the first yet, because all members run a database's commands."""
        adapter = self._adapter
        return self.own.is_of_version and not (adapter.logs_statements or adapter.execution.awaits_schema)

    @property
    def is_new_cluster(self) -> bool:
        """Whether no command has run yet, and this member's build could be in force for the first."""
        return self.has_build and self._adapter.is_unused and not self.is_premature

    @property
    def version(self) -> int:
        """The latest version of the state machine that is committed, as far as this member knows."""
        return max(self._adapter.version, self._held_version)

    @property
    def may_snapshot(self) -> bool:
        """Whether the member may write a snapshot. If not, it keeps the entries that a follower may need."""
        # A member that loaded a snapshot from before the first build could not tell that its cluster is new,
        # and would not let commands wait for that build.
        is_too_early = not self.tenure.number and self.is_new_cluster
        return self.has_own_state and not is_too_early and not self._is_replay_unconfirmed()

    @property
    def has_own_state(self) -> bool:
        """Whether this member's build was in force with its present state."""
        is_complete = self._adapter.applied_index >= self.accepted_at and not self.is_rehearsing
        return self._is_native and is_complete and not self._has_only_loaded()

    @property
    def _is_native(self) -> bool:
        return self.custody.is_native or not self.switch_needs_snapshot

    @property
    def switch_needs_snapshot(self) -> bool:
        """Whether this member's state is that of one build. If not, it applies the entries of all builds."""
        return self._adapter.execution.switch_needs_snapshot or bool(self.unreadable)

    @property
    def upgrade_failure(self) -> str:
        """Why this build's upgrades have failed, in a rehearsal or after it; otherwise ""."""
        executor = self._adapter.executor
        if self.version >= self._adapter.code_version:
            return ""  # Another member has succeeded, so the cause was local, and the state may well work.
        return self.failed_upgrade or (executor.failed_upgrade if executor and self.is_unmigrated else "")

    def is_fit_to_lead(self) -> bool:
        """Whether this member could run the commands of a database."""
        is_too_old = self._adapter.version > self._adapter.code_version
        # Before the first tenure, no stamp voids the calls of the members that have the tables' version.
        is_too_new = not self.tenure.number and self.is_unmigrated
        return self.is_in_force and not (is_too_old or is_too_new or self.upgrade_failure)

    @property
    def due(self) -> int:
        """The index that this member's snapshot has to reach: see `Custody.due`."""
        if not self.switch_needs_snapshot:
            return max(self._adapter.execution.code_needed_until, self.accepted_at)
        return 0 if self._has_only_loaded() else self.custody.due

    def _has_only_loaded(self) -> bool:
        """Whether the state is that of an earlier version's snapshot, which a rollback may still need."""
        adapter = self._adapter
        if not self.switch_needs_snapshot:
            return False
        if not (self.is_unmigrated and adapter.replaced_at) or self.accepted_at or self.is_manual:
            return False
        last_run = adapter.last_run.copy()  # A worker thread may be applying commands.
        return all(last_run.get(name, 0) <= adapter.replaced_at for name in self.identity.commands)

    @property
    def reason(self) -> str:
        if self.unreadable:
            return f"it stands by, because it cannot load the state: {self.unreadable}"
        if difference := self.difference(self.awaits):
            return f"it stands by, because the next entry is for code that differs in {difference}"
        return f"it stands by, because the next entry is for {describe(self.awaits.build)}"

    def difference(self, tenure: Tenure) -> str:
        """Return what distinguishes this member's automatic build from that of a tenure, or ""."""
        is_other = self.own.is_automatic and tenure.build == AUTOMATIC and not tenure.allows(self.own)
        if not is_other:
            return ""
        return (
            "the source files" if tenure.basis is Basis.FILES else self.identity.difference(tenure.commands)
        )

    def note_outdated(self, is_outdated: bool) -> None:
        if is_outdated or self._is_outdated:
            self._is_outdated = is_outdated
            for callback in self.on_outdated:
                callback(self.reason if is_outdated else "")

    def note_change(self) -> None:
        for callback in self.on_change:
            callback()

    def may_execute(self, index: int) -> bool:
        return self.is_in_force or index <= max(self.accepted_at, self.inherited_at)

    def stamp(self, command: bytes) -> bytes:
        """Stamp a command of this member's own. It is void unless this member may propose commands."""
        if not self.tenure.build or not rules.may_propose(self.tenure, is_serving=self.is_in_force):
            return command
        return stamped(decode_call(command), self.tenure.stamp)[1]

    def admit(self, entries: Sequence[Entry]) -> int:
        count = 0 if self.unreadable else self._count_admitted(entries)
        if not count or self._is_outdated:
            self.note_outdated(not count)
        if not count:
            self.note_change()
        elif not self._is_native:
            self._add_to_backlog(entries[:count])
        return count

    def _count_admitted(self, entries: Sequence[Entry]) -> int:
        tenure, takes_commands = self.tenure, self.is_in_force or not self.switch_needs_snapshot
        if tenure.number and takes_commands and not _may_begin_tenure(entries):
            return len(entries)  # This is the usual batch, for which the loop would cost more.
        for place, entry in enumerate(entries):
            if entry.data.startswith(BEGIN_TENURE_PREFIX, TAG_BYTES) and (new := _successor(tenure, entry)):
                if self._may_enter(new, entry.index):
                    return place + 1  # The next entries are judged by the new tenure.
                self.awaits = new
                return place
            if not tenure.number and self._is_too_new(entry):
                if not place:
                    self._held_version = version = _version_in(tenure, entry)
                    self.lose_state(NewerVersion(f"the state was migrated to version {version}"))
                return place
            if not takes_commands and entry.kind is EntryKind.COMMAND and entry.index > self.accepted_at:
                call = call_in(entry.data[TAG_BYTES:])
                if (
                    call
                    and runs_application(call.name)
                    and not rules.may_apply(self.own, tenure, call.tenure)
                ):
                    if not self._may_inherit(entry.index, call.name):
                        self.awaits = tenure
                        return place
                    self.custody = rules.Custody(due=entry.index)
        return len(entries)

    def _may_enter(self, following: Tenure, index: int) -> bool:
        if not (self.switch_needs_snapshot or following.accepted_by):
            return True
        build = Build(self.own.name) if index <= self.inherited_at else self.own
        return rules.may_enter(build, self.tenure, following) or index <= self.accepted_at

    def _is_too_new(self, entry: Entry) -> bool:
        """Whether an entry from before the first tenure switches to a version that this build lacks."""
        return self.has_build and _version_in(self.tenure, entry) > self._adapter.code_version

    def _may_inherit(self, index: int, name: str) -> bool:
        return index <= self.inherited_at and rules.may_inherit(
            self.own,
            self.tenure,
            is_unchanged=self.identity.is_unchanged(name, self.tenure.commands),
            is_recorded=index <= self.last_recorded(),
            is_unclaimed=self.unclaimed_from is not None and index >= self.unclaimed_from,
        )

    def hold(self, entries: Sequence[Entry]) -> None:
        self._add_to_backlog(entries)
        for entry in entries:
            if new := _successor(self.latest, entry):
                self.latest, self._latest_at = new, entry.index
                self.note_change()
            elif entry.index > self._latest_at and not self.unreadable:
                self._held_version = max(self._held_version, _version_in(self.latest, entry))

    def _add_to_backlog(self, entries: Sequence[Entry]) -> None:
        self.backlog += sum(len(each.data) + _ENTRY_BYTES for each in entries)

    def accept_latest(self) -> None:
        """Admit all entries up to the beginning of the latest tenure."""
        self.accepted_at = self._latest_at

    def installed(self) -> None:
        """Note that a snapshot has replaced the state."""
        self.custody, self.backlog = rules.custody_of_snapshot(self.own, self.tenure), 0
        self.unreadable = ""
        self._note_tenure()

    def lose_state(self, error: Exception) -> None:
        """Note that this member's code has refused its snapshot, or the version of the state."""
        self.custody, self.backlog, self.unreadable = rules.Custody(is_native=False), 0, str(error)
        self.note_outdated(True)
        self.note_change()

    def enter_tenure(self, before: Tenure, index: int) -> None:
        """Note that the entry at an index has ended a tenure, and has begun the present one."""
        # A member that has no use for a new cluster's first build gets its snapshot at the next switch.
        if before.number or not (self.tenure.build == AUTOMATIC and self._adapter.is_unused):
            self.custody = rules.custody_in(self.tenure, index, self.own, before, self.custody)
        if self.is_in_force:
            self.backlog = 0
        self._note_tenure()

    def _note_tenure(self) -> None:
        self.learn(self.tenure)
        self.note_change()

    def learn(self, tenure: Tenure) -> None:
        """Note a tenure that is committed."""
        if tenure.number > self.latest.number:
            self.latest = tenure


def describe(build: str) -> str:
    if build == AUTOMATIC:
        return "an automatic build"
    if Build(build).is_of_version:
        return f"the build of {build.strip('()')}"
    return f"the build {build!r}" if build else "code without a build"


def _successor(tenure: Tenure, entry: Entry) -> Tenure | None:
    """Return the tenure that an entry begins, if any."""
    if entry.kind is not EntryKind.COMMAND or not entry.data.startswith(BEGIN_TENURE_PREFIX, TAG_BYTES):
        return None
    proposed = decode_tenure(entry.data[TAG_BYTES:])
    return proposed if tenure.is_followed_by(proposed) else None


def _version_in(tenure: Tenure, entry: Entry) -> int:
    """Return the version to which an entry switches, or 0."""
    if entry.kind is EntryKind.COMMAND and entry.data.startswith(EXECUTED_PREFIX, TAG_BYTES):
        executed = decode_executed(entry.data[TAG_BYTES:])
        has_switched = executed.subject is Subject.UPGRADES and executed.failed is None
        return number_in(decode_call(executed.call)) if has_switched else 0
    # The header of an array precedes the name.
    if entry.kind is not EntryKind.COMMAND or not entry.data.startswith(_SWITCH_NAME, TAG_BYTES + 1):
        return 0
    call = decode_call(entry.data[TAG_BYTES:])
    return 0 if tenure.voids(call.tenure) else number_in(call)


def _may_begin_tenure(entries: Sequence[Entry]) -> bool:
    data = map(attrgetter("data"), entries)
    return any(map(bytes.startswith, data, repeat(BEGIN_TENURE_PREFIX), repeat(TAG_BYTES)))
