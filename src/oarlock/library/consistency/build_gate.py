"""`BuildGate`: keeps a member from applying the entries that are for another build."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.logged_calls import call_in
from oarlock.machine import MachineAdapter
from oarlock.machine.built_in.tenure import (
    BEGIN_TENURE_PREFIX,
    Tenure,
    decode_tenure,
    runs_application,
    stamped,
)
from oarlock.machine.values.calls import decode_call
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.proposals import TAG_BYTES

_ENTRY_BYTES = 200
"""Approximate memory overhead of an entry."""


class BuildGate:
    """Follows the tenures in one member's log. Implements `oarlock.runtime.gate.Gate`.

    Args:
        own: This member's build, or "".
        may_refuse_replay: Returns whether the member's state comes from a replay that may yet be refused.

    Attributes:
        awaits: The tenure of the entry before which the member has last stood by.
        latest: The latest tenure that is committed, even if the member has not applied it.
        backlog: The size of the entries that this member cannot put into a snapshot of its own.
        accepted_at: The index up to which an operator lets this member execute any build's commands.
        on_change: Called when the tenure changes, a snapshot is installed, or the member begins to stand by.
    """

    def __init__(self, adapter: MachineAdapter, own: str, may_refuse_replay: Callable[[], bool]) -> None:
        self._adapter = adapter
        self._may_refuse_replay = may_refuse_replay
        self.own = own
        self.custody = rules.Custody()
        self.awaits = self.latest = Tenure()
        self._latest_at = self.backlog = self.accepted_at = 0
        self.on_change: Callable[[], None] = lambda: None
        adapter.on_tenure = self._enter

    @property
    def tenure(self) -> Tenure:
        """The tenure at the member's applied index."""
        return self._adapter.extensions.tenure

    @property
    def is_in_force(self) -> bool:
        """Whether this member's build executes commands, as of its applied index."""
        return self.tenure.allows(self.own)

    @property
    def may_snapshot(self) -> bool:
        """Whether the member may write a snapshot. If not, it keeps the entries that a follower may need."""
        # A member that loaded a snapshot from before the first build could not tell that its cluster is new,
        # and would not let commands wait for that build.
        is_too_early = bool(self.own) and not self.tenure.number and self._adapter.is_unused
        return self.has_own_state and not is_too_early and not self._may_refuse_replay()

    @property
    def has_own_state(self) -> bool:
        """Whether this member's build was in force with its present state."""
        return self.custody.is_native and self._adapter.applied_index >= self.accepted_at

    @property
    def reason(self) -> str:
        return f"it stands by, because the next entry is for {describe(self.awaits.build)}"

    def may_execute(self, index: int) -> bool:
        return self.is_in_force or index <= self.accepted_at

    def stamp(self, command: bytes) -> bytes:
        """Stamp a command of this member's own. It is void unless this member may propose commands."""
        if not self.tenure.build or not self.is_in_force or self.tenure.is_paused:
            return command
        return stamped(decode_call(command), self.tenure.stamp)[1]

    def admit(self, entries: Sequence[Entry]) -> int:
        count = self._count_admitted(entries)
        if not count:
            self.on_change()
        elif not self.custody.is_native:
            self._add_to_backlog(entries[:count])
        return count

    def _count_admitted(self, entries: Sequence[Entry]) -> int:
        tenure, is_in_force = self.tenure, self.is_in_force
        for place, entry in enumerate(entries):
            if entry.data.startswith(BEGIN_TENURE_PREFIX, TAG_BYTES) and (new := _successor(tenure, entry)):
                if rules.may_enter(self.own, tenure, new) or entry.index <= self.accepted_at:
                    return place + 1  # The next entries are judged by the new tenure.
                self.awaits = new
                return place
            if not is_in_force and entry.kind is EntryKind.COMMAND and entry.index > self.accepted_at:
                call = call_in(entry.data[TAG_BYTES:])
                if (
                    call
                    and runs_application(call.name)
                    and not rules.may_apply(self.own, tenure, call.tenure)
                ):
                    self.awaits = tenure
                    return place
        return len(entries)

    def hold(self, entries: Sequence[Entry]) -> None:
        self._add_to_backlog(entries)
        for entry in entries:
            if new := _successor(self.latest, entry):
                self.latest, self._latest_at = new, entry.index
                self.on_change()

    def _add_to_backlog(self, entries: Sequence[Entry]) -> None:
        self.backlog += sum(len(each.data) + _ENTRY_BYTES for each in entries)

    def accept_latest(self) -> None:
        """Admit all entries up to the beginning of the latest tenure."""
        self.accepted_at = self._latest_at

    def installed(self) -> None:
        """Note that a snapshot has replaced the state."""
        self.custody, self.backlog = rules.custody_of_snapshot(self.own, self.tenure), 0
        self._note_tenure()

    def _enter(self, before: Tenure, index: int) -> None:
        self.custody = rules.custody_in(self.tenure, index, self.own, before, self.custody)
        if self.is_in_force:
            self.backlog = 0
        self._note_tenure()

    def _note_tenure(self) -> None:
        if self.tenure.number > self.latest.number:
            self.latest = self.tenure
        self.on_change()


def describe(build: str) -> str:
    return f"the build {build!r}" if build else "code without a build"


def _successor(tenure: Tenure, entry: Entry) -> Tenure | None:
    """Return the tenure that an entry begins, if any."""
    if entry.kind is not EntryKind.COMMAND or not entry.data.startswith(BEGIN_TENURE_PREFIX, TAG_BYTES):
        return None
    proposed = decode_tenure(entry.data[TAG_BYTES:])
    return proposed if tenure.is_followed_by(proposed) else None
