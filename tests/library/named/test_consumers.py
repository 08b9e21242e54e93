"""Consumers, subscriptions and broadcasts, through real clients and members."""

import asyncio
import gc
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal

import pytest

import oarlock
from oarlock import sync
from oarlock.host.concurrency.relay import relay
from oarlock.library.named.state import channels, consumer_commands
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests
from tests.library.remote.office import until_waiting
from tests.library.remote.test_guides import output_of, programs
from tests.library.remote.test_interruptions import at_every_step
from tests.polling import PATIENCE, eventually, until


@dataclass
class Mail:
    to: str


def items(deliveries):
    return [each.item for each in deliveries]


@pytest.fixture
def cluster(oarlock_member) -> sync.Cluster:
    return oarlock_member.client


@pytest.fixture
async def client(members) -> oarlock.Cluster:
    await members.start(kind=Structures)
    return members.connect(kind=Structures)


@pytest.fixture
def submitted(monkeypatch):
    """The names of the commands that clients have sent."""
    names, submit = [], Requests.submit

    def spy(self, command, /, *args):
        names.append(command.__name__)
        return submit(self, command, *args)

    monkeypatch.setattr(Requests, "submit", spy)
    return names


def test_queues_take_turns_up_to_the_prefetch_and_an_ack_shares_the_next_take(cluster, submitted):
    mail, sms = cluster.queue("mail", Mail), cluster.queue("sms", str)
    ids = mail.put_many(map(Mail, "abc"))
    sms.put("x")
    with cluster.consumer(mail, sms, prefetch=3) as consumer:
        first = consumer.take()
        assert sorted(map(str, items(first))) == ["Mail(to='a')", "Mail(to='b')", "x"]
        assert [each.id for each in first if each.source is mail] == ids[:2]
        assert len({each.token for each in first}) == 3
        submitted.clear()
        assert consumer.take(0.01) == []
        [last] = consumer.take(ack=first)
        assert (submitted, last.item, mail.size(), sms.size()) == (["consumer_take"], Mail("c"), 1, 0)
    [returned] = mail.jobs("waiting")
    assert (returned.id, returned.attempts, returned.error) == (ids[2], 0, None)
    with pytest.raises(oarlock.Stopped, match="closed"):
        consumer.take()


def test_a_job_is_requeued_rejected_or_acknowledged_once(cluster, oarlock_member, caplog):
    queue = cluster.queue("q", str)
    a, b, c = queue.put_many(["a", "b", "c"])
    consumer = cluster.consumer(queue, prefetch=3, attempts=2, ttl=3600)
    first, second, third = consumer.take()
    assert consumer.requeue(first.token)
    assert consumer.reject(second, KeyError("to"))
    assert consumer.requeue(third, delay=60, error="busy")
    assert not any((consumer.ack(first), consumer.ack(second.token), consumer.reject(third)))
    with pytest.raises(oarlock.LockLost, match="settled"):
        first.check()
    found = [(each.state, each.attempts, each.error) for each in map(queue.job, (a, b, c))]
    assert found == [("waiting", 0, None), ("dead", 1, "KeyError: 'to'"), ("delayed", 1, "busy")]
    oarlock_member.advance(60)
    first, third = consumer.take()
    assert consumer.ack(first)
    assert consumer.requeue(third, error="still busy")
    assert (queue.job(a), queue.job(c).state) == (None, "dead")
    assert [each for each in caplog.messages if "is dead" in each] == [
        f"job {b} is dead after attempt 1, and is kept as a dead letter: KeyError: 'to'",
        f"job {c} is dead after attempt 2, and is kept as a dead letter: still busy",
    ]


class Seconds(float):
    """Like NumPy's `float64`."""


@pytest.mark.parametrize("delay", [Seconds(60), Decimal(60), 10**30])
def test_a_delay_of_any_numeric_type_leaves_the_consumer_working(cluster, delay):
    queue = cluster.queue("q", str)
    later, _ = queue.put_many(["later", "next"])
    with cluster.consumer(queue) as consumer:
        assert consumer.requeue(consumer.take()[0], delay=delay)
        assert (queue.job(later).state, items(consumer.take())) == ("delayed", ["next"])


async def test_a_wait_covers_all_sources_and_follows_changes_from_other_tasks(client, members, submitted):
    one, two, news = client.queue("one", str), client.queue("two", str), client.channel("news", str)
    await two.put("early")
    async with await client.consumer(one) as consumer:
        taking = asyncio.ensure_future(consumer.take())
        await until_waiting(members, 1)
        with pytest.raises(oarlock.UsageError, match="another `take`"):
            await consumer.take()
        await consumer.add(two)
        [early] = await taking
        taking = asyncio.ensure_future(consumer.take())
        await one.put("beyond the prefetch")
        await consumer.add(news)
        assert await news.broadcast("hello") == 1
        assert items(await taking) == ["hello"]
        taking = asyncio.ensure_future(consumer.take())
        await until_waiting(members, 1)
        await consumer.ack(early.token)
        assert items(await taking) == ["beyond the prefetch"]
        await consumer.remove(one)
        await consumer.remove(news)
        consumer.prefetch = 5
        await one.put("not for this consumer")
        assert (await news.broadcast("nobody"), await consumer.take(0)) == (0, [])
        submitted.clear()
        assert (await consumer.take(0.1), submitted) == ([], [])


def test_another_thread_settles_wakes_and_closes(cluster):
    queue = cluster.queue("q", int)
    queue.put_many([1, 2])
    with cluster.consumer(queue) as consumer, ThreadPoolExecutor() as pool:
        [first] = consumer.take()
        for action, expected in (
            (lambda: consumer.ack(first.token), [2]),
            (consumer.wake, []),
            (consumer.close, []),
        ):
            consumer._is_full = False  # It stays set if the previous take was woken just before its wait.
            taking = pool.submit(consumer.take)
            while not consumer._is_full:
                assert not taking.done()
            action()
            assert items(taking.result(PATIENCE)) == expected
    assert queue.waiting() == 1


async def test_only_as_many_consumers_wake_as_there_are_jobs(client, members, submitted):
    shared = client.queue("shared", int)
    consumers = [await client.consumer(shared, client.queue(f"own {n}"), ttl=3600) for n in range(8)]
    for each in consumers:
        assert await each.take(0) == []
    takes = [asyncio.ensure_future(each.take()) for each in consumers]
    await until_waiting(members, 16)
    submitted.clear()
    await shared.put_many([1, 2])
    await until(lambda: sum(each.done() for each in takes) == 2)
    await until_waiting(members, 12)
    assert 2 <= submitted.count("consumer_take") <= 4  # Others are woken if a claim takes very long.
    for each in consumers:
        each.wake()
    assert sorted(item for each in await asyncio.gather(*takes) for item in items(each)) == [1, 2]
    for each in consumers:
        await each.close()


def test_no_job_overtakes_a_message_even_if_the_messages_need_several_batches(cluster, monkeypatch):
    monkeypatch.setattr(consumer_commands, "BATCH_BYTES", 1)
    queue, control = cluster.queue("q", str), cluster.channel("control", str)
    consumer = cluster.consumer(queue, control)
    for message in ("ping", "revoke"):
        control.broadcast(message)
    queue.put("task")
    assert [items(consumer.take()) for _ in range(3)] == [["ping"], ["revoke"], ["task"]]


def test_a_subscriber_is_told_of_an_overflow_an_unreadable_message_and_a_lost_lease(
    cluster, oarlock_member, monkeypatch
):
    monkeypatch.setattr(channels, "MESSAGES_MAX", 3)
    events = cluster.channel("events", int)
    slow, quick = cluster.consumer(events), cluster.consumer(events)
    for number in range(5):
        assert (events.broadcast(number), items(quick.take())) == (2, [number])
    with pytest.raises(oarlock.MessagesMissed) as missed:
        slow.take()
    assert (missed.value.channels, items(slow.take())) == (["events"], [2, 3, 4])
    quick.close()
    for cause in (lambda: cluster.channel("events", str).broadcast("x"), lambda: oarlock_member.advance(31)):
        cause()
        with pytest.raises(oarlock.MessagesMissed):
            slow.take()
        assert (events.broadcast(7), items(slow.take())) == (1, [7])


def test_a_subscription_that_is_renewed_during_a_take_skips_no_message(cluster, monkeypatch):
    replies = cluster.channel("replies", str)
    consumer, decode = cluster.consumer(replies), replies._item

    def decode_while_another_thread_subscribes_again(stored):
        with ThreadPoolExecutor() as pool:
            pool.submit(consumer.remove, replies).result()
            pool.submit(consumer.add, replies).result()
        return decode(stored)

    replies.broadcast("old")
    with monkeypatch.context() as patch:
        patch.setattr(replies, "_item", decode_while_another_thread_subscribes_again)
        assert items(consumer.take()) == ["old"]
    assert replies.broadcast("new") == 1
    assert items(consumer.take(0)) == ["new"]


def test_a_take_keeps_its_deliveries_while_another_thread_ends_a_subscription(cluster, monkeypatch):
    queue, news = cluster.queue("q", str), cluster.channel("news", str)
    consumer, decode = cluster.consumer(queue, news, prefetch=2), queue._item
    advance = consumer._advance

    # These are the two halves of `remove`, at the moments at which another thread may run them.
    def decode_while_the_channel_is_removed(stored):
        consumer._channels.clear()
        return decode(stored)

    async def advance_after_the_subscription_has_ended(*args, **options):
        await relay(consumer._loop, consumer._resume)
        return await advance(*args, **options)

    monkeypatch.setattr(queue, "_item", decode_while_the_channel_is_removed)
    monkeypatch.setattr(consumer, "_advance", advance_after_the_subscription_has_ended)
    monkeypatch.setattr(consumer_commands, "BATCH_BYTES", 1)
    queue.put_many(["first", "second"])
    assert [items(consumer.take(0)) for _ in range(2)] == [["first"], ["second"]]


async def test_one_renewal_keeps_all_jobs_for_many_ttls(client, submitted):
    queue = client.queue("q", int)
    await queue.put_many(range(200))
    async with await client.consumer(queue, prefetch=200, ttl=3600) as consumer:
        held = await consumer.take()
        submitted.clear()
        consumer._lease._renewed_at -= 1800
        await until(lambda: consumer._lease.renew_in > 0)
        assert (submitted, len(held), await queue.waiting()) == (["consumer_renew"], 200, 0)
        held[0].check()


def test_the_jobs_of_a_lost_lease_return_and_a_late_ack_ends_one(cluster, oarlock_member):
    queue = cluster.queue("q", str)
    done, undone = queue.put_many(["done", "undone"])
    paused = cluster.consumer(queue, prefetch=2)
    first, second = paused.take()
    oarlock_member.advance(31)
    with pytest.raises(oarlock.LockLost):
        first.check()
    assert "attempt 1 ended without a report" in queue.job(undone).error
    other = cluster.consumer(queue, prefetch=2)
    assert [each.attempt for each in other.take()] == [2, 2]
    assert (paused.ack(first), paused.reject(second)) == (True, False)
    assert (queue.job(done), queue.job(undone).state) == (None, "running")
    queue.put("next")
    assert items(paused.take()) == ["next"]


def test_a_take_without_a_response_loses_nothing_and_costs_no_attempt(cluster, monkeypatch):
    queue, news = cluster.queue("q", str), cluster.channel("news", str)
    consumer, submit = cluster.consumer(queue, news, attempts=1), Requests.submit
    queue.put("job")
    news.broadcast("message")

    async def lose_response(self, command, /, *args):
        result = await submit(self, command, *args)
        if command is Structures.consumer_take:
            raise oarlock.RequestTimeout(1.0, True)
        return result

    with monkeypatch.context() as patch:
        patch.setattr(Requests, "submit", lose_response)
        with pytest.raises(oarlock.RequestTimeout):
            consumer.take(0)
    assert queue.watch().wait_while(0, PATIENCE) == 1  # without another take
    assert [(each.item, each.attempt) for each in consumer.take()] == [("message", 1), ("job", 1)]


@pytest.mark.slow
async def test_takes_that_are_cancelled_at_any_moment_lose_nothing(client):
    queue, taken = client.queue("q", int), []
    await queue.put_many(range(40))
    async with await client.consumer(queue, attempts=1) as consumer:
        for number in range(40):
            taking = asyncio.ensure_future(consumer.take())
            await asyncio.wait([taking], timeout=number / 20_000)
            taking.cancel()
            await asyncio.wait([taking])
            [delivery] = await consumer.take() if taking.cancelled() else taking.result()
            taken.append((delivery.item, delivery.attempt, await consumer.ack(delivery)))
    assert taken == [(number, 1, True) for number in range(40)]


async def test_a_consumer_outlasts_an_outage_and_completes_its_ack(client, members):
    queue = client.queue("q", str)
    await queue.put("before")
    consumer = await client.consumer(queue, ttl=3600)
    [before] = await consumer.take()
    await members.stop("a")
    with pytest.raises(oarlock.RequestTimeout):
        await consumer.take(0.1, ack=[before])
    await members.start(kind=Structures)

    async def is_acknowledged():
        return not await queue.size()

    await eventually(is_acknowledged)
    await queue.put("after")
    assert items(await consumer.take()) == ["after"]
    await consumer.close()


async def test_closing_in_an_outage_warns_of_the_jobs_that_may_run_again(client, members, caplog):
    queue = client.queue("q", str)
    await queue.put("done")
    consumer = await client.consumer(queue, ttl=3600)
    done = await consumer.take()
    consumer._requests = consumer._requests.within(0.05)
    await members.stop("a")
    consumer.wake()
    assert await consumer.take(ack=done) == []
    await consumer.close()
    assert "could not settle 1 of its jobs" in caplog.text


def test_an_unreadable_job_fails_with_that_reason_and_the_others_arrive(cluster):
    bad = cluster.queue("q", int).put(1)
    (queue := cluster.queue("q", Mail)).put(Mail("ann"))
    with cluster.consumer(queue, attempts=1) as consumer:
        assert items(consumer.take()) == [Mail("ann")]
    assert (queue.job(bad).state, "cannot read the item" in queue.job(bad).error) == ("dead", True)


def test_a_transaction_acknowledges_puts_and_broadcasts_or_does_nothing(cluster, oarlock_member):
    queue, news = cluster.queue("q", str), cluster.channel("news", str)
    queue.put("first", key="k")
    consumer = cluster.consumer(queue, news)
    [first] = consumer.take()
    with cluster.transaction() as tx:
        tx.acknowledge(first)
        ids, size = tx.on(queue).put_many(["second", "twin"], keys=["k", "k"]), tx.on(queue).size()
        reached = tx.on(news).broadcast("done")
    message, second = consumer.take()
    assert (message.item, reached.result, size.result, ids.result) == ("done", 1, 1, [second.id] * 2)
    oarlock_member.advance(31)

    def finish():
        with cluster.transaction() as tx:
            tx.on(queue).put("third")
            tx.acknowledge(second)

    with pytest.raises(oarlock.ConditionFailed):
        finish()
    assert (consumer.ack(second), items(queue.jobs("waiting"))) == (False, ["second"])


def test_a_job_that_a_transaction_finds_lost_no_longer_counts_against_the_prefetch(cluster):
    queue, flags = cluster.queue("q", str), cluster.dict("flags", bool)
    queue.put_many(["deleted", "next"])
    consumer = cluster.consumer(queue)
    [delivery] = consumer.take()

    def finish():
        with cluster.transaction() as tx:
            tx.on(flags).require("open", True)
            tx.acknowledge(delivery)
            tx.acknowledge(delivery)  # This fails although the job is held.

    with pytest.raises(oarlock.ConditionFailed):
        finish()
    delivery.check()
    assert (consumer.take(0), queue.delete(delivery.id)) == ([], True)
    with pytest.raises(oarlock.ConditionFailed):
        finish()
    assert items(consumer.take(0)) == ["next"]


def test_the_attempts_count_if_an_error_closes_the_consumer(cluster):
    queue = cluster.queue("q", str)
    id_ = queue.put("poison")
    with pytest.raises(ZeroDivisionError), cluster.consumer(queue) as consumer:
        print(len(consumer.take()) / 0)
    assert (queue.job(id_).state, queue.job(id_).attempts) == ("waiting", 1)


@pytest.mark.slow
async def test_a_consumer_that_the_program_has_dropped_expires(client):
    queue = client.queue("q", str)
    await queue.put("job")
    assert items(await (await client.consumer(queue, ttl=1)).take()) == ["job"]

    async def has_returned():
        gc.collect()
        return await queue.waiting()

    await eventually(has_returned)


def test_wrong_arguments_are_refused_at_once(cluster):
    queue = cluster.queue("q")
    cluster.set("a set").add("x")
    consumer = cluster.consumer(queue)
    for call, text in (
        (lambda: cluster.consumer("q"), "takes from cluster.queue"),
        (lambda: cluster.consumer(queue, prefetch=10_001), "prefetch"),
        (lambda: cluster.consumer(queue, ttl=0), "ttl"),
        (lambda: cluster.consumer(queue, attempts=0), "attempts"),
        (lambda: cluster.consumer(*(cluster.queue(str(n)) for n in range(1001))), "at most 1,000"),
        (lambda: cluster.consumer(sync.connect().queue("q")), "another client"),
        (lambda: cluster.consumer(cluster.queue("a set")), "is a set"),
        (lambda: consumer.add(cluster.queue("a set")), "is a set"),
        (lambda: consumer.take(-1), "timeout"),
        (lambda: consumer.ack("1"), "delivery or its token"),
        (lambda: consumer.requeue(1, delay=-1), "delay"),
        (lambda: cluster.channel("c", int).broadcast("x"), "does not match"),
    ):
        with pytest.raises(oarlock.UsageError, match=text):
            call()


FORKING = """
import os, oarlock, oarlock.sync
cluster = oarlock.sync.connect()
queue = cluster.queue("q", str)
with cluster.consumer(queue, prefetch=2) as consumer:
    first, second = consumer.take()
    if not (child := os.fork()):
        try:
            consumer.ack(first)
        except oarlock.UsageError as error:
            print("refused:", "forked" in str(error), flush=True)
        raise SystemExit
    os.waitpid(child, 0)
    print("parent:", queue.waiting(), consumer.ack(first))
left_open = cluster.consumer(queue, ttl=3600)
left_open.take()
"""


@pytest.mark.processes
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_leaves_the_consumer_alone_and_an_exit_returns_its_jobs(cluster):
    queue = cluster.queue("q", str)
    queue.put_many(["a", "b"])
    said = subprocess.run(
        [sys.executable, "-c", FORKING], stdout=subprocess.PIPE, text=True, timeout=PATIENCE
    )
    assert said.stdout.splitlines() == ["refused: True", "parent: 0 True"]
    assert [(each.item, each.attempts) for each in queue.jobs("waiting")] == [("b", 1)]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_wherever_a_signal_interrupts_a_take_no_job_loses_an_attempt(cluster):
    queue = cluster.queue("q", str)
    consumer = cluster.consumer(queue, attempts=1, ttl=3600)
    queue.put("job")
    received, at_return = [], []

    def check():
        if consumer._held and not (received or consumer._ready or consumer._arrival):
            at_return.append(1)  # A real signal cannot arrive between a function's return and its caller.
            received.extend(consumer._held.values())
        if not received:
            received.extend(consumer.take(5))
        [job] = received
        assert (job.attempt, consumer.ack(job)) == (1, True)
        received.clear()
        queue.put("job")

    at_every_step(lambda: received.extend(consumer.take(0)), check)
    assert len(at_return) <= 2


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_wherever_a_signal_interrupts_an_ack_it_can_be_repeated(cluster):
    queue = cluster.queue("q", str)
    consumer, held = cluster.consumer(queue, ttl=3600), []

    def check():
        for each in held:
            consumer.ack(each)
        queue.put("job")
        held[:] = consumer.take(5)
        assert (len(held), queue.size()) == (1, 1)

    check()
    at_every_step(lambda: consumer.ack(held[0]), check)


async def test_the_guide(oarlock_member):
    work, cache = [await output_of(each) for each in programs("consumers")]
    assert sorted(work.split("|")) == ["mail ann", "mail bob", "mail cid", "sms dan"]
    assert cache == "1|{'sail': 2}"
