"""What a member does with raw requests: rollbacks, the order of commands, optional connections, and tasks."""

import asyncio
import logging
import shutil
from contextlib import AsyncExitStack
from contextvars import ContextVar

import msgspec
import pytest

import oarlock
from oarlock.batteries import Counter, Queue
from oarlock.library.long_polls import ZERO
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import ROLLED_BACK, Heartbeat, Query, Result, Submit, Wait, WaitForLeader
from oarlock.library.serving import connection, listener
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.sessions import encode_open
from tests.library.remote.raw import RawClient
from tests.polling import PATIENCE, until

LONG = 3600.0
STABLE = {"election_timeout": 10.0}
encode, decode = msgspec.msgpack.encode, msgspec.msgpack.decode
ADD, GET = encode(("hits.add", ("a", 1))), encode(("hits.get", ("a",)))
MARKED = ContextVar("marked", default=False)
OPEN = Submit(encode_open(60_000), PATIENCE)


@pytest.fixture
async def connect(members):
    async with AsyncExitStack() as cleanups:
        yield lambda name="a", **options: RawClient.open(members.urls[name], cleanups, **options)


def requests_after(index):
    return [
        Submit(ADD, PATIENCE, index),
        Query(GET, 0.0, PATIENCE, index),
        Query(GET, LONG, PATIENCE, index),
        Wait(GET, b"", False, index, PATIENCE),
        Wait(GET, ZERO, False, index, PATIENCE),
        WaitForLeader(PATIENCE, index),
    ]


def is_busy(response):
    return isinstance(response, Failure) and response.name == "Busy"


@pytest.mark.slow
async def test_a_member_whose_data_was_put_back_refuses_a_client_that_has_seen_more(members, connect, caplog):
    await members.start()
    await (await connect()).ask(Submit(ADD, PATIENCE))
    await members.stop("a")
    shutil.copytree(members.directory / "a", members.directory / "copy")
    await members.start()
    seen = (await (await connect()).ask(*[Submit(ADD, PATIENCE)] * 30))[-1].index
    await members.stop("a")
    shutil.rmtree(members.directory / "a")
    (members.directory / "copy").rename(members.directory / "a")
    member = await members.start()

    for response in await (await connect()).ask(*requests_after(seen)):
        assert isinstance(response, Failure)
        assert (response.name, response.attributes) == (
            "UsageError",
            {ROLLED_BACK: True, "code": "usage_error"},
        )
        assert f"seen index {seen}, but the log ends at index {response.index}." in response.arguments[0]
    assert await member.part(member.machine.hits).query(Counter.get, "a") == 1
    [error] = [each for each in caplog.records if each.levelno >= logging.ERROR]
    assert "oarlock member recover" in error.getMessage()


async def lagging_follower(members):
    """Return the names of the leader and of a follower that hears nothing, and a function that ends that."""
    await members.start("abc", **STABLE)
    leader, _, name = sorted(members.running, key=lambda each: not members.running[each].is_leader)
    loop = members.running[leader]._access.started()._ready_loop
    send, held, follower = loop.send, [], members.running[name]._access.started().node_id

    def hold(messages):
        held.extend(each for each in messages if each.to == follower)
        send([each for each in messages if each.to != follower])

    def release():
        loop.send = send
        send(held)

    loop.send = hold
    return leader, name, release


@pytest.mark.slow
async def test_a_member_that_lags_catches_up_with_any_kind_of_entry(members, connect):
    leader, follower, release = await lagging_follower(members)
    await (await connect(leader)).ask(Submit(ADD, PATIENCE))
    await members.running[leader].add_member("d", "http://127.0.0.1:1", learner=True)
    seen = (await connect(leader)).greeting.index
    client = await connect(follower)
    assert client.greeting.index < seen
    numbers = client.send(*requests_after(seen))
    await until(lambda: members.running[follower]._access.started()._reads.count >= len(numbers))
    release()
    for number in numbers:
        response = await client.receive(number)
        assert isinstance(response, Result)
        assert response.index >= seen


@pytest.mark.slow
async def test_a_command_that_waits_for_the_member_to_catch_up_is_not_overtaken(members, connect):
    leader, follower, release = await lagging_follower(members)
    [result] = await (await connect(leader)).ask(Submit(ADD, PATIENCE))
    client = await connect(follower)
    numbers = client.send(Submit(ADD, PATIENCE, result.index), Submit(ADD, PATIENCE))
    admission = members.running[follower]._access.frontend.admission
    await until(lambda: admission.waiting == 2)
    numbers += client.send(Submit(ADD, PATIENCE))
    await until(lambda: admission.waiting == 3)
    release()
    assert [decode((await client.receive(each)).value) for each in numbers] == [2, 3, 4]


@pytest.mark.slow
async def test_a_command_that_a_lagging_member_gives_up_on_was_not_executed(members, connect):
    leader, follower, release = await lagging_follower(members)
    [result] = await (await connect(leader)).ask(Submit(ADD, PATIENCE))
    client = await connect(follower)
    waiting = client.send(Query(GET, 0.0, PATIENCE), Submit(ADD, PATIENCE, result.index))
    for failure in await client.ask(Submit(ADD, 0.01, result.index), Submit(ADD, 0.01)):
        assert (failure.name, failure.attributes["outcome_unknown"]) == ("RequestTimeout", False)
    release()
    assert decode((await client.receive(waiting[1])).value) == 2


async def test_optional_connections_have_limits_of_their_own(members, connect, monkeypatch):
    monkeypatch.setattr(listener, "CONNECTIONS_PER_HOST_MAX", 2)
    monkeypatch.setattr(listener, "SESSIONS_PER_HOST_MAX", 1)
    await members.start()
    for optional in (True, False):
        first, second, third = [await connect(optional=optional) for _ in range(3)]
        assert isinstance(second.greeting, Heartbeat)
        assert is_busy(third.greeting)
        assert [is_busy(*await each.ask(OPEN)) for each in (first, second)] == [False, True]


@pytest.mark.parametrize("limit", ["CONNECTIONS_MAX", "open_files_max"])
async def test_optional_connections_are_refused_long_before_ordinary_ones(
    members, connect, monkeypatch, limit
):
    monkeypatch.setattr(listener, limit, 4 if limit.isupper() else lambda: 4)
    await members.start()
    assert [is_busy((await connect(optional=True)).greeting) for _ in range(3)] == [False, False, True]
    assert not any([is_busy((await connect()).greeting) for _ in range(4)])


async def test_optional_connections_give_way_when_descriptors_run_out(members, connect, monkeypatch):
    await members.start()
    ordinary, optional = await connect(), await connect(optional=True)
    monkeypatch.setattr(listener, "is_in_reserve", lambda transport: True)
    assert is_busy((await connect()).greeting)
    with pytest.raises((EOFError, ConnectionError)):
        await optional.receive(1)
    assert isinstance(*await ordinary.ask(OPEN), Result)


async def test_optional_connections_leave_most_sessions_to_ordinary_ones(members, connect, monkeypatch):
    monkeypatch.setattr(listener, "OPTIONAL_SESSIONS_BELOW", 2)
    await members.start()
    responses = await (await connect(optional=True)).ask(OPEN, OPEN, OPEN)
    assert list(map(is_busy, responses)) == [False, False, True]
    assert not is_busy(*await (await connect()).ask(OPEN))


@pytest.mark.slow
async def test_a_host_with_64_processes_fits(members, connect):
    await members.start()
    clients = [await connect(optional=bool(number % 9)) for number in range(64 * 9)]
    numbers = [each.send(OPEN)[0] for each in clients]
    assert {type(await each.receive(number)) for each, number in zip(clients, numbers, strict=True)} == {
        Result
    }


class Careless(oarlock.StateMachine):
    @oarlock.query
    def cancel(self) -> None:
        raise asyncio.CancelledError

    @oarlock.query
    def mark(self) -> bool:
        was_marked = MARKED.get()
        MARKED.set(True)
        return was_marked


async def test_a_query_affects_no_other_that_shares_its_barrier(members, connect):
    await members.start(kind=Careless)
    queries = [Query(encode((name, ())), 0.0, PATIENCE) for name in ("cancel", "mark", "mark")]
    failure, *results = await (await connect()).ask(*queries)
    assert (failure.name, [decode(each.value) for each in results]) == ("CancelledError", [False, False])


async def test_ordinary_requests_need_no_task(members, connect, monkeypatch):
    member = await members.start()
    await member.part(member.machine.jobs).submit(Queue.put, "x")
    client, spawned = await connect(), []
    spawn = connection.Connection._spawn
    monkeypatch.setattr(connection.Connection, "_spawn", lambda *given: spawned.append(spawn(*given)))
    commands = [
        ADD,
        encode((f"{LOCKS}acquire", ("door", "ann", LONG, True, 1))),
        encode((f"{LOCKS}release", ("door", "ann"))),
        encode(("jobs.put", ("y",))),
        encode(("jobs.get", ())),
    ]
    queries = [Query(GET, 0.0, PATIENCE), Query(GET, LONG, PATIENCE)]
    responses = await client.ask(*(Submit(each, PATIENCE) for each in commands), *queries)
    assert ({type(each) for each in responses}, spawned) == ({Result}, [])


async def test_more_stale_reads_than_the_limit_are_all_answered(members, connect, monkeypatch):
    monkeypatch.setattr(connection, "REQUESTS_MAX", 3)
    await members.start()
    requests = [Query(GET, LONG, PATIENCE)] * 10 + [Submit(ADD, PATIENCE)] * 10
    responses = await asyncio.wait_for((await connect()).ask(*requests), PATIENCE)
    assert [decode(each.value) for each in responses] == [0] * 10 + list(range(1, 11))


@pytest.mark.parametrize(
    "call", [encode(("hits.add", ([0] * 5000, 1))), b"\xc1" * 5000], ids=["types", "bytes"]
)
async def test_the_size_of_a_command_is_checked_before_it_is_decoded(members, connect, call):
    member = await members.start(limits=oarlock.RuntimeLimits(batch_bytes_max=4096))
    [response] = await (await connect()).ask(Submit(call, PATIENCE))
    with pytest.raises(oarlock.UsageError, match="the limit is 4080"):
        raise response.exception()
    assert member.is_leader


async def test_a_command_that_is_too_large_does_not_wait_in_line(members):
    member = await members.start(limits=oarlock.RuntimeLimits(batch_bytes_max=4096))
    async with member._access.frontend.holding():
        with pytest.raises(oarlock.UsageError, match="the limit is 4080"):
            await member.within(1).submit(member.machine.hits.add, "a" * 5000)
