"""The `safeguards` workload: library members that compare their states, and repair the one that drifts.

The host `n1` is a canary: its class has a new field, and in most runs also logic that silently changes a
field that all classes have.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from oarlock.errors import OarlockError
from oarlock.library.member.components import TimerOptions
from oarlock.library.serving.frontend import Frontend
from oarlock.machine import Machine, StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.snapshots.census import Slicing
from oarlock.machine.values.calls import encode_call
from oarlock.runtime.divergence import agreed_value
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.library_member import LibraryMember, running_host
from oarlock.sim.workloads.workload import Client, MemberResponse, failed

_CANARY = "n1"
_DRIFT_EVERY = 20
_PAUSE_SECONDS = 0.1
_SETTLE_SECONDS = 7.0
"""Enough for three comparisons of the state, or for one and a repair."""
_SLICING = Slicing(large=10, slice=8)
"""So that a ledger soon counts as a large state, which its member captures in many steps."""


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


class AnnotatedLedger(StateMachine):
    """A `Ledger` with derived snapshots, which are verified in slices."""

    payments: list[int]
    account: Account

    def __init__(self) -> None:
        self.payments, self.account = [], Account()

    @command
    def pay(self, amount: int, drift: bool) -> None:
        self.payments.append(amount)
        self.account.balance += amount

    @property
    def error(self) -> int:
        return self.account.balance - sum(self.payments)


class NewAnnotatedLedger(AnnotatedLedger):
    @command
    def pay(self, amount: int, drift: bool) -> None:
        super().pay(amount, drift)
        self.account.balance += drift


class SafeguardsWorkload:
    """Implements `oarlock.sim.workloads.workload.Workload`.

    Args:
        annotated: Whether the ledgers have derived snapshots instead of their own.

    Attributes:
        repairs: How often a member's state was replaced by the majority's.
    """

    def __init__(self, *, annotated: bool = False) -> None:
        self._classes = (AnnotatedLedger, NewAnnotatedLedger) if annotated else (Ledger, NewLedger)
        self.repairs = self._amount = 0
        self._members: dict[str, LibraryMember] = {}
        self._ledgers: dict[str, Ledger | AnnotatedLedger] = {}
        self._acknowledged: set[int] = set()
        self._drifted = self._spread = False
        """Whether a command has drifted, and whether the majority may have got that state since."""
        self._problem: str | None = None

    def make_machine(self, directory: Path) -> Machine:
        name = running_host()
        old, new = self._classes
        self._ledgers[name] = ledger = new() if name == _CANARY else old()
        installed = partial(self._installed, ledger)
        backend = ObjectBackend(ledger)
        backend.writer.slicing = _SLICING
        self._members[name] = LibraryMember(MachineAdapter(backend), installed, is_comparable=False)
        return self._members[name]

    def _installed(self, ledger: Ledger | AnnotatedLedger, is_repair: bool) -> None:
        is_canary = isinstance(ledger, NewLedger | NewAnnotatedLedger)
        self.repairs += is_repair
        if not is_repair:  # a lagging member may get the canary's snapshot before the drift is found
            self._spread |= bool(ledger.error) and not is_canary
        elif not self._spread and not (is_canary and self._drifted):
            self._problem = "a member with the right state was repaired"

    def member_started(self, member: SimMember) -> None:
        if member.runtime is not None:
            member.spawn(self._members[member.name].run(member, member.runtime, self.timer_options(member)))

    def timer_options(self, member: SimMember) -> TimerOptions | None:
        """Return how a member that has just started runs its timers, if the class has any."""
        return None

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
        if (process := self._members[member.name]).runtime is None:
            answer(MemberResponse(error="the member is starting"))
        else:
            member.spawn(submit(process.components.frontend))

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
        errors = {each.id: self._ledgers[each.name].error for each in members}
        for each in members:
            if each.runtime is None or each.runtime.halted is not None:
                return HistoryVerdict(f"{each.name} has stopped")
            if lost := self._acknowledged.difference(self._ledgers[each.name].payments):
                return HistoryVerdict(f"{each.name} has lost the payment {min(lost)}")
            if agreed_value(configuration, errors) not in (None, errors[each.id]):
                return HistoryVerdict(f"{each.name} still differs from the majority")
            if each.runtime.difference is not None and not self._drifted:
                return HistoryVerdict(f"{each.name} raises a false alarm: {each.runtime.difference.text}")
            if each.runtime.difference is None and len({*errors.values()}) > 1:
                return HistoryVerdict(f"{each.name} does not report that the members differ")
        return HistoryVerdict(self._problem)
