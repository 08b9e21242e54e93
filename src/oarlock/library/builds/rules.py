"""The decisions of a deployment with builds, as pure functions.

Safety rests on the first section alone, which depends only on the log and on the member's own state. The
others decide from what members have reported, which may be outdated. A wrong decision there costs time, but
changes no answer.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from oarlock.library.versions.code_rules import is_quorum
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.built_in.tenure import Build, Tenure
from oarlock.raft.types import Configuration, NodeId

# ---- What a member may do with the log and with its state


def may_apply(build: Build, tenure: Tenure, stamp: int) -> bool:
    """Whether a member may go past a command of the application, instead of standing by."""
    return tenure.allows(build) or tenure.voids(stamp)


def may_enter(build: Build, tenure: Tenure, following: Tenure) -> bool:
    """Whether a member may take its own state into the next tenure, instead of waiting for a snapshot."""
    if following.accepted_by:
        return False  # One member's new outcome replaces all other states, even those of the right build.
    # Before the first build, every member has computed a state with its own code.
    return tenure.number > 0 or following.allows(build)


def may_inherit(build: Build, tenure: Tenure, checksum: int | None, *, is_recorded: bool) -> bool:
    """Whether a member may replay a command of other source files, once no running member has those.

    Args:
        checksum: Identifies the member's own code for that command.
        is_recorded: Whether the member has executed the entry before, so that its replay is verified.
    """
    return build.name == tenure.build and (is_recorded or checksum in tenure.commands)


def is_tentative(accepted_at: int, stored: int) -> bool:
    """Whether a state has an operator's new outcome that a restart might not reproduce."""
    return stored < accepted_at


def may_serve(build: Build, tenure: Tenure, *, is_unmigrated: bool, is_tentative: bool) -> bool:
    """Whether a member that applies the log may run calls on its own state."""
    return tenure.allows(build) and not is_unmigrated and not is_tentative


def may_propose(tenure: Tenure, *, is_serving: bool) -> bool:
    """Whether a member may stamp a command. The snapshot at the start of a pause has to have all of them."""
    return is_serving and not tenure.is_paused


def may_repeat(name: str, stamp: int, *, outcome_unknown: bool) -> bool:
    """Whether a command may be submitted again after it has failed because of another build."""
    # A member only stands by after its tenure, so a stamped command that is pending is void.
    return not outcome_unknown or stamp > 0 or name in MANAGEMENT


def is_rehearsed(tenure: Tenure, rehearsed_in: Tenure | None) -> bool:
    """Whether no command can have changed the state since a member's upgrades have succeeded on it."""
    if rehearsed_in is None:
        return False
    follows_pause = rehearsed_in.is_paused and rehearsed_in.is_followed_by(tenure)
    return follows_pause or rehearsed_in.number == tenure.number


class Custody(NamedTuple):
    """What a member may do with its state."""

    is_native: bool = True
    """Whether its build was in force with this state. Other builds write no snapshot, which might differ."""
    due: int = 0
    """The index that its snapshot has to reach, so that another build can continue from there."""


def custody_of_snapshot(build: Build, tenure: Tenure) -> Custody:
    return Custody(is_native=tenure.allows(build))


def custody_in(following: Tenure, index: int, build: Build, tenure: Tenure, custody: Custody) -> Custody:
    """Return a member's custody after it has entered the next tenure, which begins at an index."""
    is_replaced = (following.build, following.sources) != (tenure.build, tenure.sources)
    has_finished = tenure.allows(build) and not tenure.is_paused and (is_replaced or following.is_paused)
    due = index if has_finished or following.accepted_by else custody.due
    return Custody(custody.is_native or following.allows(build), due)


# ---- What members report


class Condition(enum.Enum):
    """How far a member's state can be used."""

    CURRENT = "current"
    """It applies the log, and has caught up. If its build is not in force, that lasts until a command."""
    BEHIND = "behind"
    """It applies the log, but has not caught up, or knows no leader."""
    STANDING_BY = "standing by"
    FAULTY = "faulty"
    """It has halted for another reason, or has no state because it cannot read its snapshot."""


class Report(msgspec.Struct, frozen=True):
    """What one member says about itself."""

    build: str
    condition: Condition
    tenure: Tenure
    """The tenure at its applied index."""
    applied: int
    offer: int = 0
    """The index of a snapshot from which the build of that tenure can continue, or 0."""
    awaits: Tenure | None = None
    """If it stands by: the tenure of the entry that it must not apply."""
    leaving: tuple[NodeId, ...] = ()
    """The members that it is about to stop or to remove."""
    sources: int = 0
    commands: tuple[int, ...] = ()
    """With `sources`, what a tenure of its build would list."""
    code_version: int = 0
    """The version of its class, or 0 if that is unknown."""
    version: int = 0
    """The latest version of the cluster that it knows of."""
    is_unmigrated: bool = False
    """Whether it serves no call until its upgrades have run."""
    failure: str = ""
    """Why it could not load the state, or migrate it."""
    wants: Build | None = None
    """Its `wanted_build`, for the members that are connected to fewer others."""
    is_stuck: bool = False
    """Whether it has failed to write the snapshot that another build needs."""
    was_ready: bool = False
    """Whether it has been healthy since its start."""
    is_hasty: bool = False  # compat-peer: 0.10, which switches builds without a pause unless it gets False
    is_rehearsing: bool = False
    rehearsed_in: Tenure | None = None
    """The tenure in which the latest successful rehearsal of its build has begun, on any member."""

    @property
    def identity(self) -> Build:
        return Build(self.build, self.sources)


Reports = Mapping[NodeId, Report]
"""The reports of the members that are running, including the one that decides."""


def latest_tenure(reports: Reports) -> Tenure:
    return max((each.tenure for each in reports.values()), key=lambda tenure: tenure.number)


def _staying(reports: Reports) -> Reports:
    leaving = {member for each in reports.values() for member in each.leaving}
    return {member: each for member, each in reports.items() if member not in leaving}


def _having(reports: Reports, *conditions: Condition) -> Reports:
    return {member: each for member, each in reports.items() if each.condition in conditions}


def _sound(reports: Reports) -> Reports:
    return _having(reports, Condition.CURRENT, Condition.BEHIND, Condition.STANDING_BY)


def is_too_old(report: Report, reports: Reports) -> bool:
    """Whether the cluster has gone past the version of a member's class."""
    return 0 < report.code_version < max(each.version for each in reports.values())


def unfit(reports: Reports) -> Reports:
    """Return the members whose build cannot work with the state. They vote and forward, but nothing else."""
    return {member: each for member, each in reports.items() if each.failure or is_too_old(each, reports)}


def _fit(reports: Reports) -> Reports:
    excluded = unfit(reports)
    return {member: each for member, each in _sound(reports).items() if member not in excluded}


def _reliable(reports: Reports) -> Reports:
    staying = _staying(reports)
    return {member: each for member, each in _fit(reports).items() if member in staying}


def _with_build(reports: Reports, build: Build) -> list[NodeId]:
    return [member for member, each in reports.items() if each.identity.matches(build)]


def _in_force(reports: Reports, tenure: Tenure) -> Reports:
    return {member: each for member, each in reports.items() if tenure.allows(each.identity)}


def wanted_build(configuration: Configuration, reports: Reports) -> Build | None:
    """Return the build that should be in force, or None if the voters do not agree."""
    reliable, tenure = _reliable(reports), latest_tenure(reports)

    def has_majority(build: Build) -> bool:
        return is_quorum(configuration, _with_build(reliable, build))

    builds = [*dict.fromkeys(each.identity for each in reliable.values())]
    if len(builds) == 1 and is_quorum(configuration, unfit(reports)):
        return builds[0]  # No other can work, so a deployment that waits for each member's health can go on.
    # The hosts of one build may all have different source files, and then any of them will do.
    named = [each for each in builds if has_majority(Build(each.name))]
    return max(named, key=lambda each: (has_majority(each), tenure.allows(each), each), default=None)


def _may_be_wanted(configuration: Configuration, build: Build, reports: Reports) -> bool:
    """Whether the missing reports could explain that a peer wants a build. If not, its view is outdated."""
    reliable, unheard = _reliable(reports), set(configuration.ids).difference(reports)
    alike = _with_build(reliable, Build(build.name))
    is_last = len(alike) == len(reliable) and is_quorum(configuration, {*unfit(reports), *unheard})
    return is_last or is_quorum(configuration, {*alike, *unheard})


def successor(configuration: Configuration, tenure: Tenure, reports: Reports) -> Build | None:
    """Return the build that is due to replace the one in force, if any."""
    own_view, reliable = wanted_build(configuration, reports), _reliable(reports)
    views = [own_view] if own_view else [each.wants for each in reports.values() if each.wants]
    others = [each for each in views if not tenure.allows(each) and _with_build(reliable, each)]
    return max((each for each in others if _may_be_wanted(configuration, each, reports)), default=None)


# ---- Switching


def _tenure_of(report: Report, before: Tenure, accepted_by: int = 0) -> Tenure:
    return Tenure(before.number + 1, report.build, False, accepted_by, report.sources, report.commands)


def first_tenure(
    configuration: Configuration, own: Report, reports: Reports, *, is_new: bool
) -> Tenure | None:
    """Return the tenure that a member proposes in a cluster that has never had a build.

    Args:
        is_new: Whether no command has run yet. Commands then wait, so any build is better than none.
    """
    if not all(each.build for each in reports.values()):
        return None
    wanted = wanted_build(configuration, reports)
    is_wanted = wanted is not None and wanted.matches(own.identity)
    if is_wanted or (is_new and is_quorum(configuration, reports)):
        return _tenure_of(own, own.tenure)
    return None


def _awaits_outcome(build: Build, tenure: Tenure, reports: Reports) -> bool:
    """Whether a build may have failed in a pause that has ended, and that report is still on its way."""
    return any(
        each.identity.matches(build) and each.tenure.is_paused and each.tenure.is_followed_by(tenure)
        for each in _having(reports, Condition.CURRENT).values()
    )


def next_tenure(configuration: Configuration, tenure: Tenure, reports: Reports) -> Tenure | None:
    """Return the tenure that pauses the build in force, or resumes it, if either is due."""
    staying, executors = _staying(reports), _in_force(_reliable(reports), tenure)
    can_go_on = is_quorum(configuration, staying) and bool(executors)
    is_stuck = can_go_on and all(each.is_stuck for each in executors.values())
    if (due := successor(configuration, tenure, reports)) is not None and not is_stuck:
        if can_go_on and _awaits_outcome(due, tenure, reports):
            return None
        return None if tenure.is_paused else tenure.continued(is_paused=True)
    if tenure.is_paused and can_go_on:
        return tenure.continued(is_paused=False)
    # Once builds are given up, restarted members send no reports, and would seem to be down.
    has_builds = tenure.build or any(each.build for each in reports.values())
    if has_builds and not tenure.is_paused and not can_go_on and len(staying) < len(reports):
        return tenure.continued(is_paused=True)
    return None


def _is_candidate(configuration: Configuration, own: Report, reports: Reports) -> bool:
    """Whether commands are paused so that a member's build can take over."""
    due = successor(configuration, own.tenure, reports)
    return own.tenure.is_paused and due == own.identity and own in _reliable(reports).values()


def proposal(
    configuration: Configuration, own: Report, reports: Reports, rehearsed_in: Tenure | None
) -> Tenure | None:
    """Return the tenure that a current member proposes after the first one, if any."""
    tenure, is_in_force = own.tenure, own.tenure.allows(own.identity)
    if _is_candidate(configuration, own, reports):
        is_ready = not own.is_unmigrated or is_rehearsed(tenure, rehearsed_in)
        return _tenure_of(own, tenure) if is_ready else None
    if not is_in_force and _in_force(_having(_fit(reports), Condition.CURRENT), tenure):
        return None  # Such a member knows better whether it can write the snapshot, or go on.
    if (following := next_tenure(configuration, tenure, reports)) is not None:
        return following
    # compat-data: 0.7, whose tenures name no source files
    lacks_sources = is_in_force and tenure.sources != own.sources
    if lacks_sources and not tenure.is_paused and wanted_build(configuration, reports) == own.identity:
        return _tenure_of(own, tenure)
    return None


def _holds_calls(configuration: Configuration, own: Report, reports: Reports) -> bool:
    """Whether a member's build is in force, and all its members keep the state unchanged for an upgrade."""
    tenure = own.tenure
    if tenure.is_paused or own not in _in_force(_fit(reports), tenure).values():
        return False
    migrating = [member for member, each in reports.items() if each.code_version >= own.code_version]
    if _has_older_twin(own, reports) or not is_quorum(configuration, {*migrating, *unfit(reports)}):
        return False
    members = _in_force(_having(reports, Condition.CURRENT), tenure).values()
    return all(each.is_unmigrated for each in members)


def _has_older_twin(own: Report, reports: Reports) -> bool:
    """Whether a member with an earlier version counts as the same build, and would halt at the upgrade."""
    twins = _in_force(_fit(reports), own.tenure).values() if own.tenure.allows(own.identity) else ()
    return any(each.code_version < own.code_version for each in twins)


def _rehearses_first(own: Report, reports: Reports) -> bool:
    """Whether it is a member's turn. An upgrade can block or kill its process, which must not end the quorum.

    A healthy member goes first, because an orchestrator restarts the others, which then forget a failure.
    """
    if any(each.is_rehearsing and _has_same_upgrades(each, own) for each in reports.values()):
        return False
    able = {member: each for member, each in _reliable(reports).items() if _has_turn(each, own.tenure)}
    alike = [member for member, each in able.items() if each.identity == own.identity and each.is_unmigrated]
    if not own.tenure.is_paused:  # Without a pause, no snapshot is on its way to those that stand by.
        alike = [member for member in alike if able[member].condition is Condition.CURRENT]
    return bool(alike) and able[min(alike, key=lambda member: (not able[member].was_ready, member))] is own


def _has_turn(report: Report, tenure: Tenure) -> bool:
    """Whether a member is among those that may rehearse in a tenure."""
    if report.condition is not Condition.BEHIND:
        return True
    # A member is behind for a moment after it has loaded the snapshot. If it lost its turn, two would begin.
    return report.was_ready and report.tenure == tenure


def latest_rehearsal(own: Report, reports: Reports) -> Tenure | None:
    """Return a member's `Report.rehearsed_in`. The members of a build have equal code and states."""
    alike = [each for each in reports.values() if _has_same_upgrades(each, own)]
    tenures = [each.rehearsed_in for each in alike if each.rehearsed_in is not None]
    return max(tenures, key=lambda tenure: tenure.number, default=None)


def _has_same_upgrades(one: Report, other: Report) -> bool:
    return (one.identity, one.code_version) == (other.identity, other.code_version)


def needs_rehearsal(
    configuration: Configuration, own: Report, reports: Reports, rehearsed_in: Tenure | None
) -> bool:
    """Whether a current member tries its upgrades now."""
    if is_rehearsed(own.tenure, rehearsed_in) or not _rehearses_first(own, reports):
        return False
    return _is_candidate(configuration, own, reports) or _holds_calls(configuration, own, reports)


def may_upgrade(
    configuration: Configuration, own: Report, reports: Reports, rehearsed_in: Tenure | None
) -> bool:
    """Whether a current member logs the switch to the version of its class."""
    is_due = own.is_unmigrated and _holds_calls(configuration, own, reports)
    return is_due and is_rehearsed(own.tenure, rehearsed_in)


def state_source(own: Report, reports: Reports) -> NodeId | None:
    """Return the member whose snapshot a member that stands by loads now."""
    is_orphaned = not _having(_staying(reports), Condition.CURRENT, Condition.BEHIND)
    is_wanted = any(each.wants == own.identity for each in reports.values())
    offers = [
        (each.offer, member)
        for member, each in _sound(reports).items()
        if each.offer > own.applied
        and (each.tenure.allows(own.identity) or (each.tenure.is_paused and (is_wanted or is_orphaned)))
    ]
    return max(offers)[1] if offers else None


def may_leave(configuration: Configuration, reports: Reports) -> bool:
    """Whether the cluster can do without the members that are leaving, or would gain nothing by waiting."""
    staying, tenure = _staying(reports), latest_tenure(reports)
    if len(staying) == len(reports) or not tenure.number or not is_quorum(configuration, reports):
        return True
    standbys = _having(staying, Condition.STANDING_BY).values()
    if any(state_source(each, reports) not in (None, *staying) for each in standbys):
        return False
    if not _having(reports, Condition.CURRENT, Condition.BEHIND):
        return True
    if next_tenure(configuration, tenure, reports) is not None:
        return False
    heirs = _having(staying, Condition.CURRENT).values()
    return not _sound(staying) or any(each.tenure == tenure for each in heirs)


def awaited_tenure(reports: Reports) -> Tenure | None:
    """Return the tenure whose build has to run once more, because no running member can get past it."""
    standbys = _having(reports, Condition.STANDING_BY).values()
    if not standbys or _having(reports, Condition.CURRENT, Condition.BEHIND):
        return None
    if any(state_source(each, reports) is not None for each in standbys):
        return None
    return max(standbys, key=lambda each: each.applied).awaits


def is_heir(configuration: Configuration, own: Report, reports: Reports) -> bool:
    """Whether a member that stands by tries to replay the commands of other source files with its name."""
    if own.awaits is None or own.awaits.build != own.build or awaited_tenure(reports) is None:
        return False
    wanted = wanted_build(configuration, reports)
    has_rival = wanted is not None and wanted.name == own.build and not wanted.matches(own.identity)
    return is_quorum(configuration, reports) and not has_rival and not is_too_old(own, reports)


def accepting_tenure(configuration: Configuration, latest: Tenure, reports: Reports) -> Tenure | None:
    """Return the tenure with which an operator lets the majority's build execute another's commands."""
    build = wanted_build(configuration, reports)
    if build is None or awaited_tenure(reports) is None:
        return None
    member = max(_with_build(_reliable(reports), build), key=lambda each: (reports[each].applied, each))
    return _tenure_of(reports[member], latest, accepted_by=member)


# ---- Serving


def best_servers(reports: Reports) -> list[NodeId]:
    """Return the members to which calls go. During a switch, an old one still serves queries and locks."""
    tenure, staying = latest_tenure(reports), _staying(reports)
    ranks = {
        member: (tenure.allows(each.identity), member in staying)
        for member, each in _having(reports, Condition.CURRENT).items()
        if not each.is_unmigrated
    }
    return sorted(member for member in ranks if ranks[member] == max(ranks.values()))


def lacks_executor(configuration: Configuration, reports: Reports) -> bool:
    """Whether no member runs the build in force, and no other build has the majority for a switch."""
    tenure = latest_tenure(reports)
    return not _in_force(_fit(reports), tenure) and successor(configuration, tenure, reports) is None


def is_migrating(reports: Reports) -> bool:
    """Whether a member has the state, and could serve after its upgrades."""
    return any(each.is_unmigrated for each in _having(_fit(reports), Condition.CURRENT).values())


def is_upgrading(reports: Reports) -> bool:
    """Whether an upgrade is being rehearsed, or has been, and the build in force has yet to apply it."""
    tenure = latest_tenure(reports)
    is_rehearsed_now = any(
        each.is_unmigrated and is_rehearsed(tenure, each.rehearsed_in)
        for each in _in_force(_fit(reports), tenure).values()
    )
    return is_rehearsed_now or any(each.is_rehearsing for each in reports.values())


def needs_state(
    configuration: Configuration, own: Report, reports: Reports, silent: Collection[NodeId]
) -> bool:
    """Whether a starting member is only healthy once it executes, which keeps the last old member running.

    Args:
        silent: The members that may be about to report the same build.
    """
    if _has_older_twin(own, reports):
        return False  # Its upgrade waits until the deployment has reached that member.
    build = own.identity
    completes_majority = is_quorum(configuration, [*_with_build(_staying(reports), build), *silent])
    return completes_majority or latest_tenure(reports).allows(build)
