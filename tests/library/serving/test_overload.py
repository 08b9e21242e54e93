"""A member with more commands than it can apply, on virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from itertools import product, starmap
from typing import Any
from unittest.mock import patch

import pytest

import oarlock
from oarlock.library.member import assembly
from oarlock.library.serving.overload import Lagging
from oarlock.runtime.runtime import Runtime
from oarlock.server.processes import HOST, PortReservation
from tests.runtime.virtual_time import VirtualLoop

COST = 0.01


class Kitchen(oarlock.StateMachine):
    def __init__(self) -> None:
        self.cooked: list[int] = []

    @oarlock.command
    def cook(self, dish: int, seconds: float = COST) -> None:
        asyncio.get_running_loop().stand_still(seconds)
        self.cooked.append(dish)


class LoopWithoutThreads(VirtualLoop):
    def run_in_executor(self, executor: Any, function: Any, *arguments: Any) -> Any:
        async def call() -> Any:
            return function(*arguments)

        return self.create_task(call())


@pytest.fixture
def run(monkeypatch):
    async def with_member(scenario: Callable[[Any], Awaitable[None]]) -> None:
        monkeypatch.setattr(assembly, "monotonic", asyncio.get_running_loop().time)
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        async with oarlock.Replica(Kitchen(), name="a", data_dir=None, initial_cluster=peers) as replica:
            await replica.wait_for_leader()
            await scenario(replica)

    with closing(PortReservation()) as ports, asyncio.Runner(loop_factory=LoopWithoutThreads) as runner:
        yield lambda scenario: runner.run(with_member(scenario))


@pytest.mark.slow
@pytest.mark.parametrize("in_session", [False, True])
def test_a_burst_that_fits_into_its_timeout_is_applied_in_order(run, in_session):
    async def scenario(replica):
        caller = await replica.session() if in_session else replica
        await asyncio.gather(*(caller.submit(Kitchen.cook, dish) for dish in range(450)))
        assert replica.machine.cooked == [*range(450)]

    run(scenario)


@pytest.mark.parametrize("in_session", [False, True])
def test_cancelled_calls_leave_the_line_and_hold_up_no_later_one(run, in_session):
    async def scenario(replica):
        caller = await replica.session() if in_session else replica
        calls = [asyncio.create_task(caller.submit(Kitchen.cook, dish)) for dish in range(450)]
        await asyncio.sleep(1.5)
        for each in calls:
            each.cancel()
        async with asyncio.timeout(0.5):
            await caller.submit(Kitchen.cook, -1)
        assert len(replica.machine.cooked) < 200

    run(scenario)


def test_one_slow_command_gets_no_quick_ones_refused(run):
    async def scenario(replica):
        await replica.submit(Kitchen.cook, 0, 2.0)
        await asyncio.gather(*(replica.submit(Kitchen.cook, dish, 0.0) for dish in range(2000)))

    run(scenario)


def test_a_quick_burst_is_accepted_behind_slow_commands(run):
    async def scenario(replica):
        slow = asyncio.gather(*(replica.submit(Kitchen.cook, dish) for dish in range(200)))
        await asyncio.sleep(1.3)
        await asyncio.gather(slow, *(replica.submit(Kitchen.cook, dish, 0.0) for dish in range(1000)))
        assert len(replica.machine.cooked) == 1200

    run(scenario)


def test_a_session_stays_alive_while_its_commands_wait(run):
    async def scenario(replica):
        session = await replica.session(timeout=2.0)
        calls = [asyncio.create_task(replica.submit(Kitchen.cook, dish)) for dish in range(380)]
        for _ in range(8):
            calls.append(asyncio.create_task(session.submit(Kitchen.cook, -1, 0.0)))
            await asyncio.sleep(0.4)
        await asyncio.gather(*calls)
        assert replica.machine.cooked.count(-1) == 8

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("in_session", [False, True])
@pytest.mark.parametrize("factor", [2, 10])
def test_the_excess_is_refused_unlogged_while_the_loop_runs_and_a_lock_is_kept(run, factor, in_session):
    async def scenario(replica):
        caller = await replica.session() if in_session else replica
        clock, calls, pauses = asyncio.get_running_loop().time, [], []
        async with replica.lock("stove", ttl=1.0):
            began = clock()
            while (now := clock()) < began + 7:
                while len(calls) < (now - began) * factor / COST:
                    calls.append(asyncio.create_task(caller.submit(Kitchen.cook, len(calls))))
                await asyncio.sleep(0.001)
                pauses.append(clock() - now)
            assert len(replica.machine.cooked) > 0.9 * 7 / COST
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(each) for each in outcomes} == {type(None), oarlock.Busy}
        assert replica.machine.cooked == [dish for dish, error in enumerate(outcomes) if error is None]
        assert max(pauses[10:]) < 0.06

    run(scenario)


@pytest.mark.slow
def test_a_member_that_never_keeps_up_slows_only_an_overloaded_one_and_by_at_most_half(run):
    async def scenario(replica):
        overload, clock = replica._access.frontend.admission._overload, asyncio.get_running_loop().time
        overload._yield(2, Lagging(3600.0))
        assert overload.has_room()
        began, calls = clock(), []
        while (now := clock()) < began + 15:
            while len(calls) < (now - began) * 4 / COST:
                calls.append(asyncio.create_task(replica.submit(Kitchen.cook, 0)))
            overload._yield(2, Lagging(3600.0))
            await asyncio.sleep(COST)
        assert 0.5 < len(replica.machine.cooked) * COST / 15 < 0.8
        await asyncio.gather(*calls, return_exceptions=True)

    run(scenario)


def test_a_member_does_not_wait_for_one_that_lags_no_more_than_itself(run):
    async def scenario(replica):
        overload = replica._access.frontend.admission._overload
        await asyncio.gather(*(replica.submit(Kitchen.cook, 0) for _ in range(600)), return_exceptions=True)
        overload.report_lag(0.4)
        for lag, has_room in (0.4, True), (0.8, False):
            overload._yield(2, Lagging(lag))
            assert overload.has_room() is has_room

    run(scenario)


@pytest.mark.slow
def test_a_session_does_not_send_the_calls_that_have_waited_behind_refused_ones(run):
    async def scenario(replica):
        session, sent = await replica.session(), []
        send = session._send
        session._send = lambda *attempt: sent.append(attempt) or send(*attempt)
        calls = (session.submit(Kitchen.cook, dish) for dish in range(2000))
        assert {*map(type, await asyncio.gather(*calls, return_exceptions=True))} == {
            type(None),
            oarlock.Busy,
        }
        assert len(sent) < 1600
        await session.submit(Kitchen.cook, 0)

    run(scenario)


@pytest.mark.slow
def test_a_session_spares_an_overloaded_member_most_refusals_but_keeps_it_at_work(run):
    async def scenario(replica):
        session, calls, clock = await replica.session(), [], asyncio.get_running_loop().time
        began = clock()

        async def call_until(seconds):
            while clock() < began + seconds:
                while len(calls) < (clock() - began) * 5 / COST:
                    calls.append(asyncio.create_task(session.submit(Kitchen.cook, 0)))
                await asyncio.sleep(0.001)
            return session.next_serial, len(replica.machine.cooked)

        (sent, cooked), (sent_later, cooked_later) = await call_until(8), await call_until(12)
        await asyncio.gather(*calls, return_exceptions=True)
        assert cooked_later - cooked > 360
        assert sent_later - sent < 1200  # of 2,000 calls

    run(scenario)


def test_a_call_that_its_session_refuses_lets_other_tasks_run(run):
    async def scenario(replica):
        session, turns = await replica.session(), []
        calls = [asyncio.create_task(session.submit(Kitchen.cook, dish)) for dish in range(900)]
        await asyncio.wait(calls, return_when=asyncio.FIRST_EXCEPTION)
        serial = session.next_serial
        asyncio.get_running_loop().call_soon(turns.append, 1)
        with pytest.raises(oarlock.Busy):
            await session.submit(Kitchen.cook, 0)
        assert (session.next_serial, turns) == (serial, [1])
        await asyncio.gather(*calls, return_exceptions=True)

    run(scenario)


@pytest.mark.parametrize("in_session", [False, True])
def test_slow_commands_at_the_start_of_a_burst_get_no_quick_ones_refused(run, in_session):
    async def scenario(replica):
        caller = await replica.session() if in_session else replica
        costs = [0.1] * 40 + [0.0] * 500
        await asyncio.gather(*(caller.submit(Kitchen.cook, *each) for each in enumerate(costs)))
        assert replica.machine.cooked == [*range(540)]

    run(scenario)


def test_a_burst_needs_no_timer_for_each_command(run):
    async def scenario(replica):
        loop = asyncio.get_running_loop()
        with patch.object(loop, "call_at", wraps=loop.call_at) as call_at:
            await asyncio.gather(*(replica.submit(Kitchen.cook, dish, 0.0) for dish in range(1000)))
        assert call_at.call_count < 100

    run(scenario)


def test_each_waiting_command_ends_at_its_own_deadline(run):
    async def scenario(replica):
        clock = asyncio.get_running_loop().time

        async def wait(delay: float, timeout: float) -> None:
            await asyncio.sleep(delay)
            began = clock()
            with pytest.raises((oarlock.RequestTimeout, oarlock.Busy)):
                await replica.within(timeout).submit(Kitchen.cook, 0)
            assert clock() - began == pytest.approx(timeout, abs=0.002)

        with patch.object(Runtime, "has_room", return_value=False):
            async with asyncio.timeout(10):
                await asyncio.gather(*starmap(wait, product([0, 0.3, 4], [2.2, 0.1, 1.0, 0.5, 0.51])))
        assert replica.machine.cooked == []

    run(scenario)


def test_a_command_that_expires_while_the_loop_is_blocked_is_not_logged(run):
    async def scenario(replica):
        with patch.object(Runtime, "has_room", return_value=False):
            call = asyncio.create_task(replica.within(1).submit(Kitchen.cook, 0))
            await asyncio.sleep(0.11)
        asyncio.get_running_loop().stand_still(2)
        with pytest.raises(oarlock.RequestTimeout):
            await call
        await replica.submit(Kitchen.cook, 1)
        assert replica.machine.cooked == [1]

    run(scenario)
