"""A busy client moves to the leader, and repeated stale reads need no request."""

from __future__ import annotations

import asyncio

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Counter
from oarlock.library.remote import access, failover, read_cache
from oarlock.library.remote.messages import Result
from tests.polling import PATIENCE, eventually
from tests.remote.office import Office

LONG = 3600.0


async def test_a_busy_client_moves_to_the_leader_and_keeps_its_order_and_its_watches(members, monkeypatch):
    monkeypatch.setattr(failover, "_CALLS_PER_CONNECTION", 2)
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
    monkeypatch.setattr("oarlock.library.member.service.Connection.notify", lambda *_: None)
    assert await call(hits.stale(LONG).query, Counter.copy) == {"a": 3}  # no read goes back

    await members.stop("a")
    assert await call(hits.stale(LONG).query, Counter.copy) == {"a": 3}
    monkeypatch.setattr(access, "suspended", lambda real=access.suspended: real() + LONG)
    with pytest.raises(oarlock.RequestTimeout):
        await call(hits.stale(LONG).within(0.01).query, Counter.copy)
    await call(client.close)


def test_the_age_on_the_member_counts_and_the_size_is_bounded():
    cache = read_cache.ReadCache()
    cache.add(b"a", Result(b"1", 5, age=0.75), sent_at=100.0)
    cache.add(b"of 0.2", Result(b"1", 5), sent_at=100.0)
    assert [cache.get(b"a", 5, 99.25), cache.get(b"a", 5, 99.5), cache.get(b"of 0.2", 5, 0)] == [
        b"1",
        None,
        None,
    ]
    for number in range(10):
        cache.add(bytes(number), Result(bytes(read_cache.BYTES_MAX // 4), 5, 0.0), 100.0)
        assert 0 < len(cache._results) < 5
