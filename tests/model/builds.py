"""A model of deployments with builds, which runs the production rules.

Raft is taken for granted: there is one committed log. A connected member applies it at once. One that is cut
off or down stays behind, and what it proposes from there is still logged, like a delayed message. The effect
of a command is the build that executes it, so any two builds differ in every command.

A letter stands for a build. A, B and C have version 1, and "a" is A with other source files. U and F have
version 2. U's upgrade always succeeds, but F's only until the first command. X cannot load a state that has
a command of another build.
"""

from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from oarlock.library.builds import rules
from oarlock.library.builds.rules import Condition, Custody, Report
from oarlock.machine.built_in.tenure import Build, Tenure
from oarlock.raft.types import Configuration

ONE_BUILD = "a command is only executed by the build that has validated it"
ONE_STATE = "all members have the same state at an index"
NO_CANARY = "a build that has never been in force writes no snapshot"
GOES_ON = "after clean stops, the majority's build gets the state without help"
RECOVERS = "after crashes, it does once the builds that the members ask for have run"
MIGRATED = "a command only meets a state that has the version of its build"
REHEARSED = "an upgrade that fails is never logged"
FITS = "a build that cannot work with the state never comes into force"


def identity(build: str) -> Build:
    return Build(build.upper(), ord(build))


def version_of(build: str) -> int:
    return 2 if build in "UF" else 1


class Command(NamedTuple):
    stamp: int
    validated_by: str
    is_upgrade: bool = False


class State(NamedTuple):
    applied: int
    tenure: Tenure
    effects: str
    """The build that has created the state, and those that have executed each command."""
    version: int = 1

    def is_readable_by(self, build: str) -> bool:
        return self.version <= version_of(build) and not (build == "X" and self.effects[1:].strip("X"))

    def breaks_upgrade_of(self, build: str) -> bool:
        return build == "F" and self.version == 1 and len(self.effects) > 1


class Member(NamedTuple):
    build: str
    state: State
    snapshot: State | None = None
    custody: Custody = Custody()
    accepted_at: int = 0
    is_cut_off: bool = False
    is_leaving: bool = False
    has_failed: bool = False
    rehearsed_in: Tenure | None = None

    @property
    def identity(self) -> Build:
        return identity(self.build)

    @property
    def has_state(self) -> bool:
        return self.state.is_readable_by(self.build)

    @property
    def is_unmigrated(self) -> bool:
        return self.state.version < version_of(self.build)

    @property
    def stored(self) -> int:
        return 0 if self.snapshot is None else self.snapshot.applied

    def loading(self, snapshot: State) -> Member:
        custody = rules.custody_of_snapshot(self.identity, snapshot.tenure)
        return self._replace(state=snapshot, snapshot=snapshot, custody=custody)

    def restarted(self, build: str) -> Member:
        empty = Member(build, State(0, Tenure(), build), is_cut_off=self.is_cut_off)
        return empty if self.snapshot is None else empty.loading(self.snapshot)


class Budget(NamedTuple):
    """How many steps of each kind are left."""

    commands: int = 0
    crashes: int = 0
    stops: int = 0
    partitions: int = 0
    snapshots: int = 0
    """Those that no rule asks for."""
    acceptances: int = 0


class World(NamedTuple):
    log: tuple[Command | Tenure, ...]
    members: tuple[Member, ...]
    budget: Budget
    violation: str = ""

    def spending(self, kind: str) -> World:
        return self._replace(budget=self.budget._replace(**{kind: getattr(self.budget, kind) - 1}))

    def having(self, id_: int, member: Member) -> World:
        return self._replace(members=(*self.members[: id_ - 1], member, *self.members[id_:])).applied()

    def logging(self, entry: Command | Tenure) -> World:
        return self._replace(log=(*self.log, entry)).applied()

    def applied(self) -> World:
        violations = [self.violation]
        members = tuple(each if each.is_cut_off else self._apply(each, violations) for each in self.members)
        return self._replace(members=members, violation=max(violations))

    def _apply(self, member: Member, violations: list[str]) -> Member:
        if not member.has_state:
            return member
        for index, entry in enumerate(self.log[member.state.applied :], member.state.applied + 1):
            (_, tenure, effects, version), custody = member.state, member.custody
            is_accepted = index <= member.accepted_at
            if isinstance(entry, Command):
                if not (rules.may_apply(member.identity, tenure, entry.stamp) or is_accepted):
                    break
                if not tenure.voids(entry.stamp):
                    if entry.is_upgrade:
                        violations += [REHEARSED] * member.state.breaks_upgrade_of(member.build)
                        version = 2
                    else:
                        violations += [MIGRATED] * member.is_unmigrated
                        effects += member.build
                    if member.build != entry.validated_by and not is_accepted:
                        violations.append(ONE_BUILD)
            elif tenure.is_followed_by(entry):
                if not (rules.may_enter(member.identity, tenure, entry) or is_accepted):
                    break
                tenure, custody = entry, rules.custody_in(entry, index, member.identity, tenure, custody)
            member = member._replace(state=State(index, tenure, effects, version), custody=custody)
        return member

    def tenures(self) -> list[tuple[int, Tenure]]:
        found = [(0, Tenure())]
        for index, entry in enumerate(self.log, 1):
            if isinstance(entry, Tenure) and found[-1][1].is_followed_by(entry):
                found.append((index, entry))
        return found

    def reports(self) -> dict[int, Report]:
        found = {
            id_: self._report(id_, each) for id_, each in enumerate(self.members, 1) if not each.is_cut_off
        }
        wants = rules.wanted_build(configuration_of(len(self.members)), found)
        return {id_: replace(each, wants=wants) for id_, each in found.items()}

    def _report(self, id_: int, member: Member) -> Report:
        (applied, tenure, _, version), awaits = member.state, None
        is_tentative = rules.is_tentative(member.accepted_at, member.stored)
        condition = Condition.BEHIND if is_tentative else Condition.CURRENT
        if not member.has_state:
            condition = Condition.FAULTY
        elif applied < len(self.log):
            entry = self.log[applied]
            condition, awaits = Condition.STANDING_BY, entry if isinstance(entry, Tenure) else tenure
        return Report(
            member.identity.name,
            condition,
            tenure,
            applied,
            offer=member.stored if member.stored >= member.custody.due else 0,
            awaits=awaits,
            leaving=(id_,) * member.is_leaving,
            sources=member.identity.sources,
            code_version=version_of(member.build),
            version=version,
            is_unmigrated=member.is_unmigrated,
            failure="failed" * ((member.has_failed and member.is_unmigrated) or not member.has_state),
        )


@cache
def configuration_of(size: int) -> Configuration:
    return Configuration(voters=tuple(range(1, size + 1)))


Steps = Iterator[tuple[str, World]]


class Deployments:
    """Members that have the given builds, in a cluster in which the build A is in force.

    Args:
        is_new: Whether the members are empty. Otherwise, all have a snapshot of A.
        releases: The builds with which a member may restart.
    """

    def __init__(self, builds: str, budget: Budget, *, is_new: bool = False, releases: str = "ABC") -> None:
        self._configuration, self._releases = configuration_of(len(builds)), releases
        self._has_crashes = bool(budget.crashes or budget.partitions)
        first = State(1, Tenure(1, "A", sources=ord("A")), "A")
        members = tuple(Member("", first, None if is_new else first).restarted(each) for each in builds)
        self.initial = World((first.tenure,), members, budget).applied()
        self._recovering: set[World] = set()

    def steps(self, world: World) -> Steps:
        for step, after in (*self._duties(world), *self._events(world)):
            # Unless the log names a member, the order of the members does not matter.
            names_member = after.budget.acceptances < self.initial.budget.acceptances
            yield (
                step,
                after if names_member else after._replace(members=tuple(sorted(after.members, key=_rank))),
            )

    def _duties(self, world: World) -> Steps:
        """Yield what the members do by themselves."""
        reports, (began_at, latest) = world.reports(), world.tenures()[-1]
        for id_, report in reports.items():
            member = world.members[id_ - 1]
            if member.stored < member.custody.due:
                yield f"{member.build} hands over", _written(world, id_, member)
            if report.condition is Condition.CURRENT and member not in world.members[: id_ - 1]:
                yield from self._switching(world, id_, reports)
            if report.condition not in (Condition.STANDING_BY, Condition.FAULTY):
                continue
            if (latest.accepted_by, latest.build) == (id_, member.build):
                yield f"{member.build} repeats", world.having(id_, member._replace(accepted_at=began_at))
            elif (source := rules.state_source(report, reports)) is not None:
                yield (
                    f"{member.build} loads",
                    world.having(id_, member.loading(world.members[source - 1].snapshot)),
                )

    def _switching(self, world: World, id_: int, reports: dict[int, Report]) -> Steps:
        """Yield what `Switch.advance` does."""
        member = world.members[id_ - 1]
        state, facts = member.state, (self._configuration, reports[id_], reports, member.rehearsed_in)
        if (following := rules.proposal(*facts)) is not None:
            build, after = chr(following.sources), world.logging(following)
            can_work = state.is_readable_by(build) and not state.breaks_upgrade_of(build)
            step = f"{build} {'pauses' if following.is_paused else 'begins'}"
            yield step, after if can_work else after._replace(violation=FITS)
        elif rules.needs_rehearsal(*facts):
            if state.breaks_upgrade_of(member.build):
                yield f"{member.build} fails", world.having(id_, member._replace(has_failed=True))
            else:
                yield (
                    f"{member.build} rehearses",
                    world.having(id_, member._replace(rehearsed_in=state.tenure)),
                )
        elif rules.may_upgrade(*facts):
            yield f"{member.build} upgrades", world.logging(Command(state.tenure.stamp, member.build, True))

    def _events(self, world: World) -> Steps:
        """Yield what callers, operators and faults do."""
        reports, latest = world.reports(), world.tenures()[-1][1]
        if world.budget.acceptances and (
            tenure := rules.accepting_tenure(self._configuration, latest, reports)
        ):
            yield f"{tenure.build} is accepted", world.spending("acceptances").logging(tenure)
        for id_, member in enumerate(world.members, 1):
            if member not in world.members[: id_ - 1] or latest.accepted_by:
                yield from self._work(world, id_, member)
                yield from self._faults(world, id_, member)

    def _work(self, world: World, id_: int, member: Member) -> Steps:
        build, tenure = member.build, member.state.tenure
        is_tentative = rules.is_tentative(member.accepted_at, member.stored)
        is_serving = member.has_state and rules.may_serve(
            member.identity, tenure, is_unmigrated=member.is_unmigrated, is_tentative=is_tentative
        )
        if world.budget.commands and tenure.number and rules.may_propose(tenure, is_serving=is_serving):
            yield f"{build} proposes", world.spending("commands").logging(Command(tenure.stamp, build))
        if world.budget.snapshots and member.custody.is_native and member.state.applied > member.stored:
            yield f"{build} compacts", _written(world.spending("snapshots"), id_, member)
        if world.budget.stops and not member.is_leaving:
            yield f"{build} stops", world.spending("stops").having(id_, member._replace(is_leaving=True))
        if member.is_leaving and rules.may_leave(self._configuration, world.reports()):
            stopped = member._replace(snapshot=member.state) if member.custody.is_native else member
            for other in self._releases:
                yield f"{build} restarts as {other}", world.having(id_, stopped.restarted(other))

    def _faults(self, world: World, id_: int, member: Member) -> Steps:
        build = member.build
        for other in self._releases if world.budget.crashes else ():
            yield (
                f"{build} crashes, and runs {other}",
                world.spending("crashes").having(id_, member.restarted(other)),
            )
        if member.is_cut_off:
            back = member._replace(is_cut_off=False)
            yield f"{build} returns", world.having(id_, back)
            for snapshot in (each.snapshot for each in world.members if each.stored > member.state.applied):
                yield f"{build} returns, and gets a snapshot", world.having(id_, back.loading(snapshot))
        elif world.budget.partitions:
            yield (
                f"{build} disconnects",
                world.spending("partitions").having(id_, member._replace(is_cut_off=True)),
            )

    def violation(self, world: World) -> str:
        states = {each.state for each in world.members if each.state.applied}
        if len({each.applied for each in states}) < len(states):
            return world.violation or ONE_STATE
        return world.violation or self._stall(world)

    def _stall(self, world: World) -> str:
        """Check that commands are executed again if all members stay up and connected from now on."""
        members = tuple(each._replace(is_cut_off=False, is_leaving=False) for each in world.members)
        world, path = World(world.log, members, Budget()).applied(), []
        while world not in self._recovering:
            path.append(world)
            if len(path) > 100:
                return RECOVERS
            if (duty := next(self._duties(world), None)) is not None:
                world = duty[1]
            elif (awaited := rules.awaited_tenure(reports := world.reports())) is not None:
                if not (self._has_crashes or rules.unfit(reports)):
                    return GOES_ON
                id_ = awaited.accepted_by or 1
                world = world.having(id_, world.members[id_ - 1].restarted(chr(awaited.sources)))
            else:
                latest, servers = rules.latest_tenure(reports), rules.best_servers(reports)
                executes = servers and latest.allows(reports[servers[0]].identity) and not latest.is_paused
                if not (executes or rules.lacks_executor(self._configuration, reports)):
                    return GOES_ON
                standbys = [each for each in reports.values() if each.condition is Condition.STANDING_BY]
                if executes and any(latest.allows(each.identity) for each in standbys):
                    return GOES_ON
                break
        self._recovering.update(path)
        return ""


def _written(world: World, id_: int, member: Member) -> World:
    if all(tenure.sources != member.identity.sources for _, tenure in world.tenures()):
        return world._replace(violation=NO_CANARY)
    return world.having(id_, member._replace(snapshot=member.state))


def _rank(member: Member) -> tuple[object, ...]:
    return member.build, member.state.applied, member.stored, member[3:-1], str(member.rehearsed_in)
