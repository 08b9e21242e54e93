"""Blocking jobs run in a thread, one at a time, and a planned handover waits for the job."""

import asyncio
import random
import threading
import time
from contextlib import asynccontextmanager, suppress

import pytest

import oarlock
from oarlock import sync
from oarlock.raft import transfer
from oarlock.runtime.changes import ChangeRequests
from tests.library import test_replica
from tests.library.test_leadership import hand_over
from tests.library.test_replica import Counter
from tests.polling import PATIENCE, comes_true, until
from tests.settings import scaled

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team

RECIPES = [lambda replica: replica.leadership(), lambda replica: replica.lock("job")]


class Jobs:
    """A job that needs some time to stop, and a record of its runs."""

    def __init__(self, stop_seconds=0.3):
        self.stop_seconds = stop_seconds
        self.running, self.tokens, self.overlaps = [], [], 0

    def begin(self, leading):
        self.overlaps += len(self.running)
        self.running.append(leading)
        self.tokens.append(leading.token)

    def blocking(self, leading):
        self.begin(leading)
        try:
            while True:
                leading.check()
                time.sleep(0.01)
        finally:
            time.sleep(self.stop_seconds)
            self.running.remove(leading)

    async def coroutine(self, leading):
        self.begin(leading)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(self.stop_seconds)
            self.running.remove(leading)


@asynccontextmanager
async def offered(job, replicas):
    tasks = [asyncio.create_task(each.leadership().run(job)) for each in replicas]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError, oarlock.Stopped):
                await task


@pytest.fixture
async def alone(team):
    return await team.start("a", initial_cluster={"a": team.peers["a"]})


@pytest.mark.parametrize("recipe", RECIPES)
async def test_a_blocking_job_leaves_the_event_loop_free(alone, recipe):
    loop = asyncio.get_running_loop()

    def job(holder):
        holder.check()
        return asyncio.run_coroutine_threadsafe(alone.submit(Counter.add, 5), loop).result(PATIENCE)

    assert await recipe(alone).run(job) == 5
    with pytest.raises(ZeroDivisionError):
        await recipe(alone).run(lambda holder: 1 / 0)


@pytest.mark.parametrize("recipe", RECIPES)
async def test_a_plain_function_may_return_any_awaitable(alone, recipe):
    assert await recipe(alone).run(lambda _: alone.submit(Counter.add, 1)) == 1
    assert await recipe(alone).run(lambda _: asyncio.gather(alone.submit(Counter.add, 1))) == [2]
    assert await recipe(alone).run(lambda _: asyncio.create_task(alone.submit(Counter.add, 1))) == 3
    amounts = iter([10, 20])
    results = await recipe(alone).run(
        lambda _: asyncio.gather(*(alone.submit(Counter.add, n) for n in amounts))
    )
    assert results == [13, 33]


async def test_a_function_that_calls_asyncio_runs_on_the_loop(alone):
    loop = asyncio.get_running_loop()

    def qualified(_):
        return asyncio.create_task(asyncio.sleep(0, 5))

    def imported(_):
        from asyncio import ensure_future

        return ensure_future(asyncio.sleep(0, 5))

    def executor(_):
        return asyncio.get_event_loop().run_in_executor(None, int, "5")

    for job in (qualified, imported, executor):
        assert await alone.leadership().run(job) == 5

    def on_a_loop(_):
        return loop.create_task(asyncio.sleep(0, threading.get_ident()), name="job")

    assert await alone.leadership().run(on_a_loop) == threading.get_ident()


class Board(oarlock.StateMachine):
    tasks: int = 0

    @oarlock.command
    def create_task(self) -> int:
        self.tasks += 1
        return self.tasks


@pytest.mark.parametrize("recipe", RECIPES)
async def test_a_blocking_job_may_submit_a_command_with_a_name_from_asyncio(team, recipe):
    loop, board = asyncio.get_running_loop(), Board()

    def wait(future):
        assert threading.current_thread() is not threading.main_thread(), "this would deadlock the member"
        return future.result()

    def submit(command):
        return wait(asyncio.run_coroutine_threadsafe(replica.submit(command), loop))

    def unbound(_):
        return wait(asyncio.run_coroutine_threadsafe(replica.submit(Board.create_task), loop))

    def bound(_):
        return wait(asyncio.run_coroutine_threadsafe(replica.submit(board.create_task), loop))

    jobs = [
        unbound,
        bound,
        lambda _: submit(Board.create_task),
        lambda _: submit(board.create_task),
        lambda _: wait(asyncio.run_coroutine_threadsafe(replica.submit(board.create_task), loop)),
    ]
    place = {"name": "a", "data_dir": None, "initial_cluster": {"a": team.peers["a"]}}
    async with oarlock.Replica(board, **place, request_timeout=PATIENCE) as replica:
        assert [await recipe(replica).run(job) for job in jobs] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("recipe", RECIPES)
async def test_a_cancelled_run_stops_its_thread_and_waits_for_it(alone, recipe):
    jobs = Jobs(0.05)
    task = asyncio.create_task(recipe(alone).run(jobs.blocking))
    await until(lambda: jobs.running)
    await until(lambda: not task.cancel())
    assert task.cancelled()
    assert (jobs.running, len(jobs.tokens)) == ([], 1)


async def test_a_refused_handover_does_not_interrupt_the_job(alone):
    jobs = Jobs(0)
    async with offered(jobs.coroutine, [alone]):
        await until(lambda: jobs.running)
        (leading,) = jobs.running
        for request in (alone.transfer_leadership, alone.leave):
            with pytest.raises(oarlock.ChangeRefused):
                await request()
        leading.check()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["blocking", "coroutine"])
@pytest.mark.parametrize("way", ["transfer_leadership", "leave", "close"])
async def test_the_next_job_begins_after_the_last_has_ended(team, kind, way):
    await team.start("abc")
    jobs = Jobs()
    async with offered(getattr(jobs, kind), team.running.values()):
        await until(lambda: jobs.running)
        with suppress(oarlock.ChangeRefused):  # A busy machine may abort a transfer.
            await getattr(await team.leader(), way)()
        await until(lambda: len(jobs.tokens) > 1)
    assert not jobs.overlaps


@pytest.mark.slow
async def test_a_member_with_a_higher_priority_waits_for_the_job(team):
    await team.start("abc")
    await team.running.pop("c").close()
    jobs = Jobs()
    async with offered(jobs.blocking, team.running.values()):
        await until(lambda: jobs.running)
        preferred = await team.start("c", priority=5)
        async with offered(jobs.blocking, [preferred]):
            await until(lambda: preferred.is_leader and len(jobs.tokens) > 1)
    assert not jobs.overlaps


@pytest.mark.slow
async def test_no_jobs_overlap_in_many_handovers_of_which_some_fail(team, monkeypatch):
    await team.start("abc")
    jobs, chance, take_over, failures = Jobs(0.15), random.Random(1), transfer.take_over, 0
    async with offered(jobs.blocking, team.running.values()):
        for number in range(scaled(5, nightly=100)):
            await until(lambda number=number: len(jobs.tokens) > number)
            is_ignored = chance.random() < 0.25
            monkeypatch.setattr(transfer, "take_over", (lambda *_: None) if is_ignored else take_over)
            try:
                await (await team.leader()).transfer_leadership()
            except oarlock.ChangeRefused:
                failures += 1
    print(f"{len(jobs.tokens)} runs, {failures} failed handovers, {jobs.overlaps} overlaps")
    assert failures
    assert not jobs.overlaps


@pytest.mark.slow
async def test_a_job_can_submit_commands_while_it_stops(team):
    await team.start("abc")
    leader, began, leaders = await team.leader(), asyncio.Event(), []

    async def job(leading):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            await leader.submit(Counter.add, 1)
            leaders.append(leader.leader)

    async with offered(job, [leader]):
        await began.wait()
        with suppress(oarlock.ChangeRefused):
            await leader.transfer_leadership()
        assert leaders == [leader.name]


@pytest.mark.slow
async def test_a_handover_waits_only_for_the_request_timeout(team, caplog):
    await team.start("abc")
    leader, release, runs = await team.leader(), threading.Event(), []

    def stubborn(leading):
        runs.append(leading)
        release.wait(PATIENCE)

    async with offered(stubborn, [leader]):
        await until(lambda: runs)
        with suppress(oarlock.RequestTimeout, oarlock.ChangeRefused):
            await leader._access.transfer_leadership(0, 0.2)
        assert "has not stopped within 0.2 s" in caplog.text
        # After a timeout, the transfer goes on, and `hand_over` would take this member for the leader.
        await until(lambda: not leader._access.running().raft.transferring)
        await hand_over(team, leader.name)
        await leader.submit(Counter.add, 1)
        assert len(runs) == 1
        release.set()

        async def runs_again():
            await hand_over(team, leader.name)  # The target of an aborted transfer may still have taken over.
            assert len(runs) == 2

        await comes_true(runs_again)


@pytest.mark.slow
async def test_a_handover_waits_for_a_blocking_block_unless_that_has_requested_it(team, caplog):
    jobs = Jobs()
    replica = sync.Replica(
        Counter(),
        name="a",
        data_dir=team.directory / "a",
        initial_cluster=team.peers,
        request_timeout=PATIENCE,
    )

    def lead(work):
        with suppress(oarlock.LeadershipLost, oarlock.ChangeRefused), replica.leadership() as leading:
            work(leading)

    async def elect():
        for other in team.running.values():
            with suppress(oarlock.NotLeader, oarlock.ChangeRefused):
                await other.transfer_leadership("a")
        assert replica.is_leader

    await asyncio.gather(asyncio.to_thread(replica.start), team.start("bc"))
    try:
        await comes_true(elect)
        await asyncio.to_thread(lead, lambda leading: replica.transfer_leadership())
        assert "has not stopped" not in caplog.text
        await comes_true(elect)
        leading = asyncio.create_task(asyncio.to_thread(lead, jobs.blocking))
        await until(lambda: jobs.running)
        with suppress(oarlock.ChangeRefused):
            await asyncio.to_thread(replica.transfer_leadership)
        assert not jobs.running
        await leading
    finally:
        await asyncio.to_thread(replica.close)


@pytest.mark.slow
async def test_a_leave_that_lacks_a_quorum_does_not_interrupt_the_job(team):
    await team.start("abc")
    leader, follower, jobs = await team.leader(), await team.follower(), Jobs(0)
    async with offered(jobs.coroutine, [leader]):
        await until(lambda: jobs.running)
        await follower.close()
        await until(lambda: not all(peer.connection.connected for peer in leader.status().peers))
        with pytest.raises(oarlock.ChangeRefused, match="cannot leave"):
            await leader.leave()
        assert jobs.running
        assert len(jobs.tokens) == 1


@pytest.mark.slow
@pytest.mark.parametrize("way", ["transfer_leadership", "leave", "close"])
async def test_a_handover_waits_for_the_coroutine_that_has_requested_it(team, caplog, way):
    await team.start("abc")
    leader, jobs = await team.leader(), Jobs()

    async def resign():
        await hand_over(team, leader.name)  # A busy machine may have caused an election.
        async with asyncio.timeout(PATIENCE), leader.leadership() as leading:
            jobs.begin(leading)
            try:
                await getattr(leader, way)()
            finally:
                await asyncio.sleep(jobs.stop_seconds)
                jobs.running.remove(leading)

    async with offered(jobs.coroutine, [each for each in team.running.values() if each is not leader]):
        with pytest.raises(oarlock.LeadershipLost):
            await resign()
        assert not jobs.overlaps
        assert way != "leave" or leader.status().removed
        assert way != "close" or leader.status().failed
        await until(lambda: jobs.running or "the leader's job has failed" in caplog.text)
    assert "has not stopped" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("place", ["inside", "after"])
async def test_a_job_with_a_nested_block_can_request_a_handover(team, caplog, place):
    await team.start("abc")
    leader = await team.leader()

    async def resign():
        await hand_over(team, leader.name)  # A busy machine may have caused an election.
        async with leader.leadership():
            async with leader.leadership():
                if place == "inside":
                    await leader.leave()
            await leader.leave()

    with pytest.raises(oarlock.LeadershipLost):
        await resign()
    assert leader.status().removed
    assert "has not stopped" not in caplog.text


@pytest.mark.slow
async def test_a_handover_does_not_wait_for_a_requester_that_cannot_be_cancelled(team, caplog):
    await team.start("abc")
    loop, began = asyncio.get_running_loop(), asyncio.Event()

    def blocking(leading):
        try:
            asyncio.run_coroutine_threadsafe(leader.transfer_leadership(), loop).result()
        finally:
            loop.call_soon_threadsafe(began.set)

    async def closing(leading):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            await leader.close()

    for job in (blocking, closing):
        leader = await team.leader()
        began.clear()
        async with offered(job, [leader]):
            await began.wait()
    assert "has not stopped" not in caplog.text


@pytest.mark.slow
async def test_the_wait_for_the_job_counts_towards_the_timeout_of_a_transfer(team, monkeypatch):
    await team.start("abc")
    leader, jobs, timeouts = await team.leader(), Jobs(), []
    transfer = ChangeRequests.transfer

    def noting_timeout(self, target, timeout, *more):
        timeouts.append(timeout)
        return transfer(self, target, timeout, *more)

    monkeypatch.setattr(ChangeRequests, "transfer", noting_timeout)
    async with offered(jobs.coroutine, [leader]):
        await until(lambda: jobs.running)
        await hand_over(team)
    assert timeouts[0] <= PATIENCE - jobs.stop_seconds
