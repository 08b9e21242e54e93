"""Clients of both drivers meet split clusters, rollbacks, slow links and freezes."""

import asyncio
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Counter, Queue
from oarlock.library.versions import features
from oarlock.server.processes import HOST
from oarlock.transport import parse_peer_url
from tests.harness.members import Members
from tests.library.remote.office import Office
from tests.polling import PATIENCE, eventually

pytestmark = pytest.mark.real_time  # These tests use blocking clients.


class Driver:
    """Creates clients with or without asyncio, and makes their calls awaitable."""

    def __init__(self, blocking):
        self.blocking, self._clients = blocking, []

    def connect(self, urls, timeout=PATIENCE):
        self._clients.append(
            (sync if self.blocking else oarlock).connect(Office, urls, request_timeout=timeout)
        )
        return self._clients[-1]

    def __call__(self, method, *arguments):
        return asyncio.to_thread(method, *arguments) if self.blocking else method(*arguments)

    async def close(self):
        for each in self._clients:
            await self(each.close)


@pytest.fixture(params=["asyncio", "blocking"])
async def driver(request, members, monkeypatch):
    monkeypatch.setattr(features, "_NOTICE_SECONDS", 0)
    yield (driver := Driver(request.param == "blocking"))
    await driver.close()


async def start(members, names="a"):
    await members.start(names)

    async def has_history():
        return all(each.status().history.id for each in members.running.values())

    await eventually(has_history)


# ---- Different clusters


@pytest.mark.sampled(1)
@pytest.mark.slow
async def test_members_that_were_all_recovered_are_refused_until_only_one_runs(members, driver):
    await start(members, "abc")
    for name in "abc":
        await members.stop(name)
    for name in "abc":
        await asyncio.to_thread(oarlock.recover, members.directory / name)
    for name in "abc":
        await members.start(name)
        await members.connect(name)
    client = driver.connect(list(members.urls.values()))

    async def names_all():
        with pytest.raises(oarlock.UsageError, match="serve different clusters") as refusal:
            await driver(client.submit, Office.spend, "a", 0)
        return all(url in str(refusal.value) for url in members.urls.values())

    await eventually(names_all)
    for name in "bc":
        await members.stop(name)

    async def is_served():
        with suppress(oarlock.UsageError):
            return await driver(client.query, Office.total) == 0

    await eventually(is_served)


@pytest.mark.slow
async def test_an_unrelated_cluster_is_noticed_although_a_majority_has_answered_before_it(
    members, driver, monkeypatch
):
    monkeypatch.setattr("oarlock.library.remote.protocol.conversation.SILENCE_SECONDS", PATIENCE)
    await start(members, "ab")
    other = Members(members.directory / "other", members.ports, Office, serves=True)
    try:
        await start(other)
        async with Proxy(other.urls["a"]) as late:
            late.is_open.clear()
            client = driver.connect([*members.urls.values(), late.url])
            assert await driver(client.query, Office.total) == 0
            late.is_open.set()

            async def is_refused():
                try:
                    await driver(client.query, Office.total)
                except oarlock.UsageError as error:
                    return late.url in str(error)

            await eventually(is_refused, 10.0)
    finally:
        await other.close()


@pytest.mark.slow
async def test_a_new_client_uses_the_successor_of_a_cluster_that_still_runs(members, driver, caplog):
    await start(members, "abc")
    await members.stop("c")
    await asyncio.to_thread(oarlock.recover, members.directory / "c", force=True)
    await members.start("c")
    await members.connect("c")

    async def uses_the_successor():
        client = driver.connect([members.urls["a"], members.urls["c"]])
        await driver(client.query, Office.total)
        return client.epoch and "still serves clients beside" in caplog.text

    await eventually(uses_the_successor, 10.0)


# ---- Rollbacks


@pytest.mark.slow
async def test_a_client_never_uses_a_data_directory_that_was_put_back(members, driver):
    await start(members)
    client = driver.connect(members.urls["a"])
    hits = client.part(client.machine.hits)
    await driver(hits.submit, Counter.add, "a")
    await members.stop("a")
    shutil.copytree(members.directory / "a", members.directory / "copy")
    await members.start()
    for _ in range(30):
        await driver(hits.submit, Counter.add, "a")
    await members.stop("a")
    shutil.rmtree(members.directory / "a")
    (members.directory / "copy").rename(members.directory / "a")
    member = await members.start()

    for _ in range(2):
        for call in ((hits.query, Counter.get, "a"), (hits.submit, Counter.add, "a")):
            with pytest.raises(oarlock.UsageError, match="has seen index"):
                await driver(*call)
        for _ in range(50):  # The writes of others lift the index above the client's.
            await member.submit(member.machine.hits.add, "b")

    await members.stop("a")
    await asyncio.to_thread(oarlock.recover, members.directory / "a")
    await members.start()
    assert await driver(hits.query, Counter.get, "a") == 1
    assert client.epoch


# ---- Slow links


class Proxy:
    """Forwards connections to a member, at a limited rate in each direction, while it is open."""

    def __init__(self, url, bytes_per_second=1e9):
        self._target, self._rate = parse_peer_url(url), bytes_per_second
        self.is_open = asyncio.Event()
        self.is_open.set()
        self._tasks = []

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._accept, HOST)
        self.url = f"http://{HOST}:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for each in self._tasks:
            each.cancel()
        await asyncio.wait(self._tasks)

    async def _accept(self, reader, writer):
        self._tasks.append(asyncio.current_task())
        with closing(writer), suppress(OSError, asyncio.CancelledError):
            far_reader, far_writer = await asyncio.open_connection(self._target.host, self._target.port)
            await asyncio.gather(self._pump(reader, far_writer), self._pump(far_reader, writer))

    async def _pump(self, reader, writer):
        with closing(writer):
            while data := await reader.read(1 << 15):
                await self.is_open.wait()
                await asyncio.sleep(len(data) / self._rate)
                writer.write(data)


@pytest.mark.slow
async def test_a_large_item_crosses_a_link_that_needs_longer_than_one_attempt(members, driver):
    member, item = await members.start(), "x" * 1_400_000
    await member.submit(member.machine.jobs.put, item)

    def take_blocking(job):
        with job:
            return job.item, job.attempt

    async def take(job):
        async with job:
            return job.item, job.attempt

    async with Proxy(members.urls["a"], 4e6 / 8) as slow:
        worker, producer = (driver.connect(slow.url, timeout=10.0) for _ in range(2))
        for each in (worker, producer):  # The member advertises its own, fast URL.
            (each._client if driver.blocking else each)._access.endpoints.learn = lambda *_: None
        job = worker.part(worker.machine.jobs).take(attempts=1, timeout=10.0)
        taken, _ = await asyncio.gather(
            driver(take_blocking if driver.blocking else take, job),
            driver(producer.submit, producer.machine.urgent.put, item),
        )
    assert taken == (item, 1)
    assert await member.part(member.machine.urgent).query(Queue.size) == 1


# ---- Freezes

FUNCTION = """
import asyncio, sys, oarlock, oarlock.sync
blocking = sys.argv[2] == "blocking"
orders = (oarlock.sync if blocking else oarlock).connect(sys.argv[1], request_timeout=60).queue("orders", str)
loop = asyncio.new_event_loop()
for line in sys.stdin:
    try:
        orders.put(line) if blocking else loop.run_until_complete(orders.put(line))
        print("ok", flush=True)
    except oarlock.OarlockError as error:
        print(repr(error), flush=True)
loop.close()
"""


@pytest.mark.processes
def test_the_first_write_after_a_freeze_succeeds(oarlock_member):
    def invoke(process):
        print("order", file=process.stdin, flush=True)
        process.send_signal(signal.SIGCONT)
        return process.stdout.readline()

    with ExitStack() as stack:
        functions = []
        for kind in ("blocking", "asyncio") * 3:
            command = [sys.executable, "-c", FUNCTION, oarlock_member.url, kind]
            functions.append(stack.enter_context(subprocess.Popen(command, stdin=-1, stdout=-1, text=True)))
            stack.callback(functions[-1].kill)
        assert set(map(invoke, functions)) == {"ok\n"}
        for each in functions:
            each.send_signal(signal.SIGSTOP)
        time.sleep(3.0)  # This is longer than a client waits for a heartbeat.
        oarlock_member.advance(70)
        assert set(map(invoke, functions)) == {"ok\n"}
    assert oarlock_member.client.queue("orders", str).size() == 12
