"""The order of one caller's commands."""

from __future__ import annotations

import asyncio
from itertools import count
from random import Random
from typing import Any

import pytest

import oarlock
from oarlock.sim.plan import Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.builds.workload import BuildsWorkload, Till
from tests.library.member.builds import test_deployment
from tests.library.member.builds.test_deployment import NewShop, Shop, Shops
from tests.polling import PATIENCE
from tests.sim.planting import quiet

shops = test_deployment.shops


class Streams(BuildsWorkload):
    """Each process also pays without waiting for the answers, while builds and leaders change."""

    def __init__(self) -> None:
        super().__init__()
        self.callers, self.outcomes, self.terms = count(1), dict[int, str](), set[int]()

    def member_started(self, member: Any) -> None:
        super().member_started(member)
        if member.runtime is not None:
            member.runtime.limits = oarlock.RuntimeLimits(proposals_max=12)
            member.spawn(self.stream(member, self.processes[member.name], next(self.callers)))

    async def stream(self, member: Any, process: Any, caller: int) -> None:
        async def pay(payment: int) -> None:
            try:
                await process.call(Till.pay, (payment,), 5.0)
                self.outcomes[payment] = "answered"
            except oarlock.RequestError as error:
                self.outcomes[payment] = "unknown" if error.outcome_unknown else type(error).__name__

        for number in range(150):
            await asyncio.sleep(0.02 if number % 50 < 35 else 0)
            if process.runtime is not None:
                member.spawn(pay(caller * 10**6 + number))

    async def final(self, client: Any) -> None:
        await self._read_everywhere(client)  # The streams would change the data on which a build has to fail.

    def check(self, process: Any, command: Any) -> None:
        super().check(process, command)
        self.terms.add(command.term)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 3, 4, 5])  # Each of these has a switch, a failover and a refusal.
def test_a_callers_commands_keep_their_order_across_switches_failovers_and_refusals(seed: int) -> None:
    workload, parameters = Streams(), Parameters(workload="builds", clients=1, safety_seconds=4.0)
    with quiet():
        assert Simulation(Plan(seed=seed, parameters=parameters), workload=workload).run().failure is None
    paid = [payment for _, (_, payment) in sorted(workload._ledger.items())]
    for caller in range(1, next(workload.callers)):
        own = [each for each in paid if each // 10**6 == caller]
        assert own == sorted(own)
    assert {workload.outcomes.get(each, "unknown") for each in paid} == {"answered", "unknown"}
    assert "Busy" in workload.outcomes.values()
    assert len(workload.terms) > 1
    assert len({*workload.executed_by.values()}) > 1


@pytest.mark.slow
async def test_a_clients_commands_keep_their_order_while_its_member_is_replaced(shops: Shops) -> None:
    await shops.start("abc", Shop)
    random, calls = Random(1), list[Any]()
    async with oarlock.connect(Shop, [shops.serve["a"]], request_timeout=PATIENCE) as client:
        await client.wait_for_leader()
        deploying = asyncio.create_task(shops.deploy("abc", NewShop))
        while not deploying.done():
            for _ in range(random.randrange(4)):
                calls.append(asyncio.create_task(client.submit(Shop.sell, len(calls))))
            await asyncio.wait([deploying], timeout=0.02)
        await asyncio.gather(deploying, *calls)
        assert [item for item, _ in await client.query(Shop.sold)] == [*range(len(calls))]
