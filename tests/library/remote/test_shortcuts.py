"""A busy client moves to the leader, and repeated stale reads need no request."""

import asyncio
from functools import partial

import msgspec
import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Counter
from oarlock.library.remote import failover
from oarlock.library.remote import link as link_module
from oarlock.library.remote.messages import Result, WaitForLeader
from oarlock.library.remote.protocol import read_cache
from oarlock.library.serving import reads
from tests.library.remote.office import Office
from tests.polling import PATIENCE, eventually

LONG = 3600.0


@pytest.mark.slow
async def test_a_busy_client_moves_to_the_leader_and_keeps_its_order_and_its_watches(members, monkeypatch):
    monkeypatch.setattr(failover, "CALLS_PER_CONNECTION", 2)
    leader = (await members.start("abc", election_timeout=10.0)).leader
    client = await members.connect(next(name for name in "abc" if name != leader))
    hits, results = client.part(client.machine.hits), []
    waiting = asyncio.create_task(hits.watch(Counter.get, "end").wait_while(0, PATIENCE))

    async def moved():
        results.extend(await asyncio.gather(*(hits.submit(Counter.add, "a") for _ in range(30))))
        return client.endpoint == members.urls[leader]

    await eventually(moved)
    assert await hits.submit(Counter.add, "end") == await waiting
    assert results == list(range(1, len(results) + 1))


@pytest.mark.slow
async def test_later_commands_do_not_overtake_those_that_wait_for_the_session(members):
    await members.start()
    client = await members.connect()
    add = partial(client.part(client.machine.hits).submit, Counter.add, "a")
    calls = [asyncio.create_task(add()) for _ in range(100)]

    async def add_once_the_session_is_open():
        while client._access.link.session is None:  # noqa: ASYNC110  # The very next iteration matters.
            await asyncio.sleep(0)
        return await add()

    assert await asyncio.gather(*calls, add_once_the_session_is_open()) == list(range(1, 102))


@pytest.mark.slow
async def test_the_connection_to_the_leader_outlasts_heartbeats_until_no_call_is_pending(members):
    leader = (await members.start("ab", election_timeout=10.0)).leader
    client = await members.connect("b" if leader == "a" else "a")
    link = client._access.link
    follower = link.channel.conversation
    pending, _ = follower.begin(WaitForLeader(PATIENCE), 100)

    async def has_standby():
        link.loop.call_soon_threadsafe(link.move_to_leader)
        return link._standby

    await eventually(has_standby)
    [(address, (standby, first))] = link._standby.items()

    async def has_had_a_heartbeat():
        return link._standby[address][1] is not first

    await eventually(has_had_a_heartbeat)
    follower.end(pending)
    await client.query(Office.total)
    assert client.endpoint == members.urls[leader]
    assert link.channel is standby


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_cached_read_includes_own_writes_and_ends_at_its_bound(members, monkeypatch, blocking):
    replica = await members.start()
    client = (
        sync.connect(Office, members.urls["a"], request_timeout=PATIENCE) if blocking else members.connect()
    )
    call = asyncio.to_thread if blocking else lambda method, *args: method(*args)
    hits = client.part(client.machine.hits)
    for count in (1, 2):
        await call(hits.submit, Counter.add, "a")
        result = await call(hits.stale(LONG).query, Counter.copy)
        assert result.pop("a") == count  # each caller has its own copy
    await replica.submit(replica.machine.hits.add, "a")
    assert await call(hits.query, Counter.get, "a") == 3
    monkeypatch.setattr("oarlock.library.serving.connection.Connection.notify", lambda *_: None)
    assert await call(hits.stale(LONG).query, Counter.copy) == {"a": 3}  # no read goes back

    await members.stop("a")
    assert await call(hits.stale(LONG).query, Counter.copy) == {"a": 3}
    monkeypatch.setattr(link_module, "suspended", lambda real=link_module.suspended: real() + LONG)
    with pytest.raises(oarlock.RequestTimeout):
        await call(hits.stale(LONG).within(0.01).query, Counter.copy)
    await call(client.close)


async def test_a_forked_child_asks_the_member_instead_of_the_cache_that_nothing_updates(members):
    await members.start()
    client = members.connect()
    assert await client.stale(LONG).query(Office.total) == 0
    await members.stop("a")
    link = client._access.link
    link.process = 0  # as a child sees it
    with pytest.raises(oarlock.RequestTimeout):
        await client.stale(LONG).within(0.01).query(Office.total)
    await client._access._on_link(lambda _: link.close())


async def test_a_cached_read_includes_an_own_write_whose_result_was_unreadable(members, monkeypatch):
    def swapping(*fields):
        pair = msgspec.defstruct("Pair", [(each, int) for each in fields], array_like=True)

        def add(self):
            return [pair(self.hits.add("a"), 0)]

        add.__annotations__ = {"return": list[pair]}  # An empty list is readable, so the call is not refused.
        return type("Office", (Office,), {"add": oarlock.command(add)})

    await members.start(kind=swapping("a", "b"))
    client = await members.connect(kind=(older := swapping("c")))
    monkeypatch.setattr("oarlock.library.serving.connection.Connection.notify", lambda *_: None)
    await client.submit(client.machine.settings.set, "a", 0)  # opens the session
    assert await client.stale(LONG).query(older.total) == 0
    with pytest.raises(oarlock.UsageError, match="add ran"):
        await client.submit(older.add)
    assert await client.stale(LONG).query(older.total) == 1


@pytest.mark.slow
async def test_a_member_confirms_its_state_again_after_a_suspend(members, monkeypatch):
    replica = await members.start("ab")
    await members.stop("a")
    assert await replica.stale(LONG).query(Office.total) == 0
    monkeypatch.setattr(reads, "suspended", lambda: 2 * LONG)
    for _ in range(2):
        with pytest.raises(oarlock.RequestTimeout):
            await replica.stale(LONG).within(0.01).query(Office.total)


def test_the_age_on_the_member_counts_and_the_size_is_bounded():
    cache = read_cache.ReadCache()
    cache.add(b"a", Result(b"1", 5, age=0.75), sent_at=100.0)
    cache.add(b"no age", Result(b"1", 5), sent_at=100.0)
    assert [cache.get(b"a", 5, 99.25), cache.get(b"a", 5, 99.5), cache.get(b"no age", 5, 0)] == [
        b"1",
        None,
        None,
    ]
    for number in range(10):
        cache.add(bytes(number), Result(bytes(read_cache.BYTES_MAX // 4), 5, 0.0), 100.0)
        assert 0 < len(cache._results) < 5
