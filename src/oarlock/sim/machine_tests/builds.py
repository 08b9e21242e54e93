"""Simulates the deployment of a user's new class with builds.

The two classes may give a command different effects. But the new one has to continue from the old one's
snapshot and to migrate it, and each has to understand the calls that members with the other class forward.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from oarlock.errors import CommandFailed, IncompatibleCode, OarlockError, UsageError, WrongVersion
from oarlock.library.member.components import TimerOptions
from oarlock.machine import Command, Machine, StateMachine
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.declare import kind_of
from oarlock.machine.ports import Diverged
from oarlock.machine.values.calls import encode_call, encode_query, spec_of
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.machine_tests.canonical_form import canonical, outcome, show
from oarlock.sim.machine_tests.databases import database_of, divergence, vary_row_order
from oarlock.sim.machine_tests.execution_history import ExecutionHistory, Finding
from oarlock.sim.machine_tests.operations import Method, Operations
from oarlock.sim.machine_tests.replica_under_test import Check, failure_of_check
from oarlock.sim.machine_tests.timers import StormTimers
from oarlock.sim.workloads.builds.members import BuildMember, BuildMembers
from oarlock.sim.workloads.library_member import running_host
from oarlock.sim.workloads.workload import Client

_OLD, _NEW = "old", "new"
_FINAL_CALLS = 20
"""The calls after the deployment, so that the new class runs however late the switch was."""


class BuildUpgradeWorkload(BuildMembers):
    """Implements `oarlock.sim.workloads.workload.Workload`, with the attributes of `MachineWorkload`."""

    def __init__(
        self,
        name: str,
        old: Callable[[], StateMachine],
        new: Callable[[], StateMachine],
        operations: Operations,
        check: Check | None,
    ) -> None:
        super().__init__({_OLD: old, _NEW: new}, only_forward=True)
        self._operations, self._check = operations, check
        self.ledger = ExecutionHistory(name)
        self.found: Finding | UsageError | None = None
        self.unrepeatable: set[str] = set()
        self._started = 0
        self._timers = StormTimers(self._report)

    def _report(self, found: Finding | UsageError) -> None:
        self.found = self.found or found
        asyncio.get_running_loop().call_exception_handler(
            {"message": "the user's machine", "exception": found}
        )

    # ---- Server side

    def make_machine(self, directory: Path) -> Machine:
        machine = super().make_machine(directory)
        self._started += 1
        if database := database_of(self.processes[running_host()].adapter):
            vary_row_order(database, self._started)
        return machine

    def timer_options(self, member: SimMember) -> TimerOptions:
        return TimerOptions(
            self._timers.wall_clock_of(member),
            compares_clocks=False,  # The others' times would be days old when they arrive.
            # The deployment may be the cure for a timer of the old class.
            wrap_host=self._timers.supervise if self.processes[member.name].build == _NEW else None,
        )

    def refused(self, process: BuildMember, why: str) -> None:
        # After the switch, a member that is still to be deployed may be sent a new snapshot, and stands by.
        if process.build == _NEW:
            self._report(Finding(f"{self.ledger.machine} cannot continue from the old class's state", [why]))

    def upgrade_failed(self, error: IncompatibleCode) -> None:
        advice = "The deployment would stall, and the old class would go on serving."
        self._report(
            Finding(f"{self.ledger.machine} cannot migrate the old class's state", [str(error)], advice)
        )

    def halted(self, process: BuildMember, error: IncompatibleCode) -> None:
        if isinstance(error, Diverged):
            return self._report(divergence(self.ledger.machine, error))
        self._report(Finding(f"{process.host} halts with the {process.build} class", [str(error)]))

    def check(self, process: BuildMember, command: Command) -> None:
        adapter = process.adapter
        state = canonical(adapter.state()) if isinstance(adapter.backend, ObjectBackend) else None
        if database := database_of(adapter):
            state = canonical(database.rows())
        try:
            self.ledger.note(process.host, replace(command, request=None), None, state, ())
        except Finding as found:
            self._report(found)
        if (
            process.build == _NEW
            and process.tracker.is_in_force  # A standby applies the old class's statements.
            and self._check
            and (wrong := failure_of_check(self._check, adapter, process.machine))
        ):
            self._report(
                Finding(
                    f"the check does not hold after command {self.ledger.place(command.index)}",
                    [wrong, f"on {process.host}, whose state is then {show(state)}"],
                )
            )

    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        drawn, arguments = request
        method = self._own_method(process.machine, drawn, arguments)
        try:
            return outcome(await process.call(method, arguments, timeout))
        except UsageError as error:
            self._report(
                Finding(
                    f"{_text(method, arguments)} fails on a member with the {process.build} class",
                    [str(error)],
                )
            )
            raise
        except Exception as error:
            if isinstance(error, OarlockError) and not isinstance(error, CommandFailed):
                raise
            return outcome(error)

    def _own_method(self, machine: Any, drawn: Method, arguments: tuple[Any, ...]) -> Method:
        """Return a class's version of a method. Raises `WrongVersion` if its program makes no such call."""
        method: Method | None = getattr(type(machine), drawn.__name__, None)
        if method is None:
            raise WrongVersion("this method is the other class's")
        try:
            args, kwargs = spec_of(method, machine).split(arguments)
            if kind_of(method) == "query":
                encode_query(machine, method, args, kwargs)
            else:
                encode_call(method, args, kwargs, machine)
        except UsageError as error:
            if method is drawn:
                self._report(error)
            raise WrongVersion("this call is for the other class") from None
        return method

    # ---- Client side

    async def client(self, client: Client) -> None:
        self.deployer.begin(client.cluster)
        while not client.stopping:
            await self._call(client)

    async def _call(self, client: Client) -> None:
        await client.think()
        try:
            method, arguments = self._operations.draw(client.random)
        except Exception as error:
            return self._report(UsageError(f"drawing an operation failed: {type(error).__name__}: {error}"))
        text = _text(method, arguments)
        with client.calling(text, method.__name__, arguments, reads=kind_of(method) == "query") as call:
            result = await client.ask((method, arguments))
            client.returned(call, result, f"{text}: {show(result)}")

    async def final(self, client: Client) -> None:
        while not self.deployer.is_done:
            await self._call(client)
        self._timers.may_fire = False
        for _ in range(_FINAL_CALLS):
            await self._call(client)
        await self._timers.finish()

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        return HistoryVerdict(self.reported_difference(cluster))


def _text(method: Method, arguments: tuple[Any, ...]) -> str:
    return f"{method.__name__}({', '.join(map(show, arguments))})"
