"""`BuildMembers`: the members' side of a workload with builds."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from oarlock.errors import IncompatibleCode, OarlockError
from oarlock.library.access import QueryCall
from oarlock.machine import Command, Machine, MachineAdapter, StateMachine, encode_call
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.declare import kind_of
from oarlock.machine.values.calls import decode_call
from oarlock.runtime.runtime import Runtime
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.builds.deployer import Deployer
from oarlock.sim.workloads.library_member import LibraryMember, running_host
from oarlock.sim.workloads.workload import MemberResponse, failed


class BuildMember(LibraryMember):
    """A member that reports each command of the application that it executes."""

    def __init__(self, machine: StateMachine, build: str, workload: BuildMembers) -> None:
        super().__init__(MachineAdapter(machine), lambda _: None, is_comparable=False, build=build)
        self.adapter.backend.open(None, is_new=True)
        self.host = running_host()
        self.build = build
        self.machine = machine
        self._workload = workload

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        with self._reporting_refusal():
            return super().prepare(chunks)

    @contextmanager
    def _reporting_refusal(self) -> Iterator[None]:
        try:
            yield
        except IncompatibleCode as error:
            self._workload.refused(self, error)
            raise

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        with self._reporting_refusal():
            results = super().apply(commands, applied_index)
        for command in commands:  # `ObservedMachine` passes one at a time.
            name = decode_call(command.data).name
            found = self.adapter.commands.by_name.get(name)
            if found and runs_application(name) and self.adapter.last_run.get(found.name) == command.index:
                self._workload.executed(self, command)
        self._check_log()
        return results

    def _check_log(self) -> None:
        """If no member can write a snapshot, one that lags could otherwise never complete the quorum."""
        if self.runtime is not None and not self.gate.may_snapshot:
            log, newest = self.runtime.raft.log, self.runtime.raft.snapshots.newest
            if newest is not None and log.base_index > newest.snapshot.index:
                raise AssertionError(f"it has dropped entry {log.base_index}, but can write no snapshot")

    def close(self) -> None:
        super().close()
        self.adapter.close()

    async def call(self, method: Callable[..., Any], arguments: tuple[Any, ...], timeout: float) -> Any:
        """Submit a command or run a query, as the member's own program does."""
        frontend, machine = self.components.frontend, self.machine
        if kind_of(method) == "query":
            return await frontend.query(QueryCall(machine, "", method, arguments, {}), timeout, 0.0)
        data = encode_call(method, arguments, {}, machine)
        return await frontend.submit(data, frontend.reads.methods.decoder(decode_call(data).name), timeout)


class BuildMembers(ABC):
    """Starts the members, and serves requests. Subclasses add the rest of a `Workload`.

    Args:
        builds: What makes the state machine of each build. The cluster starts with the first.
        only_forward: See `Deployer`.
    """

    def __init__(
        self, builds: Mapping[str, Callable[[], StateMachine]], *, only_forward: bool = False
    ) -> None:
        self._builds = builds
        self.processes: dict[str, BuildMember] = {}
        self.deployer = Deployer([*builds], self.processes, only_forward=only_forward)
        self.executed_by: dict[int, str] = {}
        """The build that has executed each index."""

    def make_machine(self, directory: Path) -> Machine:
        build = self.deployer.build_for(host := running_host())
        self.processes[host] = BuildMember(self._builds[build](), build, self)
        return self.processes[host]

    def member_started(self, member: SimMember) -> None:
        if member.runtime is not None:
            member.spawn(self.processes[member.name].run(member, member.runtime))

    def refused(self, process: BuildMember, error: IncompatibleCode) -> None:
        """Judge a member whose code cannot apply an entry, or cannot read a snapshot."""
        raise AssertionError(f"the build {process.build} halts: {error}")

    def reported_difference(self, cluster: Cluster) -> str | None:
        """Return what the members' own comparisons have found, which has to be nothing."""
        for member in cluster.participants():
            if member.runtime is not None and member.runtime.difference is not None:
                return f"{member.name} reports a difference: {member.runtime.difference.text}"
        return None

    def executed(self, process: BuildMember, command: Command) -> None:
        first = self.executed_by.setdefault(command.index, process.build)
        if first != process.build:
            raise AssertionError(
                f"two builds have executed index {command.index}: {first} and {process.build}"
            )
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
    def check(self, process: BuildMember, command: Command) -> None:
        """Check a member's state after it has executed a command."""

    @abstractmethod
    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        """Return the result of a client's request."""
