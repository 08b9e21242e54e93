"""One client serves all threads, event loops and forked children."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Counter, Dict
from tests.library.remote.office import Office
from tests.polling import PATIENCE, eventually

pytestmark = pytest.mark.real_time  # These tests use blocking clients.


def python(*arguments):
    root = Path(__file__).parents[3]
    done = subprocess.run([sys.executable, *arguments], cwd=root, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.lengthy
@pytest.mark.processes
def test_shared_clients_are_right_under_stress():
    assert "returned" in python("-m", "tests.library.remote.stress", "--seconds", "4")


@pytest.mark.slow
async def test_overlapping_loops_share_one_connection_and_session(members):
    replica, client = await members.start(), members.connect()
    session = await client.session()

    async def view():
        async with client.lock("door"):
            await session.part(client.machine.hits).submit(Counter.add, "a")
            return await client.part(client.machine.hits).submit(Counter.add, "a")

    results = await asyncio.gather(*(asyncio.to_thread(asyncio.run, view()) for _ in range(10)))
    assert (sorted(results), len(replica._adapter.sessions)) == (list(range(2, 21, 2)), 2)
    await asyncio.to_thread(asyncio.run, client.close())
    assert len(replica._adapter.sessions) == 1


async def test_a_repeated_serial_with_another_command_is_refused_even_after_a_restart(members):
    replica = await members.start()
    session = await replica.session(3600)
    await session.part(replica.machine.settings).submit(Dict.update, {"a": 1, "b": 2})
    await members.stop("a")
    replica = await members.start()

    def again():
        return replica.resume_session(session.id, 1, 3600).part(replica.machine.settings)

    for call in ((Dict.update, {"a": 2, "b": 1}), (Dict.set, "a", 5), (Dict.clear,)):
        with pytest.raises(oarlock.UsageError, match="was used for another command"):
            await again().submit(*call)
    await again().submit(Dict.update, {"b": 2, "a": 1})


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_dropped_client_closes_its_session_and_socket(members, blocking):
    replica = await members.start()
    client = (sync if blocking else oarlock).connect(Office, members.urls["a"], request_timeout=PATIENCE)
    call = Office.spend, "a", 0
    await (asyncio.to_thread(client.submit, *call) if blocking else client.submit(*call))
    link = (client._client if blocking else client)._access._link
    del client

    async def closed():
        return not (link.is_connected or len(replica._adapter.sessions))

    await eventually(closed)


FORKS = """
import os, sys
from oarlock.batteries import Dict
from oarlock.sync import connect

client = connect(Dict[str, int], sys.argv[1:], request_timeout=60)
for _ in range(20):
    if not os.fork():
        client.start()
        print(client.endpoint, flush=True)
        os._exit(0)
    os.wait()
"""


@pytest.mark.processes
async def test_forked_workers_spread_over_the_members(members):
    await members.start("abc")
    for name in "abc":
        await members.connect(name)
    assert len(set((await asyncio.to_thread(python, "-c", FORKS, *members.urls.values())).split())) > 1


async def test_a_session_that_a_finished_loop_has_left_open_expires(members):
    replica, client = await members.start(), members.connect()
    await asyncio.to_thread(asyncio.run, client.session(0.3))

    async def expired():
        await replica.submit(Office.spend, "a", 0)
        return not (len(replica._adapter.sessions) or client._sessions)

    await eventually(expired)


AT_EXIT = """
import atexit, sys
atexit.register(lambda: print(hits.add("a")))
import oarlock.sync
hits = oarlock.sync.connect(sys.argv[1], request_timeout=60).counter("hits")
hits.add("a")
"""


@pytest.mark.processes
def test_a_client_works_in_an_exit_handler(oarlock_member):
    assert python("-c", AT_EXIT, oarlock_member.url) == "2\n"


@pytest.mark.slow
async def test_a_lock_is_released_although_its_loop_ends_right_after_the_cancellation(members):
    await members.start()
    client = members.connect()

    async def view():
        async with client.lock("door", ttl=3600, timeout=PATIENCE):
            asyncio.current_task().cancel()  # takes effect during the release

    for _ in range(10):
        with pytest.raises(asyncio.CancelledError):
            await asyncio.to_thread(asyncio.run, view())
