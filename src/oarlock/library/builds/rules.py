"""The decisions of a deployment with builds, as pure functions.

Raft assumes that all members apply an entry alike. A rolling deployment breaks that assumption, because old
and new code run side by side, and may give one command different effects. A vote could restore one state
afterwards, but not the answers that callers already have.

So the invariant is that **one build executes each entry**. A *build* is the code that a member runs. The log
is divided into *tenures*, each of which begins with an entry that names the build *in force*. A member with
another build *stands by*: it votes and stores entries, but stops applying them at the first command, and goes
on from a snapshot that the build in force has written. Each command carries the *stamp* of the tenure in
which it was validated. In any other tenure it is *void*, so no member executes it, and its proposer can
submit it again.

A deployment from build A to build B takes these steps:

1. Members restart with B, one after another, and stand by. They forward their calls to members with A.
2. Once a majority has B, it is the *successor*, and a *paused* tenure of A begins. Nothing is proposed in it,
   so the snapshot that A now writes has every command. `Custody` says which snapshot a member owes.
3. A member with B loads that snapshot, and *rehearses* its upgrades: it tries them without logging anything.
4. If they succeed, that member logs the tenure of B. If they fail, B is *unfit*, and A resumes.

If the last member with A is lost before step 2 has ended, nobody can write the snapshot. A member with other
code but the same name of the build is then an *heir*, which may replay the commands that `may_inherit`
allows. For all others, the cluster waits until A runs again, or an operator accepts a new outcome.

An *automatic* build has no name from the program, only a checksum of its code. It must not need an operator
where a cluster without builds would go on. So if no majority shares one, the members tell builds apart by a
coarser `Basis`, and at last *open* the tenure, in which all of them execute. Members that count as one build
although their classes declare different versions are *twins*.

Safety rests on the first section, which depends only on the log and on the member's own state. The others
decide from what members have reported, which may be outdated. A wrong decision there costs time, but changes
no answer. The exceptions are `must_open` and `first_unclaimed`, with which automatic builds go on where a
named one would wait.

`BuildTracker` and `oarlock.library.deployment` act on these rules. The alternatives are in
`docs/internals/decisions/0018-one-build-executes-each-entry.md`.
"""

import enum
from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from oarlock.library.versions.code_rules import is_quorum
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.built_in.tenure import AUTOMATIC, AutomaticBuild, Basis, Build, Tenure
from oarlock.raft.types import Configuration, NodeId
from oarlock.runtime.divergence import agreed_value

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


def may_inherit(
    build: Build, tenure: Tenure, *, is_unchanged: bool, is_recorded: bool, is_unclaimed: bool
) -> bool:
    """Whether a member may replay a command of other code with its name, once no snapshot can be had.

    Args:
        is_unchanged: Whether the member's own code for that command is the same.
        is_recorded: Whether the member has executed the entry before, so that its replay is verified.
        is_unclaimed: See `first_unclaimed`.
    """
    return build.name == tenure.build and (is_unchanged or is_recorded or is_unclaimed)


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
    """Its `Build.sources`. An automatic build is announced `WITHOUT_IMPORTS`, and then put `on_basis`."""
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
    is_rehearsing: bool = False
    rehearsed_in: Tenure | None = None
    """The tenure in which the latest successful rehearsal of its build has begun, on any member."""
    lacks_snapshots: bool = False
    """Whether its class has no snapshots, or cannot write one of the present state."""
    executed: int = 0
    """The last index that it may have answered for, in this run or an earlier one."""
    files: int = 0
    """Its `Code.sources`."""
    bytecode: int = 0
    """A checksum of its code that no setting and no named constant changes."""
    all_sources: tuple[int, ...] = ()
    """The checksum of its automatic build on each `Basis`. It is empty for any other, and on Oarlock 0.11."""

    @property
    def identity(self) -> Build:
        if self.all_sources:
            return AutomaticBuild(self.build, self.sources, self.all_sources)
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
    return _is_before(report, _latest_version(reports))


def _is_before(report: Report, version: int) -> bool:
    return 0 < report.code_version < version


def _latest_version(reports: Reports) -> int:
    return max([each.version for each in reports.values()], default=0)


def unfit(reports: Reports) -> Reports:
    """Return the members whose build cannot work with the state. They vote and forward, but nothing else."""
    latest = _latest_version(reports)
    return {member: each for member, each in reports.items() if each.failure or _is_before(each, latest)}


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


def _are_automatic(reports: Reports) -> bool:
    return all(each.build == AUTOMATIC for each in reports.values())


def _supporters(build: Build, reports: Reports) -> list[NodeId]:
    """Return the members that count for the majority with which a build comes into force."""
    reliable = _reliable(reports)
    # All releases have to agree on this rule. Otherwise, one would pause a tenure that another resumes.
    if build.is_automatic and not latest_tenure(reports).build and all(e.build for e in reports.values()):
        # Otherwise, `must_open` would undo the switch.
        return [each for each in _with_build(reliable, build) if not reliable[each].lacks_snapshots]
    # The hosts of one build may all have different source files, and then any of them will do.
    return _with_build(reliable, Build(build.name))


def wanted_build(configuration: Configuration, reports: Reports) -> Build | None:
    """Return the build that should be in force, or None if the voters do not agree."""
    reliable, tenure = _reliable(reports), latest_tenure(reports)

    def has_majority(build: Build) -> bool:
        return is_quorum(configuration, _with_build(reliable, build))

    builds = [*dict.fromkeys(each.identity for each in reliable.values())]
    if len(builds) == 1 and is_quorum(configuration, unfit(reports)):
        return builds[0]  # No other can work, so a deployment that waits for each member's health can go on.
    named = [each for each in builds if is_quorum(configuration, _supporters(each, reports))]
    if len(named) == 1:
        return named[0]
    return max(named, key=lambda each: (has_majority(each), tenure.allows(each), each), default=None)


def _may_be_wanted(configuration: Configuration, build: Build, reports: Reports) -> bool:
    """Whether the missing reports could explain that a peer wants a build. If not, its view is outdated."""
    reliable, unheard = _reliable(reports), set(configuration.ids).difference(reports)
    alike = _supporters(build, reports)
    is_last = len(alike) == len(reliable) and is_quorum(configuration, {*unfit(reports), *unheard})
    return is_last or is_quorum(configuration, {*alike, *unheard})


def successor(configuration: Configuration, tenure: Tenure, reports: Reports) -> Build | None:
    """Return the build that is due to replace the one in force, if any."""
    known = [build for each in reports.values() for build in (each.identity, each.wants) if build is not None]
    if all(map(tenure.names, known)):
        return None  # Every member asks this several times a second, even if no deployment is under way.
    own_view, reliable = wanted_build(configuration, reports), _reliable(reports)
    views = [own_view] if own_view else [each.wants for each in reports.values() if each.wants]
    others = [each for each in views if not tenure.names(each) and _with_build(reliable, each)]
    return max((each for each in others if _may_be_wanted(configuration, each, reports)), default=None)


# ---- Builds that differ between hosts


def on_basis(basis: Basis, reports: Reports) -> dict[NodeId, Report]:
    """Return the reports with the checksums that their automatic builds have on a basis."""
    if _has_member_of_0_11(reports):  # All members have to decide from the same checksums.
        return {**reports}
    mark = (int(basis),) if basis else ()
    return {
        member: replace(each, sources=each.all_sources[basis], commands=(*mark, *each.commands))
        if each.all_sources
        else each
        for member, each in reports.items()
    }


def wanted_basis(
    configuration: Configuration, tenure: Tenure, reports: Reports, *, is_lasting: bool
) -> Basis:
    """Return the basis on which all further decisions are made.

    A value that differs between hosts gives each one its own automatic build. Another basis then still tells
    some edits, but not all. So members leave a basis only for a split, and return once a majority shares it.

    Args:
        is_lasting: See `must_open`.
    """
    present = _basis_of(tenure, reports)
    # With two voters, a rolling change of a setting looks like a split, and the build in force covers it.
    may_leave = is_lasting or len(configuration.voters) > 2
    for basis in Basis:
        view = on_basis(basis, reports)
        if not tenure.build:
            is_suitable = _has_majority(configuration, _automatic_voters(configuration, view))
        elif basis < present:
            is_suitable = _has_majority(configuration, _reliable(view))
        else:
            is_suitable = (basis == present or may_leave) and not is_split(configuration, tenure, view)
        if is_suitable:
            return basis
    return present


def _basis_of(tenure: Tenure, reports: Reports) -> Basis:  # compat-data: 0.11
    """Return the basis of a tenure. Those of 0.11 have no mark, although they leave the imports out."""
    sums = [each.all_sources for each in reports.values() if each.all_sources]
    lacks_imports = any(each[Basis.WITHOUT_IMPORTS] == tenure.sources != each[Basis.EFFECT] for each in sums)
    return Basis.WITHOUT_IMPORTS if lacks_imports else tenure.basis


def _has_member_of_0_11(reports: Reports) -> bool:  # compat-peer: 0.11
    """Whether a member with an automatic build knows no `Basis`, and so reads only `Report.sources`."""
    return any(each.build == AUTOMATIC and not each.all_sources for each in reports.values())


def _has_majority(configuration: Configuration, reports: Reports) -> bool:
    """Whether a majority of the voters shares any build."""
    return any(is_quorum(configuration, _with_build(reports, each.identity)) for each in reports.values())


def _automatic_voters(configuration: Configuration, reports: Reports) -> Reports:
    """Return the reports of the voters if all are up with automatic builds, and otherwise none."""
    if not any(each.build == AUTOMATIC for each in reports.values()):
        return {}
    reliable = _reliable(reports)
    voters = {member: reliable[member] for member in configuration.voters if member in reliable}
    are_all_up = len(voters) == len(configuration.voters) and not configuration.outgoing
    return voters if are_all_up and _are_automatic(voters) else {}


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
    if wanted is not None and wanted.matches(own.identity):
        return _tenure_of(own, own.tenure)
    if not (is_new and is_quorum(configuration, reports)):
        return None
    if own.identity.is_automatic and wanted is not None:
        return None  # A member with that build proposes it.
    tenure = _tenure_of(own, own.tenure)
    return Tenure(tenure.number) if must_open(configuration, tenure, reports, is_lasting=True) else tenure


def must_open(configuration: Configuration, tenure: Tenure, reports: Reports, *, is_lasting: bool) -> bool:
    """Whether all members have to execute, because no automatic build could hand its state over or win.

    Args:
        is_lasting: Whether `is_split` has been true for longer than a rolling deployment would keep it so.
    """
    if tenure.build != AUTOMATIC:
        return False
    executors = _in_force(_having(_reliable(reports), Condition.CURRENT), tenure)
    if executors and all(each.lacks_snapshots for each in executors.values()):
        return True
    if tenure.basis is Basis.FILES and _has_member_of_0_11(reports):  # compat-peer: 0.11, in a rollback
        voters = _automatic_voters(configuration, reports)
        return bool(voters) and not _has_majority(configuration, voters)
    # Different edits, as in a deployment beside a canary, may well give different answers.
    files = {member: each.files for member, each in reports.items()}
    # A majority would not do here, because an edit of a constant leaves the bytecode of the code before it.
    bytecode = {each.bytecode for member, each in reports.items() if member in configuration.voters}
    is_one_program = len(bytecode) == 1 or agreed_value(configuration, files) is not None
    is_due = is_lasting or (is_one_program and len(configuration.voters) > 2)
    return is_due and is_split(configuration, tenure, reports)


def is_split(configuration: Configuration, tenure: Tenure, reports: Reports) -> bool:
    """Whether all voters are up with automatic builds, none of which has a majority."""
    voters = _automatic_voters(configuration, reports)
    if not voters or _has_majority(configuration, voters):
        return False
    # Every deployment to an even number of voters passes through a tie, in which any host can still be lost.
    builds = {each.identity for each in voters.values()}
    is_tied = len(builds) == 2 or 2 * len(_in_force(voters, tenure)) == len(voters)
    # But of two voters with the same files, one would stand by for ever beside the only copy of the state.
    return not is_tied or (len(voters) == 2 and len({each.files for each in voters.values()}) == 1)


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
    has_builds = tenure.build or any(each.build not in ("", AUTOMATIC) for each in reports.values())
    if has_builds and not tenure.is_paused and not can_go_on and len(staying) < len(reports):
        return tenure.continued(is_paused=True)
    return None


def _is_candidate(configuration: Configuration, own: Report, reports: Reports) -> bool:
    """Whether commands are paused so that a member's build can take over."""
    is_due = own.tenure.is_paused and successor(configuration, own.tenure, reports) == own.identity
    return is_due and own in _reliable(reports).values()


def proposal(
    configuration: Configuration,
    own: Report,
    reports: Reports,
    rehearsed_in: Tenure | None,
    *,
    is_split_lasting: bool = False,
) -> Tenure | None:
    """Return the tenure that a current member proposes after the first one, if any."""
    tenure, is_in_force = own.tenure, own.tenure.allows(own.identity)
    if must_open(configuration, tenure, reports, is_lasting=is_split_lasting):
        return Tenure(tenure.number + 1)
    if _is_candidate(configuration, own, reports):
        is_ready = not own.is_unmigrated or is_rehearsed(tenure, rehearsed_in)
        return _tenure_of(own, tenure) if is_ready else None
    if not is_in_force and _in_force(_having(_fit(reports), Condition.CURRENT), tenure):
        return None  # Such a member knows better whether it can write the snapshot, or go on.
    if (following := next_tenure(configuration, tenure, reports)) is not None:
        return following
    # compat-data: 0.7, whose tenures name no source files; 0.11, whose builds were all `WITHOUT_IMPORTS`
    is_vague = (tenure.sources, tenure.basis) != (own.sources, Basis.of(own.commands))
    lacks_sources = tenure.names(own.identity) and is_vague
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
    if not _may_migrate(own):
        return False
    if any(each.is_rehearsing and _has_same_upgrades(each, own) for each in reports.values()):
        return False
    able = {member: each for member, each in _reliable(reports).items() if _has_turn(each, own.tenure)}
    alike = [member for member, each in able.items() if each.identity == own.identity and _may_migrate(each)]
    alike = [member for member in alike if _gets_state(able[member], own.tenure, reports)]
    return bool(alike) and able[min(alike, key=lambda member: (not able[member].was_ready, member))] is own


def _gets_state(report: Report, tenure: Tenure, reports: Reports) -> bool:
    """Whether a member has the state, or is about to load it. Only in a pause is a snapshot on its way."""
    if not tenure.is_paused:
        return report.condition is Condition.CURRENT
    if report.condition in (Condition.CURRENT, Condition.BEHIND):
        return True
    return bool(_in_force(reports, tenure)) or state_source(report, reports) is not None


def _may_migrate(report: Report) -> bool:
    """Whether a member has pending upgrades, or cannot tell, because it stands by before the first tenure."""
    return report.is_unmigrated or (report.condition is Condition.STANDING_BY and not report.tenure.number)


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


def is_state_trapped(reports: Reports) -> bool:
    """Whether all members execute, but none that has the state can write the snapshot for the others."""
    holders = _having(reports, Condition.CURRENT).values()
    is_open = not latest_tenure(reports).build
    return is_open and bool(holders) and all(each.is_stuck and each.lacks_snapshots for each in holders)


def is_heir(configuration: Configuration, own: Report, reports: Reports) -> bool:
    """Whether a member that stands by tries to replay the commands of other code with its name."""
    if own.awaits is None or own.awaits.build != own.build:
        return False
    if own.identity.is_automatic and is_state_trapped(reports):
        return True
    if awaited_tenure(reports) is None:
        return False
    wanted = wanted_build(configuration, reports)
    has_rival = wanted is not None and wanted.name == own.build and not wanted.matches(own.identity)
    return is_quorum(configuration, reports) and not has_rival and not is_too_old(own, reports)


def first_unclaimed(members: Collection[NodeId], reports: Reports) -> int | None:
    """Return the index from which no member has executed an entry, so that no caller has had an answer.

    An automatic heir may run those commands even if it has edited them. None means that nobody can tell.

    Args:
        members: All that may have executed the entries, including any that were replaced since.
    """
    is_known = all(member in reports and reports[member].build == AUTOMATIC for member in members)
    return max(each.executed for each in reports.values()) + 1 if is_known else None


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


def corrects(own: Report, other: Report) -> bool:
    """Whether a member may have the cure for another's failure. On SQLite, that keeps the same build."""
    return own.identity.is_of_version and bool(other.failure) and other.files != own.files


def needs_state(
    configuration: Configuration, own: Report, reports: Reports, silent: Collection[NodeId]
) -> bool:
    """Whether a starting member is only healthy once it executes, which keeps the last old member running.

    Args:
        silent: The members that may be about to report the same build.
    """
    build, latest = own.identity, latest_tenure(reports)
    # A member that stands by may still be before the first tenure, where all builds count as the same.
    if own.tenure == latest and _has_older_twin(own, reports):
        return False  # Its upgrade waits until the deployment has reached that member.
    alike = {member: each for member, each in _staying(reports).items() if not corrects(own, each)}
    completes_majority = is_quorum(configuration, [*_with_build(alike, build), *silent])
    return completes_majority or (latest.allows(build) and not is_state_trapped(reports))
