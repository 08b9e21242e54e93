"""`Rollout`: switches a cluster to a new version of its state machine, once every member has that version.

Each member announces the version of its code in out-of-band messages. The cluster cannot switch versions
while any member is down, because such a member announces no version. Only a cluster that heals eventually
stops waiting for it. Learners must have the new version too, because they also apply the log.
For the first version of a new cluster, see `oarlock.library.versions.features`.

A member may be downgraded after it has announced its version. Switching the cluster to that version is still
safe: the downgraded member reports an error instead of applying the switch or any later snapshot.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import msgspec

from oarlock.errors import IncompatibleCode, RequestError, RequestTimeout, WrongVersion
from oarlock.host.advice import wording
from oarlock.library.sequencing.database import sequencer_of
from oarlock.library.versions.peer_table import REPEAT_SECONDS, TICK_SECONDS, PeerTable
from oarlock.machine.levels import LEVEL
from oarlock.machine.versions import encode_switch
from oarlock.raft import Index, NodeId, Term
from oarlock.raft.quorum import agreed
from oarlock.raft.transfer import best_target
from oarlock.runtime.apply_lag import ApplyLag
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.startup import Step

_log = logging.getLogger("oarlock.runtime")

MIGRATING = "a migration is running, and calls wait until it has finished"
_FAILURE_LENGTH_MAX = 2000
_PATIENCE_SECONDS = 3 * REPEAT_SECONDS
"""How long an operator's switch waits for the members to announce their versions."""


class VersionedMachine(Protocol):
    """A state machine with versions: see `oarlock.machine.versions`."""

    @property
    def version(self) -> int: ...
    @property
    def code_version(self) -> int: ...


class VersionReport(msgspec.Struct, frozen=True, tag="version", omit_defaults=True):
    """The out-of-band message in which a member announces the version of its code."""

    version: int
    configuration: Index
    """The index of the sender's configuration. After a membership change, all members must announce their
    versions again."""
    automatic: bool
    """Whether the sender lets the leader switch versions without an operator."""
    halted: bool
    level: int
    """The feature level of the sender's release: see `oarlock.machine.levels`."""
    can_execute: bool = False
    """Whether the cluster logs statements, and the sender could run the commands as its leader."""
    failed_upgrade: str = ""
    """Why the pending upgrade has failed while the sender was the leader."""
    applied: Index | None = None
    """The sender's applied index, for `ApplyLag`. It is 0 unless the receiver leads, and the sender is sound
    and has a worker, so that no leader prefers another sender. It is None from a member that stands by."""
    is_migrating: bool = False
    """Whether the sender, as the leader, runs an upgrade of the database, or has yet to apply it."""


class Rollout:
    """Announces a member's state machine version and, on the leader, proposes switching to a new version.

    Args:
        automatic: if False, the cluster only switches when `switch` is called.
        stamp: marks a switch as a command of the build in force, which runs the `upgrade` methods.
        has_build: returns whether a build is in force. The version then changes together with the build.
        has_worker: returns whether a program uses this member, and so could run the leader's job.
    """

    def __init__(
        self,
        table: PeerTable,
        machine: VersionedMachine,
        *,
        automatic: bool = True,
        stamp: Callable[[bytes], bytes] = bytes,
        has_build: Callable[[], bool] = lambda: False,
        has_worker: Callable[[], bool] = lambda: True,
    ) -> None:
        self._runtime = runtime = table.runtime
        self._machine = machine
        self._automatic = automatic
        self.stamp = stamp
        self._has_build = has_build
        self._has_worker = has_worker
        self._clock = asyncio.get_running_loop().time
        self._reports = table.add_column(VersionReport, self._on_announcement, self._report_to)
        self._is_announcing = False
        self._lag = ApplyLag(runtime.raft)
        self._logged: tuple[Term, bytes] = (0, b"")
        """The term and the command of the last switch that this member proposed."""
        runtime.startup.require(Step.VERSIONS, self._is_settled)

    async def run(self) -> None:
        """Announce and switch. Runs until cancelled."""
        runtime = self._runtime
        self._is_announcing = True
        self._reports.announce()
        while True:
            self._note_executors()
            applied = {each: said.applied for each, said in self._reports.current.items()}
            self._lag.update(applied, self._clock())
            if runtime.leader_id == runtime.node_id:
                with suppress(RequestError):
                    await self._lead()
            await asyncio.sleep(TICK_SECONDS)

    def versions(self) -> dict[str, int]:
        """Return the version of each member's code, by name; 0 if it is not known."""
        raft, announced = self._runtime.raft, self.announced()
        return {member_name(raft, each): said.version if said else 0 for each, said in announced.items()}

    def with_other_versions(self) -> list[NodeId]:
        """Return the members whose code had another version than this one's when they were last heard."""
        own = self._machine.code_version
        return [member for member, said in self._reports.latest.items() if said.version != own]

    def levels(self) -> dict[NodeId, int]:
        """Return the feature level that each member has last announced; 0 if it has not been heard."""
        return {member: said.level if said else 0 for member, said in self.latest().items()}

    def latest(self) -> dict[NodeId, VersionReport | None]:
        """Return what each member has last announced, even if it is down now; None if nothing."""
        heard = self._reports.latest | {self._runtime.node_id: self._own()}
        return {member: heard.get(member) for member in self._runtime.configuration.ids}

    @property
    def manual(self) -> bool:
        """Whether a member requires an operator to trigger the version switch."""
        return any(said is not None and not said.automatic for said in self.announced().values())

    @property
    def failed_upgrade(self) -> str:
        """Why the pending upgrade of a database has failed on a member that is still running, or ""."""
        reports = (
            each for each in self.announced().values() if each and each.version > self._machine.version
        )
        return next((each.failed_upgrade for each in reports if each.failed_upgrade), "")

    @property
    def is_migrating(self) -> bool:
        """Whether commands wait for an upgrade of the database."""
        return any(each is not None and each.is_migrating for each in self.announced().values())

    def explain_wait(self) -> str:
        """Return why commands wait, or ""."""
        if self.is_migrating:
            return MIGRATING
        sequencer = sequencer_of(self._runtime)
        name = "" if sequencer is None else sequencer.long_command()[0]
        return name and f"the command {name} has been running for a long time, and calls wait for it"

    def obstacle(self, version: int) -> str:
        """Return what prevents the cluster from switching to a version, or "" if nothing does."""
        raft, needed = self._runtime.raft, self._needed().items()
        if late := [member_name(raft, each) for each, said in needed if not said or said.version < version]:
            return f"these members have not announced version {version}: {', '.join(late)}"
        return (
            f"the switch is left to the operator: {wording().how_to_upgrade}"
            if self.manual
            else self.failed_upgrade
        )

    async def switch(self, timeout: float) -> int:
        """Switch to the version of this member's code, and return the cluster's version.

        Raises:
            WrongVersion: another member does not have that version, or does not respond; or the upgrade of a
                database has failed.
        """
        wanted = self._machine.code_version
        try:
            await self._runtime.barrier(timeout)
        except RequestTimeout:
            raise RequestTimeout(timeout, False, self._runtime.owner.explain_timeout()) from None
        deadline = self._clock() + min(timeout, _PATIENCE_SECONDS)
        while self._machine.version < wanted:
            if self._common_version() >= wanted:
                await self._runtime.submit(self.stamp(encode_switch(wanted)), None, timeout)
            elif self._clock() >= deadline:
                raise WrongVersion(f"cannot switch: {self.obstacle(wanted) or 'the members change'}", wanted)
            else:
                await asyncio.sleep(TICK_SECONDS)
        return self._machine.version

    def _note_executors(self) -> None:
        """Mark the members that cannot run commands as unfit to lead, whatever their priorities."""
        runtime, executors = self._runtime, self._executors()
        if (sequencer := sequencer_of(runtime)) is not None:
            sequencer.peers_execute |= bool(executors)
            if sequencer.is_active:
                runtime.raft.unfit_to_lead = [each for each in runtime.others if each not in executors]

    def _executors(self) -> list[NodeId]:
        return [each for each, said in self._reports.current.items() if said.can_execute]

    async def _lead(self) -> None:
        runtime, sequencer = self._runtime, sequencer_of(self._runtime)
        if sequencer is not None and sequencer.is_active and not sequencer.can_execute:
            is_catching_up = runtime.halted is None and not runtime.raft.unverified and sequencer.is_behind
            if not is_catching_up and (target := best_target(runtime.raft, runtime.raft.unfit_to_lead)):
                await runtime.transfer_leadership(target)
            return
        if isinstance(runtime.halted, IncompatibleCode):
            return await self._hand_over_to_running_voter()
        if sequencer is not None and sequencer.executor.is_bootstrapping:
            return
        version = self._common_version()
        if version <= self._machine.version or self.manual or self._has_build() or self._own().failed_upgrade:
            return
        command = self.stamp(encode_switch(version))
        if self._logged != (runtime.term, command):
            # Synchronously, so that no membership change comes between the decision and the entry.
            runtime.append(command)
            self._logged = runtime.term, command
            _log.info("all running members support state machine version %d: switching to it", version)

    async def _hand_over_to_running_voter(self) -> None:
        runtime = self._runtime
        able = [each for each, said in self._reports.current.items() if not said.halted]
        if able := [each for each in sorted(able) if runtime.configuration.is_voter(each)]:
            lag = runtime.raft.apply_lag
            await runtime.transfer_leadership(min(able, key=lambda each: lag.get(each, 0)))

    def _is_settled(self) -> bool:
        """Return whether all connected members have announced their versions, and no switch is due."""
        runtime = self._runtime
        for member, said in self.announced().items():
            is_current = said is not None and said.configuration == runtime.configuration_index
            if not is_current and runtime.is_connected(member):
                return False
        is_left = self.manual or self._has_build() or bool(self.failed_upgrade)
        return is_left or self._common_version() <= self._machine.version

    def _common_version(self) -> int:
        """Return the highest version that all members have announced in the current configuration, or 0."""
        raft = self._runtime.raft
        if raft.configuration_index > raft.commit_index:
            return 0
        versions = [
            said.version if said is not None and said.configuration == raft.configuration_index else 0
            for said in self._needed().values()
        ]
        return min(versions, default=0)

    def _needed(self) -> dict[NodeId, VersionReport | None]:
        """Return the announcements that a switch waits for.

        A member that returns with old code halts, so those that remain have to be a majority.
        """
        runtime, announced = self._runtime, self.announced()
        present = {each: said for each, said in announced.items() if said or each not in runtime.owner.gone()}
        is_majority = agreed(runtime.configuration, dict.fromkeys(present, True), False)
        return present if is_majority else announced

    def announced(self) -> dict[NodeId, VersionReport | None]:
        """Return what each member announces now; None if it is down or silent."""
        heard = self._reports.current | {self._runtime.node_id: self._own()}
        return {member: heard.get(member) for member in self._runtime.configuration.ids}

    def _own(self) -> VersionReport:
        index, halted = self._runtime.raft.configuration_index, self._runtime.halted is not None
        report = VersionReport(self._machine.code_version, index, self._automatic, halted, LEVEL)
        if (sequencer := sequencer_of(self._runtime)) is None:
            return report
        failure = sequencer.executor.failed_upgrade[:_FAILURE_LENGTH_MAX]
        is_migrating = sequencer.is_migrating and self._machine.version < self._machine.code_version
        return msgspec.structs.replace(
            report, can_execute=sequencer.can_execute, failed_upgrade=failure, is_migrating=is_migrating
        )

    def _report_to(self, peer: NodeId) -> VersionReport | None:
        if not self._is_announcing:
            return None
        runtime = self._runtime
        if runtime.stands_by and self._has_worker():
            return self._own()  # It has no backlog to apply, and `can_execute` says whether it could lead.
        # A report is sent whenever it changes, so the other followers are spared the index.
        is_wanted = peer == runtime.leader_id and runtime.halted is None and self._has_worker()
        return msgspec.structs.replace(self._own(), applied=runtime.raft.applied_index if is_wanted else 0)

    def _on_announcement(self, sender: NodeId, report: VersionReport) -> None:
        self._reports.store(sender, report)
