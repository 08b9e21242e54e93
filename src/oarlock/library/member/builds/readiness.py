"""`Readiness`: says whether a deployment may go on after this member, and why calls have to wait."""

from __future__ import annotations

import asyncio
import logging
import math

from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.build_gate import describe
from oarlock.library.consistency.build_rules import Condition
from oarlock.library.member.builds.roster import Roster
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.startup import Step
from oarlock.runtime.status import BuildStatus

_log = logging.getLogger("oarlock.library")

_CONNECT_SECONDS = 2.0
"""For how long after this member's start a member that is not connected may still turn out to be running."""
_OUTAGE_SECONDS = 1.0
"""A shorter outage may only mean that a report is on its way."""
_LOG_SECONDS = 5.0
"""An outage is logged once its cause has stayed the same for this long."""
_ACCEPT = (
    "If that is impossible, `oarlock replica accept-build DATA_DIR` executes the latest commands again "
    "with the new build, which may change their effects"
)


class Readiness:
    """Judges the reports on one member.

    Attributes:
        was_ready: Whether the member has been healthy. It then stays so during a switch, while calls wait.
    """

    def __init__(self, roster: Roster) -> None:
        self._roster, self._runtime = roster, roster.runtime
        self._clock = asyncio.get_running_loop().time
        self._started_at = self._served_at = self._clock()
        self._outage, self._log_at = "", math.inf
        self.was_ready = False

    def update(self) -> None:
        """Draw the conclusions from a `Roster.update`."""
        roster, runtime = self._roster, self._runtime
        if not (outage := self.outage()):
            self._served_at = self._clock()
            if not self.was_ready and runtime.leader_id and runtime.startup.is_finished(Step.PROMOTION):
                is_current = roster.own.condition is Condition.CURRENT
                self.was_ready = is_current if roster.is_in_force else not self._start_problem()
        self._log_if_lasting(outage if runtime.leader_id and not roster.is_in_force else "")

    def _log_if_lasting(self, outage: str) -> None:
        if outage != self._outage:
            self._outage, self._log_at = outage, self._clock() + _LOG_SECONDS
        elif outage and self._clock() >= self._log_at:
            self._log_at = math.inf
            _log.error("%s", outage)

    @property
    def _is_outage_lasting(self) -> bool:
        return self._clock() > self._served_at + _OUTAGE_SECONDS

    def problem(self) -> str:
        """Return why the member is not healthy, as far as builds are concerned, or ""."""
        if self._roster.is_in_force:
            return ""
        if self.was_ready:
            return self.outage() if self._is_outage_lasting else ""
        return self.outage() or self._start_problem() or "this member is still starting"

    def _start_problem(self) -> str:
        runtime, reports, build = self._runtime, self._roster.reports, self._roster.gate.own
        is_early = self._clock() < self._started_at + _CONNECT_SECONDS
        silent = [
            each
            for each in runtime.others
            if each not in reports and (is_early or runtime.is_connected(each))
        ]
        if rules.needs_state(runtime.configuration, build, reports, silent):
            return f"this member waits for the switch to {describe(build)}: do not stop another member yet"
        return "" if runtime.startup.is_finished(Step.CATCH_UP) else "this member's log has not caught up"

    def outage(self) -> str:
        """Return why no member can execute commands, or "" if one does, or is about to."""
        runtime, reports = self._runtime, self._roster.reports
        if (tenure := rules.awaited_tenure(reports)) is not None:
            where = member_name(runtime.raft, tenure.accepted_by) if tenure.accepted_by else "any member"
            cause = "no running member has the state, so"
            if silent := [member_name(runtime.raft, each) for each in runtime.others if each not in reports]:
                cause = f"the state may be on {' or '.join(silent)}, which is silent. Unless it returns,"
            return (
                f"{cause} {describe(tenure.build)} has to run once more: "
                f"start it on {where}, and wait until all running members are healthy. {_ACCEPT}"
            )
        if not self._roster.servers:
            return "no member that has the state is available yet"
        if rules.lacks_executor(runtime.configuration, reports):
            members = ", ".join(f"{name} runs {describe(build)}" for name, build in self._members().items())
            return (
                f"no member runs {describe(rules.latest_tenure(reports).build)}, which is in force, "
                f"and no other build has a majority: {members}. Deploy one build to most voters"
            )
        return ""

    def obstacle(self) -> str:
        """Return why a call may have timed out, or ""."""
        tenure = rules.latest_tenure(self._roster.reports)
        if not self._runtime.leader_id:
            return "there is no leader"
        if outage := self.outage():
            return outage
        if tenure.is_paused:
            return "commands wait, because members are stopping"
        if not tenure.allows(self._roster.reports[self._roster.servers[0]].build):
            return f"the cluster is switching to {describe(tenure.build)}"
        return ""

    def _members(self) -> dict[str, str]:
        raft, reports = self._runtime.raft, self._roster.reports
        return dict(sorted((member_name(raft, member), each.build) for member, each in reports.items()))

    def status(self, adoption_obstacle: str) -> BuildStatus:
        roster, gate = self._roster, self._roster.gate
        awaited = rules.awaited_tenure(roster.reports)
        sources = {each.sources for each in roster.announcements.values() if each.report.build == gate.own}
        unprotected = ""
        if gate.own and not gate.latest.number:
            unprotected = adoption_obstacle or "not all members have a build yet"
        elif gate.own and len(sources) > 1:
            unprotected = f"members with different code have {describe(gate.own)}"
        return BuildStatus(
            own=gate.own,
            in_force=gate.latest.build,
            members=self._members(),
            stands_by=not roster.is_in_force,
            was_ready=self.was_ready,
            needed="" if awaited is None else awaited.build,
            outage=self.outage() if self._is_outage_lasting and not roster.is_in_force else "",
            unprotected=unprotected,
        )
