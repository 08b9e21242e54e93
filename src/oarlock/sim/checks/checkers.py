"""Checks Raft's safety properties by dispatching every member event to the checkers.

- `LogChecker`: election safety, leader append-only, log matching, leader completeness, state machine
  safety, and one configuration change at a time.
- `DurabilityChecker`: a member's votes and acknowledged entries survive a restart.
- `MachineChecker`: all state machines return equal results and reach equal states.
- `ReadChecker`: reads are not stale, and there is no second leader during a read lease.
- `ClockChecker`: the cluster clock, which expires leases and sessions, stops while there is no leader.
- `ArchiveChecker`: an archive stays within its budget, and has only committed entries.
- `raft.invariants`: conditions on a single member's state and its transitions.

The run ends as soon as an event reveals a violation.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from oarlock.errors import InvariantViolated
from oarlock.machine import Command, Machine
from oarlock.node.self_adding import has_added_itself
from oarlock.raft import Configuration, Index, Message, Role, trace
from oarlock.raft.invariants import CoreState, check, check_step
from oarlock.sim.checks.archive import ArchiveChecker
from oarlock.sim.checks.clock import ClockChecker
from oarlock.sim.checks.durability import DurabilityChecker
from oarlock.sim.checks.fleet import loses_needed_voter
from oarlock.sim.checks.logs import LogChecker
from oarlock.sim.checks.machines import MachineChecker, ObservedMachine
from oarlock.sim.checks.reads import ReadChecker
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.plan import FLEET

if TYPE_CHECKING:
    from oarlock.sim.engine.member import SimMember


class Checkers:
    """Passes each event of the simulated members to all checkers.

    Implements `oarlock.sim.engine.context.Observer`.

    Args:
        log: the simulation's event log, which gets a line for most events.
        on_violation: called with a description of each violation. The first violation ends the run.

    Attributes:
        logs: checks the members' logs, and records which entries are committed.
        machines: checks the members' state machines, and records the results of the commands.
        snapshot_installed_at: when any member last installed a snapshot.
    """

    def __init__(self, log: EventLog, on_violation: Callable[[str], None]) -> None:
        self._log = log
        self._on_violation = on_violation
        self.logs = LogChecker(on_violation)
        self.durability = DurabilityChecker(on_violation)
        self.machines = MachineChecker(on_violation)
        self.reads = ReadChecker(self.logs, on_violation)
        self.clock = ClockChecker(on_violation)
        self.archives = ArchiveChecker(lambda: self.logs.committed, on_violation)
        self.snapshot_installed_at = -math.inf
        self._views: dict[str, CoreState] = {}
        self._changes: Counter[str] = Counter()
        """For each member, the number of configuration changes since the member was last checked."""
        self._members: dict[str, SimMember] = {}
        """All members that have ever run."""
        self._handlers: dict[type, Callable[[SimMember, Any], None]] = {
            trace.RoleChanged: self._role,
            trace.VoteCast: self._vote,
            trace.EntriesAppended: self._appended,
            trace.LogTruncated: self._truncated,
            trace.Committed: self._committed,
            trace.Stored: self._stored,
            trace.ConfigurationChanged: self._configuration,
            trace.SnapshotTaken: self._snapshot_taken,
            trace.SnapshotInstalled: self._snapshot_installed,
        }
        if log.chatty:
            self._handlers[trace.MessageQueued] = lambda member, event: member.log("send", _brief(event))
            self._handlers[trace.MessageReceived] = lambda member, event: member.log("recv", _brief(event))

    @property
    def commit_index(self) -> Index:
        """The highest commit index of any member."""
        return self.logs.commit_index

    # ---- Observer

    def traced(self, member: SimMember, event: trace.Event) -> None:
        handler = self._handlers.get(event.__class__)
        if handler is not None and member.runtime is not None:
            handler(member, event)

    def started(self, member: SimMember) -> None:
        name = member.label
        self._members[name] = member
        self._views.pop(name, None)
        if member.runtime is None:
            return
        raft = member.runtime.raft
        if member.transport is not None:
            member.transport.on_sent = lambda messages: self._sent(member, messages)
        if member.passes_for_new and self.durability.release_learner(member.id):
            member.keep_id()
        self.durability.started(name, raft)
        self.logs.started(name, raft, member.world.now)
        self.durability.stored(name, raft)
        self.clock.started(name, raft)
        self.archives.measure(member)
        self.archives.compare(member)
        self.stepped(member)

    def stepped(self, member: SimMember) -> None:
        runtime = member.runtime
        if runtime is None:
            return
        if member.fork:
            self._on_violation(f"{member.name} reports a fork: {member.fork}")
        self.archives.stepped(member)
        raft = runtime.raft
        try:
            check(raft)
            view = CoreState(raft)
            before, changes = self._views.get(member.label), self._changes.pop(member.label, 0)
            # Some steps go unobserved, so checks of consecutive configurations apply only if no step was
            # missed.
            if before is not None and changes <= 1:
                check_step(before, view)
            self._views[member.label] = view
            self.reads.stepped(member)
            self.clock.stepped(member.label, raft)
        except InvariantViolated as violated:
            self._on_violation(str(violated))

    def watch(self, member: SimMember, machine: Machine) -> Machine:
        def applied(index: Index) -> None:
            if self._log.chatty:
                member.log("apply", f"to {index}")

        return ObservedMachine(machine, member.label, self.machines, applied)

    def reading(self, member: SimMember, max_staleness: float = 0.0) -> Callable[[], None]:
        """Register a read that starts now. Call the returned function when the member serves the read."""
        least = self.reads.least(member.world.now, max_staleness)
        return lambda: self.reads.served(member, least)

    def applied_commands(self) -> Iterable[tuple[Command, Any]]:
        return self.machines.commands()

    # ---- Events

    def _role(self, member: SimMember, event: trace.RoleChanged) -> None:
        member.log("role", f"{event.role} of term {event.term}, leader n{event.leader_id}: {event.reason}")
        if event.role == Role.LEADER.value and member.runtime is not None:
            self.logs.elected(member.label, member.runtime.raft, event.term)
            self.reads.elected(member, event.term, self._members.values())

    def _vote(self, member: SimMember, event: trace.VoteCast) -> None:
        kind = "pre-vote" if event.pre else "vote"
        word = "granted" if event.granted else "refused"
        member.log("vote", f"{kind} {word} to n{event.candidate} in term {event.term}: {event.reason}")

    def _appended(self, member: SimMember, event: trace.EntriesAppended) -> None:
        raft = member.runtime.raft  # type: ignore[union-attr]
        self.logs.appended(member.label, raft, event.first, event.last)
        self.clock.appended(member.label, raft, raft.log.entry(event.first))
        if self._log.chatty:
            member.log("append", f"{event.first} to {event.last} of term {event.term}")

    def _truncated(self, member: SimMember, event: trace.LogTruncated) -> None:
        member.log("truncate", f"from {event.index}")
        self.logs.truncated(member.label, member.runtime.raft, event.index)  # type: ignore[union-attr]
        self.durability.truncated(member.label, event.index)

    def _committed(self, member: SimMember, event: trace.Committed) -> None:
        raft = member.runtime.raft  # type: ignore[union-attr]
        self.logs.advanced(member.label, raft, event.index, member.world.now)
        if raft.role is Role.LEADER:
            self.durability.committed(member.label, raft, event.index)
        if self._log.chatty:
            member.log("commit", f"to {event.index}")

    def _stored(self, member: SimMember, event: trace.Stored) -> None:
        self.durability.stored(member.label, member.runtime.raft)  # type: ignore[union-attr]

    def _configuration(self, member: SimMember, event: trace.ConfigurationChanged) -> None:
        self._changes[member.label] += 1
        configuration = event.configuration
        runtime = member.runtime
        if runtime is not None and runtime.role is Role.LEADER:
            self.durability.configured(member.label, configuration, event.index)
            self._check_voter_limit(member, runtime.raft.configurations.at(event.index - 1)[1], configuration)
        parts = [("voters", configuration.voters), ("outgoing", configuration.outgoing)]
        parts.append(("learners", configuration.learners))
        text = ", ".join(f"{what} {' '.join(f'n{each}' for each in ids)}" for what, ids in parts if ids)
        member.log("config", f"at {event.index}: {text}")

    def _check_voter_limit(self, leader: SimMember, before: Configuration, after: Configuration) -> None:
        if leader.parameters.workload == FLEET:  # It heals by exceeding the limit for a moment.
            if loses_needed_voter(before, after, leader.parameters.bootstrap_expect):
                self._on_violation(f"membership: {leader.label} lets the number of voters fall")
            return
        limit = leader.parameters.max_voters
        for voter in after.voters:
            if has_added_itself(voter) and voter in before.learners and len(after.voters) > limit:
                self._on_violation(
                    f"membership: {leader.label} makes n{voter} one of {len(after.voters)} voters, although "
                    f"it wants at most {limit}"
                )

    def _snapshot_taken(self, member: SimMember, event: trace.SnapshotTaken) -> None:
        member.log("snap", f"written to {event.index}, {event.size} bytes")
        self.archives.measure(member)

    def _snapshot_installed(self, member: SimMember, event: trace.SnapshotInstalled) -> None:
        member.log("snap", f"installed to {event.index}")
        self.snapshot_installed_at = member.world.now
        raft = member.runtime.raft  # type: ignore[union-attr]
        self.logs.installed(member.label, raft, event.index, event.term)
        self.durability.installed(member.label, event.index, event.term)
        self.clock.stepped(member.label, raft)

    def _sent(self, member: SimMember, messages: Iterable[Message]) -> None:
        runtime = member.runtime
        if runtime is not None:
            self.clock.sent(member.label, runtime.raft)
            for message in messages:
                self.durability.sent(member.label, runtime.raft, message)


def _brief(event: trace.MessageQueued | trace.MessageReceived) -> str:
    text = repr(event.message)
    return text if len(text) <= 200 else text[:200] + "…"
