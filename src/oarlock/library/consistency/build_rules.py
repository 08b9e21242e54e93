"""The decisions of a deployment with builds, as pure functions.

Safety rests on the first section alone, which depends only on the log. The others decide from what members
have reported, which may be outdated. A wrong decision there costs time, but changes no answer.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from oarlock.library.consistency.code_rules import is_quorum
from oarlock.machine.built_in.tenure import Tenure
from oarlock.raft.types import Configuration, NodeId

# ---- What a member may do with the log and with its state


def may_apply(build: str, tenure: Tenure, stamp: int) -> bool:
    """Whether a member may go past a command of the application, instead of standing by."""
    return tenure.allows(build) or tenure.voids(stamp)


def may_enter(build: str, tenure: Tenure, following: Tenure) -> bool:
    """Whether a member may take its own state into the next tenure, instead of waiting for a snapshot."""
    if following.accepted_by:
        return False  # One member's new outcome replaces all other states, even those of the right build.
    # Before the first build, every member has computed a state with its own code.
    return tenure.number > 0 or following.allows(build)


class Custody(NamedTuple):
    """What a member may do with its state."""

    is_native: bool = True
    """Whether its build was in force with this state. Other builds write no snapshot, which might differ."""
    due: int = 0
    """The index that its snapshot has to reach, so that another build can continue from there."""


def custody_of_snapshot(build: str, tenure: Tenure) -> Custody:
    return Custody(is_native=tenure.allows(build))


def custody_in(following: Tenure, index: int, build: str, tenure: Tenure, custody: Custody) -> Custody:
    """Return a member's custody after it has entered the next tenure, which begins at an index."""
    has_finished = tenure.allows(build) and (following.build != tenure.build or following.is_paused)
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
    """It has halted for another reason, such as a snapshot that it cannot read."""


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


def _running(reports: Reports, build: str) -> list[NodeId]:
    """Return the members that can be relied on to run a build."""
    return [member for member, each in _sound(_staying(reports)).items() if each.build == build]


def majority_build(configuration: Configuration, reports: Reports) -> str | None:
    """Return the build of a majority of the voters: "" if they have none, and None if they do not agree."""
    builds = dict.fromkeys(each.build for each in reports.values())
    return next((build for build in builds if is_quorum(configuration, _running(reports, build))), None)


# ---- Switching


def first_tenure(
    configuration: Configuration, own: Report, reports: Reports, *, is_new: bool
) -> Tenure | None:
    """Return the tenure that a member proposes in a cluster that has never had a build.

    Args:
        is_new: Whether no command has run yet. Commands then wait, so any build is better than none.
    """
    if not all(each.build for each in reports.values()):
        return None
    if is_quorum(configuration, reports if is_new else _running(reports, own.build)):
        return Tenure(own.tenure.number + 1, own.build)
    return None


def next_tenure(configuration: Configuration, tenure: Tenure, reports: Reports) -> Tenure | None:
    """Return the tenure that a current member proposes after the first: a switch, or a pause."""
    wanted = majority_build(configuration, reports)
    if wanted is not None and wanted != tenure.build:
        return Tenure(tenure.number + 1, wanted)
    staying = _staying(reports)
    can_go_on = is_quorum(configuration, staying) and bool(_running(reports, tenure.build))
    if tenure.is_paused and can_go_on:
        return Tenure(tenure.number + 1, tenure.build)
    # Once builds are given up, restarted members send no reports, and would seem to be down.
    has_builds = tenure.build or any(each.build for each in reports.values())
    if has_builds and not tenure.is_paused and not can_go_on and len(staying) < len(reports):
        return Tenure(tenure.number + 1, tenure.build, is_paused=True)
    return None


def state_source(own: Report, reports: Reports) -> NodeId | None:
    """Return the member whose snapshot a member that stands by loads now."""
    is_orphaned = not _having(_staying(reports), Condition.CURRENT, Condition.BEHIND)
    offers = [
        (each.offer, member)
        for member, each in _sound(reports).items()
        if each.offer > own.applied
        and (each.tenure.allows(own.build) or (each.tenure.is_paused and is_orphaned))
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


def accepting_tenure(configuration: Configuration, latest: Tenure, reports: Reports) -> Tenure | None:
    """Return the tenure with which an operator lets the majority's build execute another's commands."""
    build = majority_build(configuration, reports)
    if build is None or awaited_tenure(reports) is None:
        return None
    member = max(_running(reports, build), key=lambda each: (reports[each].applied, each))
    return Tenure(latest.number + 1, build, accepted_by=member)


# ---- Serving


def best_servers(reports: Reports) -> list[NodeId]:
    """Return the members to which calls go. During a switch, an old one still serves queries and locks."""
    tenure, staying = latest_tenure(reports), _staying(reports)
    ranks = {
        member: (tenure.allows(each.build), member in staying)
        for member, each in _having(reports, Condition.CURRENT).items()
    }
    return sorted(member for member in ranks if ranks[member] == max(ranks.values()))


def lacks_executor(configuration: Configuration, reports: Reports) -> bool:
    """Whether no member runs the build in force, and no other build has the majority for a switch."""
    tenure = latest_tenure(reports)
    is_run = any(tenure.allows(each.build) for each in _sound(reports).values())
    return not is_run and majority_build(configuration, reports) is None


def needs_state(
    configuration: Configuration, build: str, reports: Reports, silent: Collection[NodeId]
) -> bool:
    """Whether a starting member is only healthy once it executes, which keeps the last old member running.

    Args:
        silent: The members that may be about to report the same build.
    """
    completes_majority = is_quorum(configuration, [*_running(reports, build), *silent])
    return completes_majority or latest_tenure(reports).allows(build)
