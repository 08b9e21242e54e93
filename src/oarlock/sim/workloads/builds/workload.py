"""The `builds` workload: a ledger in three builds, each of which charges another fee.

Every payment has its own number, and its answer is the new total. So the final ledger tells for each answer
whether it still holds, and where it belongs in the order of the calls.
"""

from __future__ import annotations

from functools import partial
from typing import Any, cast

from oarlock.machine import Command, StateMachine, command, query
from oarlock.sim.checks.history import Call, HistoryVerdict, LoggedOperation, Recorder, find_reversed
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.workloads.builds.members import BuildMember, BuildMembers
from oarlock.sim.workloads.workload import Client

_QUERY_SHARE = 0.3


class Till(StateMachine):
    """The first build. The state is small, because the simulator transfers snapshots slowly."""

    FEE = 1

    def __init__(self) -> None:
        self.total = self.payment = 0

    @command
    def pay(self, payment: int) -> int:
        self.total += self.FEE
        self.payment = payment
        return self.total

    @query
    def read(self) -> int:
        return self.total

    def snapshot(self) -> tuple[int, int]:
        return self.total, self.payment

    def restore(self, state: tuple[int, int]) -> None:
        self.total, self.payment = state


class SecondTill(Till):
    FEE = 10**4


class ThirdTill(Till):
    FEE = 10**8


_BUILDS = {"first": Till, "second": SecondTill, "third": ThirdTill}


class BuildsWorkload(BuildMembers):
    """Implements `oarlock.sim.workloads.workload.Workload`."""

    def __init__(self) -> None:
        super().__init__(_BUILDS)
        self._payments = 0
        self._ledger: dict[int, tuple[int, int]] = {}
        """The total and the payment at each index that was executed."""

    def check(self, process: BuildMember, command: Command) -> None:
        state = cast(Till, process.machine).snapshot()
        if self._ledger.setdefault(command.index, state) != state:
            raise AssertionError(
                f"index {command.index} has had two effects: {self._ledger[command.index]} and {state}"
            )

    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        return await process.call(Till.pay if request else Till.read, request, timeout)

    async def client(self, client: Client) -> None:
        self.deployer.begin(client.cluster)
        while not client.stopping:
            await client.think()
            self._payments += 1
            await self._call(client, () if client.random.random() < _QUERY_SHARE else (self._payments,))

    async def _call(self, client: Client, arguments: tuple[int, ...], target: str | None = None) -> bool:
        text = f"pay({arguments[0]})" if arguments else "read()"
        with client.calling(text, text, arguments, reads=not arguments) as call:
            total = await client.ask(arguments, target=target)
            client.returned(call, total, f"{text}: {total}")
        return call.returned is not None

    async def final(self, client: Client) -> None:
        while not self.deployer.is_done:
            await client.think()
        for member in client.cluster.participants():
            await client.insist(member, partial(self._call, client, (), member.name))

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        return HistoryVerdict(
            self._problem_of_ledger()
            or self._problem_of_answers(recorder.calls)
            or self.reported_difference(cluster)
        )

    def _problem_of_ledger(self) -> str | None:
        before, paid = 0, set[int]()
        for index, (total, payment) in sorted(self._ledger.items()):
            if total != before + _BUILDS[self.executed_by[index]].FEE:
                return f"the total {total} at index {index} does not continue the total {before}"
            if payment in paid:
                return f"pay({payment}) was executed twice"
            before = total
            paid.add(payment)
        return None

    def _problem_of_answers(self, calls: list[Call]) -> str | None:
        total_of = {payment: total for total, payment in self._ledger.values()}
        totals, operations = {0, *total_of.values()}, []
        for call in calls:
            total = total_of.get(call.arguments[0]) if call.arguments else call.result
            if call.failed and total is not None:
                return f"{call.name} was refused, but executed"
            if call.returned is not None and (call.result != total or total not in totals):
                return f"the ledger contradicts the answer {call.result} to {call.name}"
            if total is not None:  # The total only grows, so it serves as the position.
                operations.append(
                    LoggedOperation(call.called, call.returned, total, bool(call.arguments), call.name)
                )
        if (found := find_reversed(operations)) is not None:
            later, earlier = found
            return f"linearizability: {later.what} at {later.called:.3f} s has missed {earlier.what}"
        return None
