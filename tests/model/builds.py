"""A model of deployments with builds, which runs the production `build_rules`.

Raft is taken for granted: there is one committed log. A connected member applies it at once. One that is cut
off or down stays behind, and what it proposes from there is still logged, like a delayed message. The effect
of a command is the build that executes it, so any two builds differ in every command.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.build_rules import Condition, Custody, Report
from oarlock.machine.built_in.tenure import Tenure
from oarlock.raft.types import Configuration

ONE_BUILD = "a command is only executed by the build that has validated it"
ONE_STATE = "all members have the same state at an index"
NO_CANARY = "a build that has never been in force writes no snapshot"
GOES_ON = "after clean stops, the majority's build gets the state without help"
RECOVERS = "after crashes, it does once the builds that the members ask for have run"
BUILDS = "ABC"


class Command(NamedTuple):
    stamp: int
    validated_by: str


class State(NamedTuple):
    applied: int
    tenure: Tenure
    effects: str
    """The build that has created the state, and those that have executed each command."""


class Member(NamedTuple):
    build: str
    state: State
    snapshot: State | None = None
    custody: Custody = Custody()
    accepted_at: int = 0
    is_cut_off: bool = False
    is_leaving: bool = False

    @property
    def stored(self) -> int:
        return 0 if self.snapshot is None else self.snapshot.applied

    def loading(self, snapshot: State) -> Member:
        custody = rules.custody_of_snapshot(self.build, snapshot.tenure)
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
        for index, entry in enumerate(self.log[member.state.applied :], member.state.applied + 1):
            (_, tenure, effects), custody = member.state, member.custody
            is_accepted = index <= member.accepted_at
            if isinstance(entry, Command):
                if not (rules.may_apply(member.build, tenure, entry.stamp) or is_accepted):
                    break
                if not tenure.voids(entry.stamp):
                    effects += member.build
                    if member.build != entry.validated_by and not is_accepted:
                        violations.append(ONE_BUILD)
            elif tenure.is_followed_by(entry):
                if not (rules.may_enter(member.build, tenure, entry) or is_accepted):
                    break
                tenure, custody = entry, rules.custody_in(entry, index, member.build, tenure, custody)
            member = member._replace(state=State(index, tenure, effects), custody=custody)
        return member

    def tenures(self) -> list[tuple[int, Tenure]]:
        found = [(0, Tenure())]
        for index, entry in enumerate(self.log, 1):
            if isinstance(entry, Tenure) and found[-1][1].is_followed_by(entry):
                found.append((index, entry))
        return found

    def reports(self) -> dict[int, Report]:
        return {
            id_: self._report(id_, each) for id_, each in enumerate(self.members, 1) if not each.is_cut_off
        }

    def _report(self, id_: int, member: Member) -> Report:
        (applied, tenure, _), awaits = member.state, None
        condition = Condition.BEHIND if member.stored < member.accepted_at else Condition.CURRENT
        if applied < len(self.log):
            entry = self.log[applied]
            condition, awaits = Condition.STANDING_BY, entry if isinstance(entry, Tenure) else tenure
        offer = member.stored if member.stored >= member.custody.due else 0
        return Report(member.build, condition, tenure, applied, offer, awaits, (id_,) * member.is_leaving)


Steps = Iterator[tuple[str, World]]


class Deployments:
    """Members that have the given builds, in a cluster in which the build A is in force.

    Args:
        is_new: Whether the members are empty. Otherwise, all have a snapshot of A.
    """

    def __init__(self, builds: str, budget: Budget, *, is_new: bool = False) -> None:
        self._configuration = Configuration(voters=tuple(range(1, len(builds) + 1)))
        self._has_crashes = bool(budget.crashes or budget.partitions)
        first = State(1, Tenure(1, "A"), "A")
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
        if any(each.condition is Condition.CURRENT for each in reports.values()):
            following = rules.next_tenure(self._configuration, latest, reports)
            if following is not None:
                yield (
                    f"{following.build} {'pauses' if following.is_paused else 'begins'}",
                    world.logging(following),
                )
        for id_, report in reports.items():
            member = world.members[id_ - 1]
            if member.stored < member.custody.due:
                yield f"{member.build} hands over", _written(world, id_, member)
            if report.condition is not Condition.STANDING_BY:
                continue
            if (latest.accepted_by, latest.build) == (id_, member.build):
                yield f"{member.build} repeats", world.having(id_, member._replace(accepted_at=began_at))
            elif (source := rules.state_source(report, reports)) is not None:
                yield (
                    f"{member.build} loads",
                    world.having(id_, member.loading(world.members[source - 1].snapshot)),
                )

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
        if (
            world.budget.commands
            and tenure.build == build
            and not tenure.is_paused
            and member.stored >= member.accepted_at
        ):
            yield f"{build} proposes", world.spending("commands").logging(Command(tenure.stamp, build))
        if world.budget.snapshots and member.custody.is_native and member.state.applied > member.stored:
            yield f"{build} compacts", _written(world.spending("snapshots"), id_, member)
        if world.budget.stops and not member.is_leaving:
            yield f"{build} stops", world.spending("stops").having(id_, member._replace(is_leaving=True))
        if member.is_leaving and rules.may_leave(self._configuration, world.reports()):
            stopped = member._replace(snapshot=member.state) if member.custody.is_native else member
            for other in BUILDS:
                yield f"{build} restarts as {other}", world.having(id_, stopped.restarted(other))

    def _faults(self, world: World, id_: int, member: Member) -> Steps:
        build = member.build
        for other in BUILDS if world.budget.crashes else ():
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
                if not self._has_crashes:
                    return GOES_ON
                id_ = awaited.accepted_by or 1
                world = world.having(id_, world.members[id_ - 1].restarted(awaited.build))
            else:
                latest, servers = rules.latest_tenure(reports), rules.best_servers(reports)
                executes = servers and latest.allows(reports[servers[0]].build) and not latest.is_paused
                if not (executes or rules.lacks_executor(self._configuration, reports)):
                    return GOES_ON
                break
        self._recovering.update(path)
        return ""


def _written(world: World, id_: int, member: Member) -> World:
    if all(tenure.build != member.build for _, tenure in world.tenures()):
        return world._replace(violation=NO_CANARY)
    return world.having(id_, member._replace(snapshot=member.state))


def _rank(member: Member) -> tuple[object, ...]:
    return member.build, member.state.applied, member.stored, member[3:]
