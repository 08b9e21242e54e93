"""The recipes behave alike on a replica, a shared member and a remote client, with and without asyncio."""

import asyncio
import threading
import time
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Counter, Dict, Locks, PriorityQueue, Queue
from oarlock.host import clock
from oarlock.library.serving import connection, waits
from oarlock.machine import at
from oarlock.machine.built_in import lock_table
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.server.processes import HOST
from tests.harness.members import Members
from tests.library.counters import SqliteCounter
from tests.library.remote.office import Office, record_evaluations, until_waiting
from tests.polling import PATIENCE, eventually, insist
from tests.setups.marks import in_process, local_state, plain_only
from tests.setups.setup import Setup

pytestmark = pytest.mark.setups

LONG = 3600.0
"""A TTL that never needs a renewal in a test."""


@pytest.fixture(params=["replica", "remote"])
async def handle(request: pytest.FixtureRequest, members: Members, setup: Setup) -> Any:
    kind = SqliteCounter if setup.sqlite else Office
    replica = await members.start(kind=kind)
    return replica if request.param == "replica" else members.connect(kind=kind)


@pytest.mark.slow
@pytest.mark.parametrize("battery", [False, True], ids=["built-in", "battery"])
@in_process
async def test_waiters_get_a_lock_in_order_with_one_entry_per_handover(
    handle: Any, members: Members, battery: bool, setup: Setup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.library.recipes.lock._WATCH_AFTER_SECONDS", 0)  # as on a slow machine
    locks, member = handle.part(handle.machine.locks) if battery else handle, members.running["a"]
    order = []

    async def wait(number: int) -> None:
        async with locks.lock("door", ttl=LONG) as held:
            order.append((number, held.token))

    async with locks.lock("door", ttl=LONG) as first:
        tasks = []
        for number in range(5):
            tasks.append(asyncio.create_task(wait(number)))
            await until_waiting(members, number + 1)
        tasks.pop(1).cancel()
        await until_waiting(members, 4)
        for timeout in (0, 0.01):
            with pytest.raises(oarlock.RequestTimeout, match="'door' is held by others"):
                await locks.lock("door", timeout=timeout).__aenter__()
        holder = await handle.part(handle.machine.locks).query(Locks.holder, "door")
        assert (holder and holder.owner) == (first.owner if battery else None)
        before = member._adapter.applied_index
    await asyncio.gather(*tasks)
    assert order == [(number, first.token + 1 + place) for place, number in enumerate((0, 2, 3, 4))]
    if not setup.standby:
        assert len(member._adapter.fingerprints.names(before + 1, before + 99)) == 1  # only releases
    with pytest.raises(oarlock.LockLost, match="released"):
        first.check()
    with pytest.raises(oarlock.UsageError, match="used before"):
        await first.__aenter__()


@pytest.mark.slow
@in_process
@pytest.mark.setups(sqlite=True)
async def test_a_semaphore_admits_as_many_as_it_has_permits(handle: Any, members: Members) -> None:
    inside, leave = [], asyncio.Event()

    async def use() -> None:
        async with handle.semaphore("pool", 2, ttl=LONG) as held:
            inside.append(held.token)
            await leave.wait()

    tasks = [asyncio.create_task(use()) for _ in range(5)]
    await until_waiting(members, 3)
    with pytest.raises(oarlock.CommandFailed, match="in use with 2 permits, not 1"):
        await handle.lock("pool").__aenter__()
    assert len(inside) == 2
    leave.set()
    await asyncio.gather(*tasks)
    assert sorted(inside) == [1, 2, 3, 4, 5]


@pytest.mark.slow
@pytest.mark.setups(sqlite=True)
async def test_a_job_that_loses_its_lock_is_cancelled_and_restarted(handle: Any) -> None:
    table, tokens = handle._built_in_locks(), []

    async def job(held: oarlock.ReplicaLock) -> str:
        tokens.append(held.token)
        if len(tokens) == 1:
            await table.submit(LockTable.release, "job", held.owner)  # as if it had expired
            await asyncio.Event().wait()
        return "finished"

    assert await handle.lock("job", ttl=1.0).run(job) == "finished"
    assert tokens[0] < tokens[-1]


@pytest.mark.slow
@pytest.mark.parametrize("battery", [False, True], ids=["built-in", "battery"])
async def test_a_waiter_takes_over_from_a_dead_holder_before_its_own_renewal(
    handle: Any, battery: bool
) -> None:
    locks = handle.part(handle.machine.locks)
    if battery:
        await locks.submit(Locks.acquire, "door", "dead", 0.2)
    else:
        await handle._built_in_locks().submit(LockTable.acquire, "door", "dead", 0.2, False, 1)
    async with asyncio.timeout(PATIENCE / 2), (locks if battery else handle).lock("door", ttl=LONG) as held:
        assert held.token == 2


@pytest.mark.slow
async def test_expired_entries_are_gone_for_queries_and_watches(handle: Any) -> None:
    office = handle.machine
    settings, hits, locks = handle.part(office.settings), handle.part(office.hits), handle.part(office.locks)
    await settings.submit(Dict.set, "stays", 1, ttl=LONG)
    await settings.submit(Dict.set, "goes", 2, ttl=0.05)
    await hits.submit(Counter.add, "goes", ttl=0.05)
    await locks.submit(Locks.acquire, "door", "dead", 0.06)
    await asyncio.sleep(0.07)
    holder = locks.watch(Locks.holder, "door")
    while await anext(holder) is not None:  # the cluster clock stops while this process is starved
        pass
    assert await settings.query(Dict.copy) == {"stays": 1}
    assert await handle.query(Office.total) == 1
    assert await locks.query(Locks.holder, "door") is None

    await settings.submit(Dict.set, "goes", 3, ttl=0.1)
    async with asyncio.timeout(PATIENCE / 2):
        async for value in settings.watch(Dict.get, "goes"):  # nothing else writes to the log
            if value is None:
                break


@pytest.mark.slow
@in_process
async def test_a_watch_yields_each_different_result(handle: Any, members: Members) -> None:
    settings, hits = handle.part(handle.machine.settings), handle.part(handle.machine.hits)
    key, total = settings.watch(Dict.get, "a"), handle.watch(Office.total)
    assert (await anext(key), await anext(total)) == (None, 0)
    next_key, next_total = asyncio.create_task(anext(key)), asyncio.create_task(anext(total))
    await until_waiting(members, 2)
    await hits.submit(Counter.add, "b", 5)
    assert await next_total == 5
    next_total = asyncio.create_task(anext(total))
    await until_waiting(members, 2)
    await handle.submit(Office.spend, "b", 1)
    assert (await next_total, next_key.done()) == (4, False)
    await settings.submit(Dict.update, {"a": 1})
    assert await next_key == 1
    await settings.submit(Dict.set, "a", 2)
    await settings.submit(Dict.set, "a", 3)
    assert await anext(key) == 3
    abandoned = asyncio.create_task(anext(key))
    await until_waiting(members, 1)
    abandoned.cancel()
    await until_waiting(members, 0)
    waiting = asyncio.create_task(anext(key))
    await until_waiting(members, 1)
    await handle.close()
    with pytest.raises(oarlock.Stopped):
        await waiting


@local_state
async def test_a_command_only_reevaluates_the_watches_of_its_key(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = await members.start()
    settings = replica.part(replica.machine.settings)
    watches = [settings.watch(Dict.get, str(number)) for number in range(50)]
    await asyncio.gather(*map(anext, watches))
    tasks = [asyncio.create_task(anext(each)) for each in watches]
    await until_waiting(members, 50)
    evaluated = record_evaluations(members, monkeypatch)
    await replica.part(replica.machine.hits).submit(Counter.add, "7")
    await settings.submit(Dict.set, "7", 1)
    assert await tasks[7] == 1
    assert len(evaluated) == 1
    await settings.submit(Dict.update, {str(number): 2 for number in range(50)})
    assert await asyncio.gather(*tasks[8:], *tasks[:7]) == [2] * 49


@pytest.mark.slow
@local_state
async def test_the_leader_does_not_delay_commits_for_a_follower_with_waiters(members: Members) -> None:
    await members.start("abc")
    watches = [each.watch(Office.total) for each in members.running.values()]
    await asyncio.gather(*map(anext, watches))
    tasks = [asyncio.create_task(anext(each)) for each in watches]

    async def expedited() -> bool:
        cores = [each._access.running().raft for each in members.running.values()]
        followers = [each for core in cores if core.leading for each in core.leading.progress.values()]
        return [each.awaited_index > waits._EXPEDITED_ENTRIES for each in followers] == [True, True]

    await eventually(expedited)
    await members.running["a"].part(members.running["a"].machine.hits).submit(Counter.add, "a")
    assert await asyncio.gather(*tasks) == [1, 1, 1]


@local_state
async def test_an_item_wakes_one_of_many_workers(handle: Any, members: Members, monkeypatch: Any) -> None:
    monkeypatch.setattr(waits, "_RATION_SECONDS", PATIENCE)
    jobs, adapter = handle.part(handle.machine.jobs), members.running["a"]._adapter

    async def work() -> str:
        async with jobs.take(ttl=LONG) as job:
            return job.item

    tasks = [asyncio.create_task(work()) for _ in range(20)]
    await until_waiting(members, 20)
    assert "jobs.get" not in adapter.last_run
    await jobs.submit(Queue.put, "x", delay=0.02)
    [done], pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    assert (done.result(), await jobs.query(Queue.size)) == ("x", 0)
    assert adapter.fingerprints._names.count("jobs.get") == 1
    await asyncio.gather(*(jobs.submit(Queue.put, str(number)) for number in range(19)))
    assert sorted(await asyncio.gather(*pending), key=int) == [str(number) for number in range(19)]


async def test_a_bad_item_is_retried_behind_the_others_and_becomes_a_dead_letter(handle: Any) -> None:
    jobs, seen = handle.part(handle.machine.urgent), []

    async def process(job: oarlock.Job[str]) -> None:
        seen.append((job.item, job.attempt))
        if job.item == "bad":
            raise ValueError(job.item)

    for item in ("bad", "good"):
        await jobs.submit(PriorityQueue.put, item)
    await jobs.take(timeout=0, attempts=3, retry_delay=0).run(process)
    assert seen == [("bad", 1), ("good", 1), ("bad", 2), ("bad", 3)]
    assert await jobs.query(Queue.dead_letters) == ["bad"]
    with pytest.raises(oarlock.RequestTimeout, match="the queue is empty"):
        await jobs.take(timeout=0.01).__aenter__()
    assert await jobs.submit(Queue.retry_dead) == 1
    with pytest.raises(oarlock.LockLost, match="removed"):
        async with jobs.take():
            await jobs.submit(Queue.clear)


@plain_only
async def test_wrong_arguments_of_recipes_name_the_mistake(members: Members) -> None:
    replica = await members.start()
    for call, message in (
        (replica.take, "needs a Queue"),
        (partial(replica.lock, "a", ttl=0), "ttl must"),
        (partial(replica.lock, "a", timeout=-1), "timeout must"),
        (partial(replica.semaphore, "a", 0), "permits must"),
        (partial(replica.watch, Office.spend, "a", 1), "not a query"),
        (partial(replica.part(replica.machine.jobs).take, attempts=0), "attempts must"),
    ):
        with pytest.raises(oarlock.UsageError, match=message):
            call()


@pytest.mark.slow
@local_state
async def test_locks_and_ttls_survive_a_restart(members: Members) -> None:
    replica = await members.start()
    changes = replica.changes()
    await replica._built_in_locks().submit(LockTable.acquire, "door", "ann", LONG, False, 1)
    await replica.part(replica.machine.settings).submit(Dict.set, "a", 1, ttl=LONG)
    assert (await anext(changes)).commands == {"settings.set"}
    stored, tenure = replica._adapter.extensions.encode(), replica._adapter.extensions.tenure
    await members.stop("a")
    replica = await members.start()
    assert replica._adapter.replaced_at
    with pytest.MonkeyPatch.context() as patch:  # A stop begins another tenure.
        patch.setattr(replica._adapter.extensions, "tenure", tenure)
        assert replica._adapter.extensions.encode() == stored
    with pytest.raises(oarlock.RequestTimeout):
        await replica.lock("door", timeout=0).__aenter__()


def use_without_asyncio(handle: Any) -> None:
    settings, jobs = handle.part(handle.machine.settings), handle.part(handle.machine.jobs)
    watch = settings.watch(Dict.get, "a")
    assert next(watch) is None
    with pytest.raises(oarlock.RequestTimeout):
        watch.next(0.01)
    tokens = []

    def increment(held: sync.ReplicaLock) -> None:
        held.check()
        tokens.append(held.token)
        settings.submit(Dict.set, "a", settings.query(Dict.get, "a", 0) + 1)

    threads = [threading.Thread(target=handle.lock("a", ttl=LONG).run, args=[increment]) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (watch.next(PATIENCE), tokens) == (8, list(range(1, 9)))
    with handle.semaphore("b", 2), handle.semaphore("b", 2), pytest.raises(oarlock.RequestTimeout):
        handle.semaphore("b", 2, timeout=0).__enter__()

    lost, locks = threading.Event(), handle.part(handle.machine.locks)

    def lose() -> None:
        with locks.lock("c", ttl=1.0, on_lost=lost.set) as held:
            locks.submit(Locks.release, "c", held.owner)
            assert lost.wait(PATIENCE)

    with pytest.raises(oarlock.LockLost):
        lose()

    jobs.submit(Queue.put, "x")
    with pytest.raises(KeyError), jobs.take(retry_delay=0.01):
        raise KeyError
    with jobs.take() as job:
        assert (job.item, job.attempt) == ("x", 2)
    assert jobs.query(Queue.size) == 0


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["replica", "remote"])
async def test_the_recipes_work_without_asyncio(members: Members, kind: str) -> None:
    directory = members.directory / "own"
    if kind == "remote":
        await members.start()
        handle: Any = sync.connect(Office, members.urls["a"], request_timeout=PATIENCE)
    else:
        peers = {"a": f"http://{HOST}:{members.ports.take()}"}
        options: dict[str, Any] = {"initial_cluster": peers, "request_timeout": PATIENCE}
        handle = sync.Replica(Office(), name="a", data_dir=directory, **options)

    def use() -> None:
        with handle:
            use_without_asyncio(handle)

    await asyncio.to_thread(use)


async def test_cancelling_a_worker_does_not_use_up_an_attempt(members: Members) -> None:
    replica = await members.start()
    jobs, working = replica.part(replica.machine.jobs), asyncio.Event()

    async def work() -> None:
        async with jobs.take(attempts=1):
            working.set()
            await asyncio.Event().wait()

    await jobs.submit(Queue.put, "x", 0.0)
    worker = asyncio.create_task(work())
    await working.wait()
    worker.cancel()
    await asyncio.wait([worker])
    async with jobs.take(attempts=1, timeout=0) as job:
        assert (job.item, job.attempt) == ("x", 1)


async def test_a_lease_that_only_may_have_expired_is_still_ended(members: Members) -> None:
    replica = await members.start()
    jobs = replica.part(replica.machine.jobs)
    await jobs.submit(Queue.put, "x")
    async with jobs.take(ttl=LONG) as job:
        job._renewed_at -= LONG  # as if the handler had blocked the event loop
    assert await jobs.query(Queue.size) == 0
    with pytest.raises(oarlock.LockLost):
        async with replica.lock("door", ttl=LONG) as held:
            held._renewed_at -= LONG
    assert await replica._built_in_locks().query(LockTable.holders, "door") == {}


async def test_a_ttl_below_the_latency_is_reported(members: Members) -> None:
    replica = await members.start()
    with pytest.raises(oarlock.RequestTimeout, match="ttl=1e-06 is too short"):
        await replica.lock("door", ttl=1e-6, timeout=PATIENCE).__aenter__()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "attempt"), [(SystemExit, 2), (asyncio.CancelledError, 2), (KeyboardInterrupt, 1)]
)
async def test_an_exception_of_the_handler_uses_up_an_attempt_except_for_ctrl_c(
    members: Members, kind: type[BaseException], attempt: int
) -> None:
    replica = await members.start()
    jobs = replica.part(replica.machine.jobs)
    await jobs.submit(Queue.put, "x")
    with pytest.raises(kind):
        async with jobs.take(retry_delay=0):
            raise kind
    async with jobs.take(timeout=0) as job:
        assert job.attempt == attempt


@pytest.mark.parametrize("error", [oarlock.RequestTimeout, asyncio.CancelledError])
async def test_a_stale_grant_does_not_use_up_an_attempt(members: Members, error: type[BaseException]) -> None:
    replica = await members.start()
    jobs = replica.part(replica.machine.jobs)
    await jobs.submit(Queue.put, "x")
    stale = jobs.take(ttl=1e-6, attempts=1, timeout=0)
    if error is asyncio.CancelledError:
        stale._renew = lambda _: entering.cancel() and asyncio.Event().wait()
    entering = asyncio.create_task(stale.__aenter__())
    with pytest.raises(error):
        await entering
    # A worker waits only a second for its refund, which may thus be uncommitted here.
    async with jobs.take(attempts=1, timeout=PATIENCE) as job:
        assert job.attempt == 1


def miss_renewals(held: Any) -> None:
    """Make a synchronous holder consider its lease lost, while the cluster still considers it valid."""
    lease = held._lease
    lease._renewed_at -= LONG
    insist(lambda: assert_lost(held))


def assert_lost(held: Any) -> None:
    assert held._lost is not None


@pytest.mark.slow
async def test_a_lost_lock_is_reported_immediately_and_released_after_the_block(members: Members) -> None:
    await members.start()
    lost = threading.Event()

    def lose(client: Any) -> None:
        with client.lock("door", ttl=LONG, on_lost=lost.set) as held:
            miss_renewals(held)
            assert lost.wait(PATIENCE)
            with pytest.raises(oarlock.RequestTimeout):
                client.lock("door", timeout=0).__enter__()

    def use() -> None:
        with sync.connect(Office, members.urls["a"], request_timeout=PATIENCE) as client:
            with pytest.raises(oarlock.LockLost):
                lose(client)
            with client.lock("door", timeout=0):
                pass

    await asyncio.to_thread(use)


@pytest.mark.slow
@pytest.mark.parametrize("notice", [None, "on_lost", "check"])
async def test_a_job_that_outlasts_an_outage_is_acknowledged_unless_its_handler_was_notified(
    members: Members, notice: str | None
) -> None:
    replica = await members.start()
    await replica.part(replica.machine.jobs).submit(Queue.put, "x")

    def use() -> None:
        with sync.connect(Office, members.urls["a"], request_timeout=PATIENCE) as client:
            jobs = client.part(client.machine.jobs)
            job = jobs.take(ttl=LONG, on_lost=threading.Event().set if notice == "on_lost" else None)
            with pytest.raises(oarlock.LockLost) if notice else nullcontext(), job:
                miss_renewals(job)
                if notice == "check":
                    with suppress(oarlock.LockLost):
                        job.check()
            assert jobs.query(Queue.size) == (1 if notice else 0)

    await asyncio.to_thread(use)


async def test_a_held_lock_and_an_empty_queue_differ_from_an_outage(members: Members) -> None:
    replica, client = await members.start(), members.connect()
    async with replica.lock("door", ttl=LONG):
        with pytest.raises(oarlock.LockHeld):
            await client.lock("door", timeout=0).__aenter__()
    with pytest.raises(oarlock.QueueEmpty):
        await client.part(client.machine.jobs).take(timeout=0).__aenter__()
    await members.stop("a")
    brief = client.within(0.01)
    for recipe in (brief.lock("door", timeout=0), brief.part(client.machine.jobs).take(timeout=0)):
        with pytest.raises(oarlock.RequestTimeout) as raised:
            await recipe.__aenter__()
        assert raised.type is oarlock.RequestTimeout


@pytest.mark.slow
async def test_fail_fast_does_not_wait_during_an_outage_and_recovers(handle: Any, members: Members) -> None:
    hits = handle.within(LONG, fail_fast=True).part(handle.machine.hits)
    assert await hits.submit(Counter.add, "a") == 1
    await members.stop("a")

    async def knows(outage: bool) -> bool:
        return bool(handle._access.outage()) == outage

    await eventually(partial(knows, True))
    for call in (hits.submit(Counter.add, "a"), hits.stale(1).query(Counter.get, "a")):
        with pytest.raises(oarlock.RequestError, match=r"nothing was done|closed"):
            await asyncio.wait_for(call, PATIENCE)
    if isinstance(handle, oarlock.RemoteClient):
        await members.start()
        await eventually(partial(knows, False))
        assert await hits.submit(Counter.add, "a") == 2


@pytest.mark.parametrize(
    "limit", [(connection, "WAITS_MAX"), (waits, "WAITERS_MAX")], ids=["client", "member"]
)
@in_process
async def test_a_watch_beyond_a_limit_raises(members: Members, monkeypatch: Any, limit: Any) -> None:
    await members.start()
    watch = members.connect().watch(Office.total)
    await anext(watch)
    monkeypatch.setattr(*limit, 0)
    with pytest.raises(oarlock.Busy, match="limit for watches"):
        await asyncio.wait_for(anext(watch), PATIENCE)


@in_process
@pytest.mark.real_time  # Virtual time has no suspends.
async def test_a_lock_is_lost_after_a_suspend_and_is_not_renewed(members: Members, monkeypatch: Any) -> None:
    replica, real = await members.start(), time.clock_gettime
    monkeypatch.setattr(clock, "_suspended", 0.0, raising=False)

    async def hold() -> None:
        async with replica.lock("door", ttl=LONG) as held:
            monkeypatch.setattr(
                time, "clock_gettime", lambda id_: real(id_) + LONG * (id_ == time.CLOCK_BOOTTIME)
            )
            with pytest.raises(oarlock.LockLost):
                held.check()
            await asyncio.Event().wait()

    with pytest.raises(oarlock.LockLost, match="in time"):
        await asyncio.wait_for(hold(), PATIENCE)
    assert "oarlock/locks.renew" not in replica._adapter.last_run


def test_the_waiters_of_a_lock_are_limited_and_an_unknown_lock_is_not_held(monkeypatch: Any) -> None:
    monkeypatch.setattr(lock_table, "OWNERS_MAX", 2)
    table = LockTable()
    with at(0):
        assert table.release("door", "ann") is False
        for owner, ttl in (("ann", LONG), ("bob", LONG), ("cid", 1), ("bob", LONG)):
            table.acquire("door", owner, ttl, True, 1)
        with pytest.raises(oarlock.UsageError, match="2 owners are waiting"):
            table.acquire("door", "dan", LONG, True, 1)
    with at(2):
        table.acquire("door", "dan", LONG, True, 1)
    assert list(table.semaphores["door"].waiters) == ["bob", "dan"]


class Named(Dict[str, int]):
    @oarlock.query
    def title(self) -> str:
        return "settings"


class Latest(Dict[str, int]):
    @oarlock.command
    def set(self, key: str, value: int, ttl: float | None = None) -> None:
        self.clear()
        super().set(key, value)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "keyed"), [(Named, True), (Latest, False)])
@local_state
async def test_a_subclass_keeps_its_topics_unless_it_overrides_a_method(
    members: Members, kind: Any, keyed: bool
) -> None:
    replica = await members.start(kind=kind)
    await replica.submit(Dict.set, "a", 1)
    assert await replica.watch(Dict.get, "a").wait_while(1, 0.01) == 1
    waiting = asyncio.create_task(replica.watch(Dict.get, "a").wait_while(1, PATIENCE))
    await until_waiting(members, 1)
    assert list(replica._access.frontend.waits._watches.index[""]) == [("a",) if keyed else None]
    await replica.submit(*((Dict.pop, "a") if keyed else (Dict.setdefault, "b", 2)))
    assert await waiting is None


@pytest.mark.slow
async def test_repeated_cancellation_strands_no_lock_and_no_item(handle: Any) -> None:
    jobs = handle.part(handle.machine.jobs)
    await jobs.submit(Queue.put, "x")

    async def hold(lease: Any) -> None:
        async with lease:
            await asyncio.Event().wait()

    for step in range(40):
        for lease in (handle.lock("door", ttl=LONG), jobs.take(ttl=LONG, attempts=1)):
            await asyncio.wait([task := asyncio.create_task(hold(lease))], timeout=step / 5000)
            while task.cancel():  # noqa: ASYNC110 - as anyio does
                await asyncio.sleep(0)
    async with handle.lock("door", timeout=PATIENCE), jobs.take(attempts=1, timeout=PATIENCE):
        with pytest.raises(oarlock.LockHeld):  # which is no reason to restart a job
            await handle.lock("outer").run(lambda _: hold(handle.lock("door", timeout=0)))
