"""`Switch`: logs the tenures, and the upgrade with which the tenure of a new build begins.

1. A majority has another build, so a member pauses the build in force, which writes a snapshot.
2. The members with the new build load that snapshot, and one of them rehearses the upgrades for all.
3. It logs the tenure of its build, and then the upgrade, for which calls wait.

A member that fails at step 2 no longer counts for the majority, and so the build in force resumes. If the
cluster logs statements, all members have the state, and no snapshot is written or loaded.
"""

import asyncio
import logging

from oarlock.errors import IncompatibleCode, WrongVersion
from oarlock.library.builds import rules
from oarlock.library.builds.rules import Condition
from oarlock.library.builds.tracker import describe
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.deployment.rehearsal import Rehearsal
from oarlock.library.deployment.roster import Roster
from oarlock.library.serving.frontend import Frontend
from oarlock.machine.built_in.tenure import Tenure, encode_tenure
from oarlock.machine.versions import encode_switch

_log = logging.getLogger("oarlock.library")

_PROPOSAL_SECONDS = 1.0
_POLL_SECONDS = 0.05


class Switch:
    """One member's part in changing the build in force."""

    def __init__(self, roster: Roster, machine: CheckedMachine, frontend: Frontend) -> None:
        self._roster, self._runtime, self._frontend = roster, roster.runtime, frontend
        self._machine, self._adapter, self._tracker = machine, machine.adapter, machine.tracker
        self._rehearsal = Rehearsal(roster, machine)

    def awaits_first_build(self) -> bool:
        """Whether a new cluster has yet to log its build, for which commands wait."""
        if self._tracker.latest.number or not self._tracker.is_new_cluster:
            return False
        return not self._tracker.unreadable and all(each.build for each in self._roster.reports.values())

    async def advance(self) -> None:
        """Take the next step, if one is due. Raises `RequestError` or `StorageError`."""
        configuration, own, reports = self._runtime.configuration, self._roster.own, self._roster.reports
        if self._tracker.unreadable:
            return
        if own.condition is not Condition.CURRENT or own.tenure != self._tracker.tenure:
            return
        rehearsed_in, is_lasting = self._roster.rehearsed_in, self._roster.is_split_lasting
        tenure = rules.proposal(configuration, own, reports, rehearsed_in, is_split_lasting=is_lasting)
        if not own.tenure.number:
            await self._adopt_builds()
        elif tenure is not None:
            is_due = rules.successor(configuration, own.tenure, reports) is not None
            if not (is_due and tenure.is_paused) or await self._can_hand_over():
                await self._submit(encode_tenure(tenure))
        elif rules.needs_rehearsal(configuration, own, reports, rehearsed_in):
            # If a rehearsal has just ended a member's process, a second one would end the quorum.
            if self._roster.is_settled:
                await self._rehearse(own.tenure)
        elif rules.may_upgrade(configuration, own, reports, rehearsed_in):
            _log.info("switching to state machine version %d", own.code_version)
            await self._submit(self._tracker.stamp(encode_switch(own.code_version)))

    async def _submit(self, command: bytes) -> None:
        await self._frontend.features.log_step(command, _PROPOSAL_SECONDS)
        self._tracker.note_change()

    async def _adopt_builds(self) -> None:
        if not self._frontend.is_prepared or self._tracker.is_premature:
            return
        roster, is_new = self._roster, self.awaits_first_build()
        tenure = rules.first_tenure(self._runtime.configuration, roster.own, roster.reports, is_new=is_new)
        if tenure is None:
            return
        if not is_new:
            if not roster.own.identity.is_named and roster.silent():
                return  # That member may have no build yet, and should not stand by unasked.
            await self._try_doubtful_snapshot()
        await self._submit(encode_tenure(tenure))

    async def _can_hand_over(self) -> bool:
        if not self._tracker.switch_needs_snapshot:
            return True
        if self._roster.is_capturing:
            return False  # The snapshot for the switch, and so all commands, would wait for that capture.
        await self._try_doubtful_snapshot()
        return True

    async def _try_doubtful_snapshot(self) -> None:
        """Raise `StorageError` if snapshots fail, because a switch would then only stop the commands."""
        is_writer = (
            self._tracker.is_in_force and self._tracker.has_own_state and self._tracker.switch_needs_snapshot
        )
        if is_writer and (self._machine.snapshot_problem or self._machine.omissions):
            await self._runtime.write_snapshot()

    async def _rehearse(self, tenure: Tenure) -> None:
        try:
            if not await self._rehearsal.run():
                return
            self._roster.rehearsed_in = tenure
        except IncompatibleCode as error:
            self._tracker.failed_upgrade = str(error)
            build = describe(self._tracker.own.name)
            _log.error("the upgrade of %s was undone: %s", build, error, exc_info=error.__cause__)
        self._tracker.note_change()

    async def before_upgrade(self, timeout: float) -> None:
        """Return once an operator's request for this member's version may go on. Raises `WrongVersion`."""
        tracker, adapter, clock = self._tracker, self._adapter, asyncio.get_running_loop().time
        deadline, problem = clock() + timeout, ""
        while (
            tracker.tenure.build and adapter.version < adapter.code_version and self._runtime.halted is None
        ):
            if tracker.is_unmigrated:  # The upgrade is part of the switch to this member's build.
                problem = tracker.upgrade_failure
            else:
                try:
                    if (
                        not (tracker.switch_needs_snapshot and tracker.is_in_force)
                        or await self._rehearsal.run()
                    ):
                        return
                except IncompatibleCode as error:
                    problem = str(error)
            if problem or clock() > deadline:
                why = problem or f"{describe(tracker.own.name)} has yet to come into force"
                raise WrongVersion(f"cannot switch, and nothing has changed: {why}", adapter.code_version)
            await asyncio.sleep(_POLL_SECONDS)
