"""Blocking calls do their I/O in the calling thread, on few sockets and sessions."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Dict, Queue
from oarlock.host.concurrency.background import soon
from oarlock.library.remote import lane, pool
from oarlock.library.remote.messages import Submit
from oarlock.library.remote.protocol import conversation
from oarlock.library.serving import listener
from oarlock.machine.built_in.sessions import encode_close
from oarlock.machine.values.calls import Call, decode_call, encode_call, encode_decoded, encode_in_session
from oarlock.tls.authority import Authority
from tests.library.remote.office import Office, Overdrawn
from tests.polling import PATIENCE, until
from tests.sync.test_hosts import GEVENT, output_of

pytestmark = pytest.mark.real_time  # These tests use blocking clients.


@pytest.fixture
async def connect(members):
    """Return a function that creates a blocking client. The members run on the test's loop."""
    clients = []

    def connect(names="a", **options):
        urls = [members.urls[each] for each in names]
        clients.append(sync.connect(Office, urls, request_timeout=PATIENCE, **options))
        return clients[-1]

    yield connect
    for each in clients:
        await asyncio.to_thread(each.close)


def pool_of(client):
    return client._client._access.link.pool


def add(client, key="a"):
    return client.submit(client.machine.hits.add, key)


@contextmanager
def background_blocked():
    began, may_end = threading.Event(), threading.Event()
    soon(lambda: (began.set(), may_end.wait(PATIENCE)))
    try:
        assert began.wait(PATIENCE)
        yield
    finally:
        may_end.set()


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_calls_locks_and_jobs_need_no_background_thread(
    members, connect, tmp_path, monkeypatch, scheme
):
    monkeypatch.setattr(conversation, "SILENCE_SECONDS", PATIENCE)
    for module in ("recipes.job", "remote.access"):
        monkeypatch.setattr(f"oarlock.library.{module}.GLANCE_SECONDS", PATIENCE)
    options = {"tls": Authority(tmp_path / "certificates").issue("a")} if scheme == "https" else {}
    await members.start(scheme=scheme, **({"serve_tls": options["tls"]} if options else {}))
    client, large = connect(**options), "x" * 1_500_000
    jobs = client.part(client.machine.jobs)

    def work():
        client.start()
        with background_blocked():
            assert (add(client), client.query(Office.total)) == (1, 1)
            with pytest.raises(oarlock.CommandFailed):
                client.submit(Office.spend, "a", 5)
            with client.lock("door", ttl=3600), pytest.raises(oarlock.LockHeld):
                client.lock("door", timeout=0).__enter__()
            jobs.submit(Queue.put, large)
            with jobs.take(ttl=3600) as job:
                assert job.item == large
            return jobs.query(Queue.size)

    assert await asyncio.to_thread(work) == 0


@pytest.mark.slow
async def test_many_threads_share_a_few_sessions_which_end_with_the_client(members, connect):
    member, client = await members.start(), connect()

    def work():
        with ThreadPoolExecutor(32) as threads:
            return sorted(threads.map(lambda _: add(client), range(320)))

    assert await asyncio.to_thread(work) == list(range(1, 321))
    assert 1 < len(member._adapter.sessions) <= pool.LANES_MAX + 1
    assert 64 * (pool.LANES_MAX + 1) < listener.SESSIONS_PER_HOST_MAX
    await asyncio.to_thread(client.close)
    assert len(member._adapter.sessions) == 0


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["CONNECTIONS_PER_HOST_MAX", "SESSIONS_PER_HOST_MAX"])
async def test_a_call_goes_through_the_link_if_the_member_has_no_room_for_a_lane(
    members, connect, monkeypatch, limit
):
    monkeypatch.setattr(listener, limit, 2)
    await members.start()
    first, second = connect(), connect()

    def work():
        add(first)
        pool_of(first)._take(0, turn := pool._Turn(1e18))
        add(first)
        pool_of(first)._give_back(turn)
        return [add(second) for _ in range(3)]

    assert await asyncio.to_thread(work) == [3, 4, 5]
    assert (len(pool_of(first).sessions()), pool_of(second).sessions()) == (2, [])


@pytest.mark.slow
async def test_the_lanes_follow_the_link_to_the_leader_and_through_a_failover(members, connect):
    leader = (await members.start("abc")).leader
    client, results = connect(next(name for name in "abc" if name != leader)), []

    def add_until(done):
        while not done():
            results.append(add(client))
        results.append(add(client))
        return pool_of(client)._lanes[0].channel.model is client._client._access.link.channel

    def leads():
        return any(each.is_leader and members.urls[name] == client.endpoint for name, each in running.items())

    running = dict(members.running)
    assert await asyncio.to_thread(add_until, leads)
    running.pop(name := next(name for name in "abc" if members.urls[name] == client.endpoint))
    adding = asyncio.create_task(asyncio.to_thread(add_until, leads))
    await members.stop(name)
    assert await adding
    assert results == list(range(1, len(results) + 1))


@pytest.mark.slow
async def test_a_lost_response_is_fetched_on_another_socket(members, connect, monkeypatch):
    await members.start()
    client, exchange = connect(), lane.BlockingChannel.exchange_now
    await asyncio.to_thread(add, client)

    def lose_the_response(channel, *arguments):
        monkeypatch.setattr(lane.BlockingChannel, "exchange_now", exchange)
        exchange(channel, *arguments)
        channel.abort()

    monkeypatch.setattr(lane.BlockingChannel, "exchange_now", lose_the_response)
    assert await asyncio.to_thread(lambda: (add(client), add(client))) == (2, 3)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["a lane", "the link"])
async def test_a_command_that_has_timed_out_is_not_applied_after_the_next(
    members, connect, monkeypatch, first
):
    member, client = await members.start(), connect()
    settings, frontend = client.part(client.machine.settings), member._access.frontend
    await asyncio.to_thread(add, client)
    lanes, start, delayed = pool_of(client), frontend.proposer.start, []

    def delay_one(call, *rest):
        if call.name == "settings.set" and not delayed:
            delayed.append((call, *rest))
        else:
            start(call, *rest)

    async def set_without(places, *call):
        turns = [pool._Turn(1e18) for _ in places]
        for place, turn in zip(places, turns, strict=True):
            await until(lambda place=place, turn=turn: lanes._take(place, turn))
        try:
            return await asyncio.to_thread(*call)
        finally:
            for turn in turns:
                lanes._give_back(turn)

    def time_out():
        while not delayed:  # On a busy machine, the call may time out before it has sent the command.
            with pytest.raises(oarlock.RequestTimeout):
                settings.within(0.2).submit(Dict.set, "key", 1)

    monkeypatch.setattr(frontend.proposer, "start", delay_one)
    await set_without(range(pool.LANES_MAX if first == "the link" else 0), time_out)
    await set_without([0], settings.submit, Dict.set, "key", 2)
    start(*delayed[0])
    await member.submit(member.machine.hits.add, "a")
    assert await asyncio.to_thread(settings.query, Dict.get, "key") == 2


@pytest.mark.slow
async def test_a_timeout_beside_a_transfer_causes_no_failover(members, connect, monkeypatch):
    member, client = await members.start(), connect()
    await asyncio.to_thread(add, client)
    link, lanes = client._client._access.link, pool_of(client)
    await until(lambda: lanes._take(0, pool._Turn(1e18)))
    lanes._lanes[0].channel.conversation.begin(Submit(bytes(conversation.LARGE_BYTES), 1.0), 1 << 20)
    await asyncio.to_thread(add, client)
    before = link.channel
    with monkeypatch.context() as patch:
        patch.setattr(member._access.frontend.proposer, "start", lambda *_: None)
        with pytest.raises(oarlock.RequestTimeout, match="in transit"):
            await asyncio.to_thread(client.within(0.2).submit, Office.spend, "a", 0)
    await asyncio.to_thread(add, client)
    assert link.channel is before
    lanes._give_back(lanes._turns[0])


async def test_the_first_attempt_on_an_open_socket_follows_the_rules_of_any_other(members, connect):
    member, client = await members.start(), connect()
    await asyncio.to_thread(add, client)
    first = pool_of(client)._lanes[0]
    with pytest.raises(oarlock.CommandFailed) as failed:
        await asyncio.to_thread(client.submit, Office.spend, "a", 5)
    assert isinstance(failed.value.__cause__, Overdrawn)

    closed = first.session
    await member._access.send(encode_close(closed.id), PATIENCE)
    assert await asyncio.to_thread(add, client) == 2
    assert first.session is not closed

    client._client._access._seen.view.note(1 << 40)
    with pytest.raises(oarlock.UsageError, match="has seen index"):
        await asyncio.to_thread(add, client)
    assert await member.query(Office.total) == 2


@pytest.mark.slow
async def test_idle_lanes_are_closed_but_the_first_stays_ready(members, connect, monkeypatch):
    monkeypatch.setattr(pool, "_SWEEP_SECONDS", 0.02)
    member, client = await members.start(), connect()
    await asyncio.to_thread(add, client)
    lanes = pool_of(client)
    await until(lambda: lanes._take(0, pool._Turn(1e18)))
    await asyncio.to_thread(add, client)
    lanes._give_back(lanes._turns[0])
    first, second = lanes._lanes[:2]
    session, confirmed_at = first.session, first.confirmed_at
    monkeypatch.setattr(pool, "_IDLE_SECONDS", 0.0)
    await until(lambda: len(member._adapter.sessions) == 1 and first.confirmed_at > confirmed_at)
    assert (first.session, second.session, second.channel) == (session, None, None)

    await until(lambda: lanes._take(0, pool._Turn(-1e18)))  # Its caller has never given it back.
    await until(lambda: lanes._lanes[0] is not first)


@pytest.mark.slow
async def test_closing_the_client_ends_a_call_that_is_waiting(members, connect):
    member, client = await members.start(), connect()
    await asyncio.to_thread(add, client)
    async with member._access.frontend.holding():
        adding = asyncio.create_task(asyncio.to_thread(add, client))
        await until(lambda: pool_of(client)._lanes[0].unfinished)
        await asyncio.to_thread(client.close)
        with pytest.raises(oarlock.Stopped) as stopped:
            await adding
    assert stopped.value.outcome_unknown


GREENLETS = """
import sys, time
import oarlock.sync

cluster = oarlock.sync.connect(sys.argv[1], request_timeout=60)
hits, jobs = cluster.counter("hits"), cluster.queue("jobs", int)

def take():
    with jobs.take() as job, cluster.lock("door"):
        return job.item

workers = [gevent.spawn(take) for _ in range(20)]  # They must not block the other greenlets.
adds = [gevent.spawn(hits.add, "a") for _ in range(200)]
print(sorted(each.get() for each in adds) == list(range(1, 201)))
gevent.joinall([gevent.spawn(jobs.put, number) for number in range(20)])
print(sorted(each.get() for each in workers) == list(range(20)), jobs.size())

def hold():
    while True:
        with cluster.lock("door", ttl=3600):
            hits.add("b")

for number in range(20):
    holder = gevent.spawn(hold)
    gevent.sleep(number / 2000)
    holder.kill()
with cluster.lock("door", timeout=30):
    print(len(cluster._client._access.link.pool.sessions()) > 1)
"""


@pytest.mark.processes
def test_greenlets_use_the_lanes_and_release_their_locks_when_killed(oarlock_member, tmp_path):
    assert output_of(GEVENT + GREENLETS, tmp_path, oarlock_member.url) == ["True", "True 0", "True"]


FORK = """
import os, sys, time
import oarlock.sync

hits = oarlock.sync.connect(sys.argv[1], request_timeout=3600).counter("hits")
hits.add("a")

def add():
    try:
        return hits.add("a")
    except oarlock.Stopped as error:
        return error.outcome_unknown

adding = gevent.spawn(add)
gevent.sleep(0)
if not (child := os.fork()):
    print(adding.get() in (True, 2), flush=True)
    os._exit(0)
os.waitpid(child, 0)
print(adding.get(), hits.get("a"))
"""


@pytest.mark.processes
def test_a_call_that_gevent_copies_into_a_forked_child_ends_there(oarlock_member, tmp_path):
    assert output_of(GEVENT + FORK, tmp_path, oarlock_member.url) == ["True", "2 2"]


AT_EXIT = """
import sys, threading
import oarlock.sync
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.sync.background import wait

cluster, entered = oarlock.sync.connect(sys.argv[1], request_timeout=60), threading.Barrier(2)
cluster.queue("jobs", int).put(1)

def hold():
    with cluster.queue("jobs", int).take(ttl=3600), cluster.lock("door", ttl=3600):
        entered.wait()
        threading.Event().wait()

threading.Thread(target=hold, daemon=True).start()
entered.wait()
threading.Thread(target=cluster.lock("door", ttl=3600).__enter__, daemon=True).start()
# A request that begins during the exit may be cut off, as by a kill. So the second thread has to be waiting.
while not wait(lambda: cluster._client._built_in_locks().query(LockTable.held), "")[0].waiters:
    pass
"""


@pytest.mark.processes
def test_what_daemon_threads_hold_is_released_at_exit(oarlock_member, tmp_path):
    output_of(AT_EXIT, tmp_path, oarlock_member.url)
    client = oarlock_member.client
    with client.lock("door", timeout=0), client.queue("jobs", int).take(timeout=0) as job:
        assert job.attempt == 1


def test_a_call_that_is_numbered_without_decoding_it_has_the_usual_encoding():
    plain = encode_call(Office.spend, ("a" * 300, 1 << 40), {})
    for numbers in ((1, 1, 1), (1 << 52, 300, 70_000)):
        expected = Call("spend", decode_call(plain).arguments, *numbers)
        assert encode_in_session(plain, *numbers) == encode_decoded(expected)
