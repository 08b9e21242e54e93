"""Every client reaches a name whose first address drops packets."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

import oarlock
from oarlock.client import Client
from oarlock.host import connecting
from oarlock.host.connecting import connect_to_first
from oarlock.host.lookups import look_up
from oarlock.monitoring.status_pages import fetch_page
from oarlock.ready.statuses import gather_statuses
from oarlock.runtime.status import Status
from oarlock.server.processes import HOST, ProcessCluster
from oarlock.transport import parse_peer_url
from oarlock.transport.joining import ask_to_join
from tests.library.remote.conftest import members as members
from tests.library.remote.office import Office
from tests.polling import PATIENCE, until

NAME = "localhost"
"""Clients without TLS only connect to their own machine."""


def address_of(listener):
    return socket.AF_INET, socket.SOCK_STREAM, 0, "", listener.getsockname()


@pytest.fixture
def silent():
    """A listener whose backlog is full, so that the kernel drops the packets of new connections."""
    with socket.socket() as listener, socket.socket() as first:
        listener.bind((HOST, 0))
        listener.listen(0)
        first.connect(listener.getsockname())
        yield listener


@pytest.fixture
def name(silent, monkeypatch):
    """A name with the silent address first, and `HOST` second."""
    real = socket.getaddrinfo

    def resolve(host, port, family=0, type=0, proto=0, flags=0):
        if host != NAME or flags & socket.AI_NUMERICHOST:
            return real(host, port, family, type, proto, flags)
        return [address_of(silent), *real(HOST, port, family, type, proto, flags)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return NAME


async def test_the_first_address_is_not_given_up_when_the_second_is_tried(silent, monkeypatch):
    monkeypatch.setattr(connecting, "HEAD_START_SECONDS", 0.001)
    created, create = [], socket.socket.setblocking
    with socket.socket() as refusing:
        refusing.bind((HOST, 0))
        monkeypatch.setattr(socket.socket, "setblocking", lambda *given: created.append(create(*given)))
        attempt = asyncio.create_task(connect_to_first([address_of(silent), address_of(refusing)]))
        await until(lambda: len(created) >= 2)
        silent.listen(8)  # The kernel repeats the first address's packet after a second.
        with await asyncio.wait_for(attempt, PATIENCE) as raw:
            assert raw.getpeername() == silent.getsockname()


@pytest.mark.parametrize("ending", ["connected", "cancelled"])
async def test_no_other_attempt_stays_open(silent, monkeypatch, ending):
    monkeypatch.setattr(connecting, "HEAD_START_SECONDS", 0.001)
    loop, tried = asyncio.get_running_loop(), []
    connect = loop.sock_connect
    monkeypatch.setattr(loop, "sock_connect", lambda raw, place: tried.append(raw) or connect(raw, place))
    with ExitStack() as stack:
        last = stack.enter_context(socket.create_server((HOST, 0))) if ending == "connected" else silent
        attempt = asyncio.create_task(connect_to_first([*[address_of(silent)] * 2, address_of(last)]))
        await until(lambda: len(tried) == 3)
        if ending == "connected":
            (await attempt).close()
        attempt.cancel()
        await until(lambda: all(each.fileno() < 0 for each in tried))


async def test_the_families_of_addresses_take_turns():
    [old], [new] = await look_up("127.0.0.1", 1), await look_up("::1", 1)
    assert connecting._alternating([new, new, new, old]) == [new, old, new, new]


@pytest.mark.slow
async def test_the_library_tries_the_second_address(members, name, monkeypatch):
    await members.start()
    url = f"http://{name}:{parse_peer_url(members.urls['a']).port}"
    async with oarlock.connect(Office, [url], request_timeout=PATIENCE) as client:
        assert await client.query(Office.total) == 0
    monkeypatch.setenv("OARLOCK_CLUSTER", url)
    [status] = (await gather_statuses(None, PATIENCE)).values()
    assert isinstance(status, Status)


async def test_a_joining_member_tries_the_second_address(members, name):
    await members.start()
    url = f"http://{name}:{parse_peer_url(members.peers['a']).port}"
    with pytest.raises(oarlock.UsageError, match="no member with the name 'b'"):
        await ask_to_join([url], (), "b", timeout=PATIENCE)


async def test_members_try_the_second_address_of_their_peers(members, name):
    members.peers = {each: f"http://{name}:{members.ports.take()}" for each in "ab"}
    members.urls = {each: f"http://{HOST}:{members.ports.take()}" for each in "ab"}
    # An election timeout is also the timeout for one address.
    options = {"election_timeout": 2 * PATIENCE, "data_dir": None}
    for each, url in members.peers.items():
        members.running[each] = oarlock.Replica(
            Office(), name=each, initial_cluster=members.peers, listen=url.replace(name, HOST), **options
        )
    await asyncio.wait_for(asyncio.gather(*(each.start() for each in members.running.values())), PATIENCE)
    await until(lambda: members.running["a"].status().peers[0].connection.connected)


@pytest.mark.processes
async def test_the_clients_of_the_server_try_the_second_address(tmp_path, name):
    async with ProcessCluster(tmp_path, 1) as cluster:
        await cluster.wait_ready()
        url = f"http://{name}:{cluster.endpoints[0].rpartition(':')[2]}"
        async with Client(url, timeout=PATIENCE) as client:
            await client.put("key", "value")
        fetching = asyncio.to_thread(fetch_page, f"{url}/status", Status, 2 * PATIENCE, None)
        assert isinstance(await asyncio.wait_for(fetching, PATIENCE), Status)
