"""`Readiness`: says whether a deployment may go on after this member, and why calls have to wait."""

import asyncio
import logging
import math

from oarlock.library.builds import rules
from oarlock.library.builds.rules import Condition
from oarlock.library.builds.tracker import describe
from oarlock.library.connections import setup_problem
from oarlock.library.deployment.roster import Roster
from oarlock.library.versions.code_rules import is_quorum
from oarlock.library.versions.rollout import MIGRATING
from oarlock.machine.built_in.tenure import AUTOMATIC, Basis, Build, Tenure
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.replacement import is_lost_voter
from oarlock.runtime.startup import Step
from oarlock.runtime.status import BuildStatus

_log = logging.getLogger("oarlock.library")

_OUTAGE_SECONDS = 1.0
"""A shorter outage may only mean that a report is on its way."""
_LOG_SECONDS = 5.0
"""An outage is logged once its cause has stayed the same for this long."""
_DIFFERENCE_SECONDS = 30.0
"""Code that differs for longer than this may do so by accident, rather than for a deployment."""
_ACCEPT = (
    "`oarlock replica accept-build DATA_DIR` executes the latest commands again with the new build, which "
    "may change their effects"
)
_REBOOT = (
    "a machine may have rebooted without a clean stop, so no member can tell which of the latest commands "
    "were answered"
)
_SAME_FILES = (
    "The source files of the class are the same. Unless a deployment is under way, give all hosts the same "
    "value, sort what comes from a set, keep a value that commands do not depend on out of them, or pass "
    "`build=False`"
)
_UNCOVERED = {
    Basis.FILES: (
        "the build covers the source files, but not the settings, so changing one can take answers back"
    ),
    Basis.WITHOUT_IMPORTS: (
        "the build does not cover the files that commands import inside functions, so editing one can take "
        "answers back"
    ),
}
_BEFORE_UPGRADE = ". They would run before its upgrades, so accept only a build that suits the earlier state"


class Readiness:
    """Judges the reports on one member."""

    def __init__(self, roster: Roster) -> None:
        self._roster, self._runtime = roster, roster.runtime
        self._clock = asyncio.get_running_loop().time
        self._served_at = self._clock()
        self._outage, self._log_at = "", math.inf
        self._logged_refusal = ""
        self._difference, self._warn_at = "", math.inf

    def update(self) -> None:
        """Draw the conclusions from a `Roster.update`."""
        roster, runtime = self._roster, self._runtime
        if not (outage := self.outage()):
            self._served_at = self._clock()
            if (
                not self._roster.was_ready
                and runtime.leader_id
                and runtime.startup.is_finished(Step.PROMOTION)
            ):
                is_current = roster.own.condition is Condition.CURRENT
                self._roster.was_ready = is_current if roster.is_in_force else not self._start_problem()
        self._log_if_lasting(outage if runtime.leader_id and not roster.is_in_force else "")
        if (refusal := self._own_refusal()) != self._logged_refusal:
            self._logged_refusal = refusal
            if refusal:
                _log.error("%s", refusal)
        self._warn_of_lasting_difference()

    def _warn_of_lasting_difference(self) -> None:
        if (difference := self._describe_difference()) != self._difference:
            self._difference, self._warn_at = difference, self._clock() + _DIFFERENCE_SECONDS
        elif difference and self._clock() >= self._warn_at:
            self._warn_at = math.inf
            _log.warning("%s", difference)

    def _describe_difference(self) -> str:
        own, tracker = self._roster.own, self._roster.tracker
        if difference := tracker.difference(tracker.latest):
            in_force = (
                each for each in self._roster.reports.values() if tracker.latest.allows(each.identity)
            )
            has_same_files = any(each.files == own.files for each in in_force)
            advice = _SAME_FILES if has_same_files else "Complete the deployment, or roll it back"
            return (
                f"this member forwards its calls, because its code differs from the build in force in "
                f"{difference}. {advice}"
            )
        if not own.identity.is_automatic or tracker.latest.build:
            return self._uncovered()
        if difference := self._difference_between_hosts():
            return (
                "all members execute the commands, so an edit can take answers back, and their code differs "
                f"in {difference}. Make that the same on all hosts"
            )
        return ""

    def _difference_between_hosts(self) -> str:
        """Name what this member's automatic build does not share with that of another member, if anything."""
        own, identity = self._roster.own, self._roster.tracker.identity
        others = [each for each in self._roster.reports.values() if each.identity.is_automatic]
        others.sort(key=lambda each: each.files != own.files)  # An edit is not what keeps the hosts apart.
        other = next((each for each in others if each.commands != own.commands), None)
        return "" if other is None else identity.difference(other.commands)

    def _uncovered(self) -> str:
        """Return what the build in force leaves out because it differs between hosts, or ""."""
        if (text := _UNCOVERED.get(self._roster.tracker.latest.basis)) is None:
            return ""
        if difference := self._difference_between_hosts():
            return f"{text}. The hosts differ in {difference}: make that the same on all of them"
        return text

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
        if self._roster.was_ready:
            return self.outage() if self._is_outage_lasting else ""
        return self.outage() or self._start_problem() or "this member is still starting"

    def _start_problem(self) -> str:
        runtime, roster, build = self._runtime, self._roster, self._roster.tracker.own
        needs_state = rules.needs_state(runtime.configuration, roster.own, roster.reports, roster.silent())
        if (needs_state or roster.own.failure) and (refusal := self._own_refusal()):
            return refusal
        if needs_state and runtime.stands_by and rules.is_state_trapped(roster.reports):
            return (
                "no member can write a snapshot, and this one must not replay a command that it has edited: "
                "restart the edited members with the previous code, and then deploy again"
            )
        if needs_state:
            name = "its build" if build.is_automatic else describe(build.name)
            return f"this member waits for the switch to {name}: do not stop another member yet"
        return "" if runtime.startup.is_finished(Step.CATCH_UP) else "this member's log has not caught up"

    def _own_refusal(self) -> str:
        roster = self._roster
        return "" if roster.is_in_force else self.refusal(roster.own.identity)

    def refusal(self, build: Build | None = None) -> str:
        """Return why a build, or that of any member, cannot come into force; otherwise ""."""
        runtime, reports = self._runtime, self._roster.reports
        for member, each in rules.unfit(reports).items():
            if build is not None and (
                rules.corrects(self._roster.own, each) or not build.matches(each.identity)
            ):
                continue
            start = f"{describe(each.build)} cannot come into force"
            if not rules.is_too_old(each, reports):
                where = member_name(runtime.raft, member)
                advice = "and has changed nothing: roll it back, or correct it"
                return f"{start}, {advice}. On {where}, {each.failure}"
            # The members that a deployment has yet to reach are too old as well, which is no fault.
            alike = [other for other in reports if reports[other].identity.matches(each.identity)]
            if is_quorum(runtime.configuration, alike) or (
                each.failure and build is not None and not self._roster.was_ready
            ):
                version = max(other.version for other in reports.values())
                return (
                    f"{start}, because its class has version {each.code_version}, and the state was migrated "
                    f"to version {version}: deploy code that has this version"
                )
        return ""

    def _how_to_get_past(self, tenure: Tenure) -> str:
        runtime, reports = self._runtime, self._roster.reports
        # A member that has lost its data, or that the cluster no longer waits for, will not return.
        existing = {
            each.id: member_name(runtime.raft, each.id)
            for each in runtime.configuration.members
            if not is_lost_voter(each) and each.id not in runtime.owner.gone()
        }
        if tenure.accepted_by and tenure.accepted_by not in existing:
            return (
                "the member that was to execute the latest commands again is gone: repeat "
                "`oarlock replica accept-build DATA_DIR`"
            )
        cause, build = "no running member has the state, so", describe(tenure.build)
        if silent := [name for member, name in existing.items() if member not in reports]:
            cause = f"the state may be on {' or '.join(silent)}, which is silent. Unless it returns,"
        unmigrated = _BEFORE_UPGRADE if self._roster.tracker.is_unmigrated else ""
        accept = _ACCEPT + unmigrated
        files = ""
        if any(each.build == tenure.build and not tenure.allows(each.identity) for each in reports.values()):
            files = ", with the source files and the version of Python that it had before"
        if tenure.build == AUTOMATIC:
            difference = self._roster.tracker.difference(tenure)
            build, files = "the previous code", difference and f", because it differs in {difference}"
        rerun = (
            f"{build} has to run once more{files}: start it on "
            f"{existing.get(tenure.accepted_by, 'any member')}, and wait until all running members are "
            "healthy. Then stop it cleanly, so that it closes its replica"
        )
        if tenure.build == AUTOMATIC and self._roster.may_hide_answers and not silent:
            if self._roster.was_stopped_by_entry:
                return f"{_REBOOT}. One of them has crashed this member, so keep this code: {accept}"
            return f"{_REBOOT}. If one of them stops every member, {accept}. Otherwise, {rerun}"
        return f"{cause} {rerun}. If that is impossible, {accept}"

    def outage(self) -> str:
        """Return why no member can execute commands, or "" if one does, or is about to."""
        if not (cause := self._cause_of_outage()):
            return ""
        return f"{cause}. Note that {refusal}" if (refusal := self.refusal()) else cause

    def _cause_of_outage(self) -> str:
        runtime, reports = self._runtime, self._roster.reports
        if (tenure := rules.awaited_tenure(reports)) is not None:
            return self._how_to_get_past(tenure)
        if rules.lacks_executor(runtime.configuration, reports) and self.refusal():
            return "no member can execute commands"
        if not (self._roster.servers or rules.is_migrating(reports)):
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
            return setup_problem(self._runtime) or "there is no leader"
        if outage := self.outage():
            return outage
        if rules.is_upgrading(self._roster.reports):
            return MIGRATING
        if (due := rules.successor(self._runtime.configuration, tenure, self._roster.reports)) is not None:
            return f"the cluster is switching to {describe(due.name)}"
        if tenure.is_paused:
            return "commands wait, because members are stopping"
        if not any(tenure.allows(self._roster.reports[each].identity) for each in self._roster.servers):
            return f"the cluster is switching to {describe(tenure.build)}"
        return ""

    def _members(self) -> dict[str, str]:
        raft, reports = self._runtime.raft, self._roster.reports
        tenure = rules.latest_tenure(reports)
        return dict(
            sorted((member_name(raft, member), _label(each, tenure)) for member, each in reports.items())
        )

    def _why_unprotected(self, adoption_obstacle: str) -> str:
        """Return why all members execute the commands, although this one has a build; otherwise ""."""
        own, latest, reports = self._roster.own, self._roster.tracker.latest, self._roster.reports.values()
        if not own.build or latest.build or (latest.number and not own.identity.is_automatic):
            return ""
        if self._roster.tracker.is_premature:  # compat-data: 0.7
            return "the database of Oarlock 0.7 has yet to be converted"
        if adoption_obstacle or not (own.identity.is_automatic and all(each.build for each in reports)):
            return adoption_obstacle or "not all members have a build yet"
        if own.wants is not None:
            return ""  # That build is about to come into force.
        if any(each.lacks_snapshots for each in reports):
            return "the state cannot be handed over without a snapshot"
        return "no majority of the voters has the same commands and settings, or the same source files"

    def status(self, adoption_obstacle: str) -> BuildStatus:
        roster, tracker = self._roster, self._roster.tracker
        awaited = rules.awaited_tenure(roster.reports)
        return BuildStatus(
            own=tracker.own.name,
            in_force=tracker.latest.build,
            members=self._members(),
            stands_by=not roster.is_in_force,
            was_ready=self._roster.was_ready,
            needed="" if awaited is None else awaited.build,
            outage=self.outage() if self._is_outage_lasting and not roster.is_in_force else "",
            unprotected=self._why_unprotected(adoption_obstacle),
            uncovered=self._uncovered(),
            refused=self.refusal(),
            difference=tracker.difference(tracker.latest),
        )


def _label(report: rules.Report, tenure: Tenure) -> str:
    """Name a member's build, so that it can be told from the one in force."""
    is_edited = report.build == tenure.build and not tenure.allows(report.identity)
    other = "code" if report.identity.is_automatic else "source files"
    return f"{report.build} with other {other}" if is_edited else report.build
