"""`BuildMembers`: the members' side of a workload with builds."""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from oarlock.errors import IncompatibleCode, OarlockError
from oarlock.library.access import QueryCall
from oarlock.library.member.components import TimerOptions
from oarlock.library.versions.logged_calls import call_in
from oarlock.machine import Command, InThread, Machine, StateMachine, TakesLong
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.tenure import AutomaticBuild, Build, runs_application
from oarlock.machine.declare import kind_of
from oarlock.machine.values.calls import decode_call, encode_call, spec_of
from oarlock.runtime.runtime import Runtime
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.builds.deployer import Deployer
from oarlock.sim.workloads.library_member import LibraryMember, running_host
from oarlock.sim.workloads.workload import MemberResponse, failed


class _ReportingAdapter(MachineAdapter):
    """An adapter that reports the upgrades that fail in a rehearsal."""

    on_failed_upgrade: Callable[[IncompatibleCode], None]

    async def rehearse_upgrades(self, in_thread: InThread) -> None:
        try:
            await super().rehearse_upgrades(in_thread)
        except IncompatibleCode as error:
            self.on_failed_upgrade(error)
            raise


class BuildMember(LibraryMember):
    """A member that reports each command of the application that it executes, and what its code refuses."""

    def __init__(self, machine: StateMachine, build: str, workload: BuildMembers) -> None:
        adapter = _ReportingAdapter(machine)
        adapter.on_failed_upgrade = workload.upgrade_failed
        name = workload.name_of(build, adapter)
        super().__init__(adapter, lambda _: None, is_comparable=False, build=name)
        self.adapter.backend.open(None, is_new=True)
        self.host = running_host()
        self.build = build
        self.machine = machine
        self._workload = workload

    async def run(self, member: SimMember, runtime: Runtime, timers: TimerOptions | None = None) -> None:
        self.member = member
        try:
            await super().run(member, runtime, timers)
        except IncompatibleCode as error:  # `refused` or `halted` has judged the cause.
            member.log("fail", f"refuses to start: {error}")
            member.world.soon(self._workload.deployer.restart, member)

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        with self._reporting_refusal():
            return super().prepare(chunks)

    def install(self, prepared: Any, applied_index: int) -> None:
        with self._reporting_refusal():
            super().install(prepared, applied_index)
        if self.tracker.unreadable:
            self._workload.refused(self, self.tracker.unreadable)

    @contextmanager
    def _reporting_refusal(self) -> Iterator[None]:
        try:
            yield
        except IncompatibleCode as error:
            self._workload.refused(self, str(error))
            raise

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        try:
            with self._reporting_halt():
                results = super().apply(commands, applied_index)
        except TakesLong as long:
            raise TakesLong(partial(self._apply_long, long, commands)) from None
        self._report(commands)
        return results

    async def _apply_long(
        self, long: TakesLong, commands: Sequence[Command], in_thread: InThread
    ) -> list[Any]:
        with self._reporting_halt():
            results = await long.beside(in_thread)
        self._report(commands)
        return results

    @contextmanager
    def _reporting_halt(self) -> Iterator[None]:
        try:
            yield
        except IncompatibleCode as error:
            self._workload.halted(self, error)
            raise

    def _report(self, commands: Sequence[Command]) -> None:
        self._workload.applied(self)
        for command in commands:  # `ObservedMachine` passes one at a time.
            name = call.name if (call := call_in(command.data)) else ""
            found = self.adapter.commands.by_name.get(name)
            if found and runs_application(name) and self.adapter.last_run.get(found.name) == command.index:
                self._workload.executed(self, command)
        self._check_log()

    def _check_log(self) -> None:
        """If no member can write a snapshot, one that lags could otherwise never complete the quorum."""
        if self.runtime is not None and not self.tracker.may_snapshot:
            log, newest = self.runtime.raft.log, self.runtime.raft.snapshots.newest
            if newest is not None and log.base_index > newest.snapshot.index:
                raise AssertionError(f"it has dropped entry {log.base_index}, but can write no snapshot")

    def close(self) -> None:
        super().close()
        self.adapter.close()

    async def call(self, method: Callable[..., Any], arguments: tuple[Any, ...], timeout: float) -> Any:
        """Submit a command or run a query, as the member's own program does."""
        frontend, machine = self.components.frontend, self.machine
        args, kwargs = spec_of(method, machine).split(arguments)
        if kind_of(method) == "query":
            return await frontend.query(QueryCall(machine, "", method, args, kwargs), timeout, 0.0)
        data = encode_call(method, args, kwargs, machine)
        return await frontend.submit(data, frontend.reads.methods.decoder(decode_call(data).name), timeout)


class BuildMembers(ABC):
    """Starts the members, and serves requests. Subclasses add the rest of a `Workload`.

    Args:
        builds: What makes the state machine of each build. The cluster starts with the first. A key such as
            "name/edit" stands for other source files under one name.
        only_forward: See `Deployer`.
    """

    def __init__(
        self, builds: Mapping[str, Callable[[], StateMachine]], *, only_forward: bool = False
    ) -> None:
        self._builds = builds
        self.has_builds = True
        """If False, the members get the code of their builds, but no ``build=``."""
        self.processes: dict[str, BuildMember] = {}
        self.deployer = Deployer([*builds], self.processes, self.corrected, only_forward=only_forward)
        self.executed_by: dict[int, str] = {}
        """The build that has executed each index."""
        self.tenures, self.version = 0, 1
        """The number of the latest tenure and the latest version that any member has applied."""
        self.build_counts = Counter[str]()

    def make_machine(self, directory: Path) -> Machine:
        build = self.deployer.build_for(host := running_host())
        self.processes[host] = self.make_process(self._builds[build](), build)
        own = self.processes[host].tracker.own
        self.deployer.identities[own] = build
        if isinstance(own, AutomaticBuild):
            self.deployer.identities |= {Build(own.name, each): build for each in own.all_sources}
        return self.processes[host]

    def make_process(self, machine: StateMachine, build: str) -> BuildMember:
        return BuildMember(machine, build, self)

    def name_of(self, build: str, adapter: MachineAdapter) -> str:
        """Return the name under which a member runs a build, or "" for none."""
        return build.partition("/")[0] if self.has_builds else ""

    def member_started(self, member: SimMember) -> None:
        if member.runtime is not None:
            member.spawn(self.processes[member.name].run(member, member.runtime, self.timer_options(member)))

    def timer_options(self, member: SimMember) -> TimerOptions | None:
        """Return how a member that has just started runs its timers, if the class has any."""
        return None

    def corrected(self, build: str) -> str:
        """Return a build that works with the state, preferably the given one."""
        return build

    def in_force(self, process: BuildMember) -> str:
        """Return the build that is in force at a member's applied index."""
        tenure = process.tracker.tenure
        return self.deployer.identities[Build(tenure.build, tenure.sources)]

    def are_alike(self, one: str, other: str) -> bool:
        """Whether two builds may both execute an entry."""
        return one == other

    def applied(self, process: BuildMember) -> None:
        """Note that a member has applied an entry."""
        self.tenures = max(self.tenures, process.tracker.tenure.number)
        if process.adapter.version > self.version:
            self.version = process.adapter.version
            self.build_counts["succeeded upgrades"] += 1

    def upgrade_failed(self, error: IncompatibleCode) -> None:
        """Judge a rehearsal that has failed."""
        self.build_counts["failed upgrades"] += 1

    def halted(self, process: BuildMember, error: IncompatibleCode) -> None:
        """Judge a member whose code cannot apply an entry."""
        raise AssertionError(f"the build {process.build} halts: {error}")

    def reported_difference(self, cluster: Cluster) -> str | None:
        """Return what the members' own comparisons have found, which has to be nothing."""
        for member in cluster.participants():
            if member.runtime is not None and member.runtime.difference is not None:
                return f"{member.name} reports a difference: {member.runtime.difference.text}"
        return None

    def executed(self, process: BuildMember, command: Command) -> None:
        build, tracker, adapter = process.build, process.tracker, process.adapter
        if adapter.logs_statements:  # Standbys apply the leader's statements too, whatever their code.
            if adapter.version == adapter.code_version:
                self.check(process, command)
            return
        if command.index <= tracker.inherited_at and tracker.tenure.build == tracker.own.name:
            build = self.in_force(process)  # `check` demands the effect that this build would have had.
        if not self.are_alike(first := self.executed_by.setdefault(command.index, build), build):
            raise AssertionError(f"two builds have executed index {command.index}: {first} and {build}")
        if (stamp := decode_call(command.data).tenure) != tracker.tenure.stamp:
            raise AssertionError(
                f"{build} has executed a command of tenure {stamp} in tenure {tracker.tenure.number}"
            )
        if adapter.version < adapter.code_version:
            raise AssertionError(f"{build} has executed index {command.index} before its upgrades")
        self.check(process, command)

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        async def respond() -> None:
            try:
                answer(MemberResponse(await self.handle(process, request, member.parameters.request_timeout)))
            except OarlockError as error:
                answer(failed(error))

        if (process := self.processes[member.name]).runtime is None:
            answer(MemberResponse(error="the member is starting"))
        else:
            member.spawn(respond())

    @abstractmethod
    def refused(self, process: BuildMember, why: str) -> None:
        """Judge a member whose code cannot load a snapshot."""

    def check(self, process: BuildMember, command: Command) -> None:  # noqa: B027 (it is optional)
        """Check a member's state after it has executed a command."""

    @abstractmethod
    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        """Return the result of a client's request."""
