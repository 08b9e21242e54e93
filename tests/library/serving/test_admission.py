"""The order of one caller's commands."""

import asyncio
from contextlib import AsyncExitStack
from itertools import count
from random import Random
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.library import exactly_once
from oarlock.library.remote.messages import Cancel, GetSchema, Result, Submit, frame
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values.calls import encode_in_session
from oarlock.sim.plan import Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.builds.workload import BuildsWorkload, Till
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.deployment import test_deployment
from tests.library.deployment.test_deployment import NewShop, Shop, Shops
from tests.library.remote.raw import RawClient
from tests.library.versions.test_first_version import First, first_versions
from tests.polling import PATIENCE, until
from tests.sim.planting import quiet

shops, team = test_deployment.shops, test_replica.team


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
        await self.read_everywhere(client)  # The streams would change the data on which a build has to fail.

    def check(self, process: Any, command: Any) -> None:
        super().check(process, command)
        self.terms.add(command.term)


@pytest.mark.sampled(1)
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
async def test_a_clients_commands_keep_their_order_while_its_member_is_replaced(
    shops: Shops, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.library.deployment.router._DRAIN_SECONDS", PATIENCE / 4)
    await shops.start("abc", Shop)
    random, calls = Random(1), list[Any]()
    async with oarlock.connect(Shop, [shops.urls["a"]], request_timeout=PATIENCE) as client:
        await client.wait_for_leader()
        deploying = asyncio.create_task(shops.deploy("abc", NewShop))
        while not deploying.done():
            for _ in range(random.randrange(4)):
                calls.append(asyncio.create_task(client.submit(Shop.sell, len(calls))))
            await asyncio.wait([deploying], timeout=0.02)
        await asyncio.gather(deploying, *calls)
        assert [item for item, _ in await client.query(Shop.sold)] == [*range(len(calls))]


@pytest.mark.slow
async def test_a_clients_command_keeps_its_place_beyond_an_attempt_unless_it_is_cancelled(
    shops: Shops, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shops.start("a", Shop)
    frontend = shops["a"]._access.frontend
    async with oarlock.connect(Shop, [shops.urls["a"]], request_timeout=PATIENCE) as client:
        await client.submit(Shop.sell, 0)
        attempts = iter([PATIENCE, 0.01])
        monkeypatch.setattr(exactly_once, "attempt_seconds", lambda *_: next(attempts, PATIENCE))
        async with frontend.holding():
            cancelled, *calls = (asyncio.create_task(client.submit(Shop.sell, each)) for each in (1, 2, 3))
            await until(lambda: sum(waited > 0.1 for waited, _ in frontend.admission.waiting_calls()) == 3)
            cancelled.cancel()
            await until(lambda: frontend.admission.waiting == 2)
        await asyncio.gather(*calls)
        assert [item for item, _ in await client.query(Shop.sold)] == [0, 2, 3]


@pytest.mark.slow
async def test_a_forwarded_command_ends_with_its_request_and_keeps_its_place_if_its_link_breaks(
    shops: Shops,
) -> None:
    canary = await shops.with_canary()
    router = canary._access.frontend.reads.router
    servers = [shops[name]._access.frontend for name in "bc"]
    async with AsyncExitStack() as stack:
        client = await RawClient.open(shops.urls["a"], stack)
        [opened] = await client.ask(Submit(encode_open(600_000), PATIENCE))
        session = msgspec.msgpack.decode(opened.value)
        calls = (encode_in_session(msgspec.msgpack.encode(("sell", [n])), session, n, 1) for n in (1, 2))
        cancelled, kept = (Submit(each, PATIENCE) for each in calls)
        async with servers[0].holding(), servers[1].holding():
            client._writer.write(frame(100, cancelled) + frame(100, Cancel()))
            [number] = client.send(kept)
            await client.ask(GetSchema(PATIENCE))
            await until(lambda: router._pending == 1 and router._link.is_connected and router._link._commands)
            router._link.channel.abort()
        assert isinstance(await client.receive(number), Result)


class Extended(First, version=2):
    @oarlock.command(since=2)
    def novelty(self) -> None:
        pass


@pytest.mark.slow
async def test_calls_for_a_pending_version_do_not_each_hold_up_their_line(team: Members) -> None:
    await first_versions(team, dict.fromkeys("abc", First))
    await team.close()
    await first_versions(team, dict.fromkeys("ab", Extended))
    caller = team.running["a"].within(PATIENCE)
    calls = [caller.submit(each) for each in [Extended.novelty] * 110 + [First.version]]
    *refusals, version = await asyncio.gather(*calls, return_exceptions=True)
    assert ({*map(type, refusals)}, version) == ({oarlock.WrongVersion}, 1)
