"""The `safeguards` workload: library members that compare their states, and repair the one that drifts.

Each member runs the production `CheckedMachine`, `Safeguards` and `Frontend`. The host `n1` is a canary: its
class has a new field, and in most runs also logic that silently changes a field that all classes have. The
checksum files are not simulated, so a replay is not verified.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import msgspec

from oarlock.errors import OarlockError
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.member.frontend import Frontend
from oarlock.library.member.safeguards import Safeguards
from oarlock.machine import Command, Machine, MachineAdapter, StateMachine, command, encode_call
from oarlock.runtime import Runtime
from oarlock.runtime.divergence import agreed_value
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.workload import Client, MemberResponse, failed

_CANARY = "n1"
_DRIFT_EVERY = 20
_PAUSE_SECONDS = 0.1
_SETTLE_SECONDS = 7.0
"""Enough for three comparisons of the state, or for one and a repair."""


@dataclass
class Account:
    balance: int = 0


@dataclass
class NewAccount(Account):
    note: str = ""


class Ledger(StateMachine):
    """Its state is right if the balance is the sum of the payments."""

    def __init__(self) -> None:
        self.payments: list[int] = []
        self.account = Account()

    @command
    def pay(self, amount: int, drift: bool) -> None:
        self.payments.append(amount)
        self.account.balance += amount

    def snapshot(self) -> tuple[list[int], Account]:
        return self.payments, self.account

    def restore(self, state: tuple[list[int], Account]) -> None:
        self.payments, self.account = state

    @property
    def error(self) -> int:
        return self.account.balance - sum(self.payments)


class NewLedger(Ledger):
    def __init__(self) -> None:
        super().__init__()
        self.account = NewAccount()

    @command
    def pay(self, amount: int, drift: bool) -> None:
        super().pay(amount, drift)
        self.account.balance += drift

    def restore(self, state: tuple[list[int], NewAccount]) -> None:  # type: ignore[override]
        super().restore(state)


class _Member(CheckedMachine):
    """Tells the workload whenever a snapshot replaces the state, and whether that is a repair."""

    def __init__(self, ledger: Ledger, installed: Callable[[Ledger, bool], None]) -> None:
        super().__init__(MachineAdapter(ledger), None)
        self.ledger, self._installed = ledger, installed
        self.frontend: Frontend | None = None

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        # The simulator compares the results of all members, so none may be encoded for a caller.
        return super().apply(
            [msgspec.structs.replace(each, request=True) for each in commands], applied_index
        )

    def install(self, prepared: Any, applied_index: int) -> None:
        super().install(prepared, applied_index)
        self._installed(self.ledger, self.halted() is not None)


class SafeguardsWorkload:
    """Implements `oarlock.sim.workloads.workload.Workload`.

    Attributes:
        repairs: How often a member's state was replaced by the majority's.
    """

    def __init__(self) -> None:
        self.repairs = self._amount = 0
        self._members: dict[str, _Member] = {}
        self._acknowledged: set[int] = set()
        self._drifted = self._spread = False
        """Whether a command has drifted, and whether the majority may have got that state since."""
        self._problem: str | None = None

    def make_machine(self, directory: Path) -> Machine:
        name = cast(ProcessLoop, asyncio.get_running_loop()).name
        self._members[name] = _Member(NewLedger() if name == _CANARY else Ledger(), self._installed)
        return self._members[name]

    def _installed(self, ledger: Ledger, is_repair: bool) -> None:
        is_canary = isinstance(ledger, NewLedger)
        self.repairs += is_repair
        if not is_repair:  # a lagging member may get the canary's snapshot before the drift is found
            self._spread |= bool(ledger.error) and not is_canary
        elif not self._spread and not (is_canary and self._drifted):
            self._problem = "a member with the right state was repaired"

    def member_started(self, member: SimMember) -> None:
        if member.runtime is not None:
            member.spawn(self._run(member.runtime, self._members[member.name]))

    async def _run(self, runtime: Runtime, machine: _Member) -> None:
        safeguards = Safeguards(runtime, machine, None, auto_upgrade=True, cpu_time=lambda: 0.0)
        frontend = Frontend(
            runtime, machine.adapter, safeguards.rollout, safeguards.check.trusted, None, safeguards.peers
        )
        safeguards.check.holding = frontend.holding
        parts = AsyncExitStack()
        try:
            await safeguards.start(parts, {})
            safeguards.spawn(parts, frontend.prepare)
            machine.frontend = frontend
            await asyncio.Event().wait()
        except asyncio.CancelledError:  # without waiting, because the process may be killed meanwhile
            for task in safeguards.tasks:
                task.cancel()

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        async def submit(frontend: Frontend) -> None:
            try:
                await frontend.submit(request, lambda result: result, member.parameters.request_timeout)
                answer(MemberResponse())
            except OarlockError as error:
                answer(failed(error))

        if runtime.configuration.voters == (member.id,):
            self._spread |= member.name == _CANARY
        if (frontend := self._members[member.name].frontend) is None:
            answer(MemberResponse(error="the member is starting"))
        else:
            member.spawn(submit(frontend))

    async def client(self, client: Client) -> None:
        drifts = client.number == 0 and client.random.random() < 0.8
        while not client.stopping:
            await asyncio.sleep(client.random.expovariate(1 / _PAUSE_SECONDS))
            self._amount = amount = self._amount + 1
            drift = drifts and not client.random.randrange(_DRIFT_EVERY)
            self._drifted |= drift
            with client.calling(f"pay({amount}, {drift})", "pay", (amount,)) as call:
                await client.ask(encode_call(Ledger.pay, (amount, drift), {}))
                self._acknowledged.add(amount)
                client.returned(call, None, f"paid {amount}")

    async def final(self, client: Client) -> None:
        await asyncio.sleep(_SETTLE_SECONDS)

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        leader = cluster.leader()
        if leader is None or leader.runtime is None:
            return HistoryVerdict("the leader was lost without a fault")
        configuration = leader.runtime.configuration
        members = [each for each in cluster.members.values() if each.id in configuration.ids]
        errors = {each.id: self._members[each.name].ledger.error for each in members}
        for each in members:
            if each.runtime is None or each.runtime.halted is not None:
                return HistoryVerdict(f"{each.name} has stopped")
            if lost := self._acknowledged.difference(self._members[each.name].ledger.payments):
                return HistoryVerdict(f"{each.name} has lost the payment {min(lost)}")
            if agreed_value(configuration, errors) not in (None, errors[each.id]):
                return HistoryVerdict(f"{each.name} still differs from the majority")
            if each.runtime.difference is not None and not self._drifted:
                return HistoryVerdict(f"{each.name} raises a false alarm: {each.runtime.difference.text}")
            if each.runtime.difference is None and len({*errors.values()}) > 1:
                return HistoryVerdict(f"{each.name} does not report that the members differ")
        return HistoryVerdict(self._problem)
