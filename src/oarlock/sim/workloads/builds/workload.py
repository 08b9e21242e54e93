"""The `builds` workload: a ledger whose builds change the fee, migrate the state, or cannot work with it.

Every payment has its own number, and its answer is the new total. So the final ledger tells for each answer
whether it still holds, and where it belongs in the order of the calls.
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from oarlock.errors import OarlockError
from oarlock.machine import Command
from oarlock.sim.checks.history import Call, HistoryVerdict, LoggedOperation, Recorder, find_reversed
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.workloads.builds.members import BuildMember, BuildMembers
from oarlock.sim.workloads.builds.stall import stall_deployment
from oarlock.sim.workloads.builds.tills import (
    OPENING_TOTAL,
    ROUND_PAYMENT,
    SOUND,
    TILLS,
    StrictTill,
    Till,
    obstacle,
)
from oarlock.sim.workloads.workload import Client

_QUERY_SHARE = 0.3
_STALL_SHARE = 0.4


class BuildsWorkload(BuildMembers):
    """Implements `oarlock.sim.workloads.workload.Workload`."""

    def __init__(self, tills: Mapping[str, type[Till]] = TILLS) -> None:
        super().__init__(tills)
        self.tills = tills
        self._payments = 0
        self._tenure_on: dict[str, int] = {}
        self._ledger: dict[int, tuple[int, int]] = {}
        """The total and the payment at each index that was executed."""

    def corrected(self, build: str) -> str:
        return build if build in SOUND and self.version <= TILLS[build].VERSION else SOUND[-1]

    def applied(self, process: BuildMember) -> None:
        # Only a build that has been in force can ever be needed to run once more.
        if process.tracker.tenure.number > self.tenures and process.tracker.tenure.build:
            build = self.in_force(process)
            if why := self._obstacle(build, process):
                raise AssertionError(f"{build} has come into force, but cannot work with the state ({why})")
        if process.runtime is not None and process.tracker.tenure.number > self._tenure_on.get(
            process.host, 0
        ):
            self._tenure_on[process.host] = process.tracker.tenure.number
            self._payments += 1
            if not process.tracker.tenure.is_paused and self._payments % 2:
                process.member.spawn(self._pay_at_once(process, self._payments))
        super().applied(process)

    def _obstacle(self, build: str, process: BuildMember) -> str:
        return obstacle(self.tills[build], cast(Till, process.machine), process.adapter.version)

    async def _pay_at_once(self, process: BuildMember, payment: int) -> None:
        """Call between two steps of a switch, which a client's request hardly ever hits."""
        with suppress(OarlockError):
            await process.call(Till.pay, (payment,), process.member.parameters.request_timeout)

    def refused(self, process: BuildMember, why: str) -> None:
        is_too_old = process.adapter.code_version < self.version
        if not is_too_old and not isinstance(process.machine, StrictTill):
            raise AssertionError(f"the build {process.build} cannot load the state: {why}")
        self.build_counts["states that were too new" if is_too_old else "unreadable states"] += 1

    def check(self, process: BuildMember, command: Command) -> None:
        till = cast(Till, process.machine)
        state = till.units // till.UNITS_PER_EURO, till.payment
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
        await self.read_everywhere(client)
        if client.random.random() < _STALL_SHARE:
            client.begin_stage()
            await self._stall(client)
            await self.read_everywhere(client)

    async def _stall(self, client: Client) -> None:
        configuration, members = client.cluster.configuration(), client.cluster.participants()
        voters = [each for each in members if configuration and configuration.is_voter(each.id)]
        client.random.shuffle(voters)
        majority = voters[: len(voters) // 2 + 1]
        if majority == voters:
            return
        pay = partial(self.pay_at, client, voters[-1].name)
        await pay()
        reasons = {build: self._obstacle(build, self.processes[voters[-1].name]) for build in TILLS}
        build = client.random.choice([each for each in ("first", "fragile", "strict") if reasons[each]])
        await stall_deployment(self, client, majority, build, reasons[build], pay)
        self.build_counts["stalled deployments"] += 1

    async def pay_at(self, client: Client, host: str) -> None:
        """Return once a host has taken a payment, which the upgrade of `FragileTill` cannot convert."""
        while True:
            self._payments += 1
            if self._payments % ROUND_PAYMENT and await self._call(client, (self._payments,), host):
                return
            await client.think()

    async def read_everywhere(self, client: Client) -> None:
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
        before, paid = OPENING_TOTAL, set[int]()
        for index, (total, payment) in sorted(self._ledger.items()):
            if total != before + self.tills[self.executed_by[index]].FEE:
                return f"the total {total} at index {index} does not continue the total {before}"
            if payment in paid:
                return f"pay({payment}) was executed twice"
            before = total
            paid.add(payment)
        return None

    def _problem_of_answers(self, calls: list[Call]) -> str | None:
        total_of = {payment: total for total, payment in self._ledger.values()}
        totals, operations = {OPENING_TOTAL, *total_of.values()}, []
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
