"""A consumer has one wait, and pays nothing for the queues that are empty."""

import asyncio
from collections import Counter

import pytest

import oarlock
from oarlock.library import long_polls
from oarlock.library.long_polls import READY_QUEUES, ready_queues_call
from oarlock.library.named.client import consumer_queues
from oarlock.library.named.state import job_messages, registry
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests
from oarlock.library.serving import queue_lists, waits
from oarlock.library.serving.reads import Reads
from tests.library.remote.office import until_waiting
from tests.polling import PATIENCE, until

FEW, MANY = 4, 12
LONG = 3600.0


def items(deliveries):
    return [each.item for each in deliveries]


def queues_of(client, count=MANY):
    return [client.queue(f"q{number}", int) for number in range(count)]


@pytest.fixture(autouse=True)
def no_timers(monkeypatch):
    """Make sure that events, not timers, end each wait."""
    monkeypatch.setattr(consumer_queues, "WAIT_SECONDS", LONG)
    monkeypatch.setattr(queue_lists, "_KEPT_SECONDS", LONG)


@pytest.fixture(autouse=True)
def lower_threshold(monkeypatch):
    """Make a dozen queues count as many, which keeps these tests quick."""
    for module in ("consumer", "consumer_queues"):
        monkeypatch.setattr(f"oarlock.library.named.client.{module}.FEW", FEW)


@pytest.fixture
def cluster(oarlock_member):
    return oarlock_member.client


@pytest.fixture
async def client(members):
    await members.start(kind=Structures)
    return members.connect(kind=Structures)


@pytest.fixture
def work(monkeypatch):
    """Counts the waits that members get, the queries that they run, and the takes with the names in them."""
    counts, wait, read, submit = Counter(), waits.Waits.wait, Reads.read, Requests.submit

    def count_take(self, command, /, *args):
        if command is Structures.consumer_take:
            counts.update(takes=1, names=len(args[0]))
        return submit(self, command, *args)

    monkeypatch.setattr(waits.Waits, "wait", lambda *args: (counts.update(waits=1), wait(*args))[1])
    monkeypatch.setattr(Reads, "read", lambda *args: (counts.update(queries=1), read(*args))[1])
    monkeypatch.setattr(Requests, "submit", count_take)
    return counts


@pytest.mark.slow
async def test_a_job_costs_no_work_for_the_empty_queues(client, members, work):
    queues, news, jobs = queues_of(client, 200), client.channel("news"), 10
    async with await client.consumer(*queues, news, prefetch=4, ttl=LONG) as consumer:
        done = []
        for number in range(-1, jobs):
            taking = asyncio.ensure_future(consumer.take(ack=done))
            await until_waiting(members, len(queues) + 1)
            if number == 0:
                work.clear()
            await queues[number].put(number)
            done = await taking
            assert items(done) == [number]
    assert work["waits"] <= 3 * jobs
    assert work["names"] <= 2 * jobs
    assert work["queries"] <= 20 * jobs


def test_a_busy_queue_does_not_starve_those_that_get_jobs_later(cluster):
    busy, *others = queues = queues_of(cluster)
    busy.put_many([0] * 10)
    with cluster.consumer(*queues) as consumer:
        done = consumer.take()
        others[3].put_many([1, 1])
        others[-1].put_many([2, 2])
        served = [items(done := consumer.take(ack=done)) for _ in range(6)]
    assert sorted(served[:3]) == sorted(served[3:]) == [[0], [1], [2]]


def test_all_queues_take_turns_although_a_take_names_only_some(cluster, work):
    for number, queue in enumerate(queues := queues_of(cluster)):
        queue.put_many([number] * 2)
    with cluster.consumer(*queues, prefetch=4) as consumer:
        done, served = [], []
        while done := consumer.take(0, ack=done):
            served += items(done)
    assert sorted(served[:MANY]) == sorted(served[MANY:]) == list(range(MANY))
    assert work["names"] <= (4 + FEW) * work["takes"]


def test_a_preferred_queue_is_served_first_as_soon_as_it_has_a_job(cluster):
    queues = queues_of(cluster)
    queues[0].put_many([0, 0])
    with cluster.consumer(*queues, prefetch=4) as consumer:
        consumer.order = [each.name for each in reversed(queues)]
        assert items(consumer.take()) == [0]
        for number in (5, 9):
            queues[number].put(number)
        assert [items(consumer.take()) for _ in range(3)] == [[9], [5], [0]]


def test_one_try_finds_a_job_behind_queues_whose_jobs_are_out_of_attempts(cluster):
    *spent, last = queues = queues_of(cluster)
    for queue in spent:
        queue.put(0)
        task = cluster.submit(Structures.queue_get, queue.name)
        cluster.submit(Structures.queue_give_back, queue.name, task.token)
    last.put(1)
    with cluster.consumer(*queues, attempts=1) as consumer:
        consumer.order = [each.name for each in queues]
        assert items(consumer.take(0)) == [1]


@pytest.mark.parametrize("timeout", [0, PATIENCE])
def test_a_job_is_found_however_it_has_become_available_between_two_takes(cluster, oarlock_member, timeout):
    queues = queues_of(cluster)
    queues[1].put(1, delay=100)
    for number in (2, 3):
        queues[number].put(number)
    cluster.submit(Structures.queue_get, "q2", 200.0)
    dying = cluster.consumer(queues[3], ttl=300)
    dying.take()
    dying._is_closed = True  # It renews nothing, as if its process had been killed.

    def put_in_a_transaction():
        with cluster.transaction() as tx:
            tx.on(queues[4]).put(4)

    with cluster.consumer(*queues, ttl=LONG) as consumer:
        for number, cause in enumerate([*[lambda: oarlock_member.advance(101)] * 3, put_in_a_transaction], 1):
            assert consumer.take(0) == consumer.take(0.001) == []
            cause()
            [delivery] = consumer.take(timeout)
            assert (delivery.item, consumer.ack(delivery)) == (number, True)


@pytest.mark.slow
def test_a_delay_that_ends_in_an_idle_cluster_is_noticed(cluster):
    queues = queues_of(cluster)
    with cluster.consumer(*queues, prefetch=2, ttl=LONG) as consumer:
        queues[1].put(1, delay=0.05)
        assert items(consumer.take(PATIENCE)) == [1]


async def test_a_job_wakes_one_worker_among_consumers_and_jobs(client, members, work, monkeypatch):
    monkeypatch.setattr(waits, "_RATION_SECONDS", LONG)
    queues = queues_of(client)

    async def take_as_a_job():
        async with queues[0].take(ttl=LONG) as job:
            return job.item

    consumers = [await client.consumer(*queues[: MANY - number], ttl=LONG) for number in range(2)]
    for each in consumers:
        await each.take(0)
    workers = [asyncio.ensure_future(each) for each in (take_as_a_job(), *(c.take() for c in consumers))]
    await until_waiting(members, 2 * MANY)
    assert len(members.running["a"]._access.frontend.waits.workers["q0"].waiters) == 3
    work.clear()
    for count in (1, 2, 3):
        await queues[0].put(count)
        await until(lambda count=count: sum(each.done() for each in workers) == count)
    assert work["takes"] == 2
    for each in consumers:
        await each.close()


async def test_a_message_ends_the_same_wait_even_if_it_has_come_before(client, members):
    news = client.channel("news", str)
    async with await client.consumer(*queues_of(client), news, ttl=LONG) as consumer:
        await consumer.take(0)
        await news.broadcast("before")
        assert items(await consumer.take()) == ["before"]
        taking = asyncio.ensure_future(consumer.take())
        await until_waiting(members, MANY + 1)
        await news.broadcast("during")
        assert items(await taking) == ["during"]


def test_a_name_that_another_kind_of_structure_has_taken_is_reported(cluster):
    with cluster.consumer(*queues_of(cluster)) as consumer:
        consumer.take(0)
        cluster.set("q5").add("x")
        for timeout in (0, PATIENCE):
            with pytest.raises(oarlock.UsageError, match="is a set"):
                consumer.take(timeout)


async def test_a_member_forgets_old_lists_but_not_their_waiters(client, members, monkeypatch):
    monkeypatch.setattr(queue_lists, "_KEPT_MAX", MANY)
    queues, waiting = queues_of(client), members.running["a"]._access.frontend.waits
    async with await client.consumer(*queues, ttl=LONG) as consumer:
        taking = asyncio.ensure_future(consumer.take())
        await until_waiting(members, MANY)
        monkeypatch.setattr(queue_lists, "_KEPT_SECONDS", 0.0)
        await client._access.wait(ready_queues_call(["other"]), b"", False, PATIENCE)
        await queues[7].put(7)
        assert items(await taking) == [7]
    await until(lambda: not waiting._groups)
    assert members.running["a"]._adapter.watchers == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        READY_QUEUES,
        READY_QUEUES + b"\x93\x01\xc4\x00\xc4\x00",
        ready_queues_call([]),
        ready_queues_call(["x" * 201]),
        ready_queues_call(list(map(str, range(1001)))),
        ready_queues_call(["q"], b"no query"),
    ],
    ids=["empty", "no list", "no queue", "long name", "too many", "other query"],
)
async def test_a_malformed_wait_is_refused(client, call):
    with pytest.raises(oarlock.UsageError):
        await client._access.wait(call, long_polls.ZERO, True, PATIENCE)


def test_a_wait_has_the_limits_of_a_consumer():
    assert (queue_lists.QUEUES_MAX, queue_lists.NAME_MAX) == (job_messages.SOURCES_MAX, registry.NAME_MAX)
