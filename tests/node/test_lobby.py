"""What keeps an empty member from founding a second cluster, and what it tells the others."""

import asyncio
import socket
from random import Random

import pytest
from msgspec.structs import replace

from oarlock.node.lobby import REMEMBER_SECONDS, Lobby, presence_of
from oarlock.node.ports import Bootstrap
from oarlock.node.survey import survey
from oarlock.raft import Configuration
from oarlock.transport import TcpTransport
from oarlock.wire.handshake import HelloRejected, History, RejectionCode
from tests.node.parts import ENVIRONMENT, node_in
from tests.node.scripted import on_virtual_time, presence
from tests.polling import until

OWN, OTHER = "127.0.0.1", "127.0.0.2"
EMPTY = HelloRejected("", RejectionCode.BUSY, presence=presence(2))
MEMBER = replace(EMPTY, presence=presence(2, history=History(7), last_index=9))
OLDER = HelloRejected("", RejectionCode.OTHER)


class Search:
    """A member that may found a cluster alone, its DNS, and the answer of one other host."""

    def __init__(self, data_dir=None, **more):
        self.records, self.answer = {"own": [OWN], "other": [OTHER]}, None
        node = node_in(data_dir, bootstrap_expect=1, join=("http://own:1", "http://other:1"), **more)
        self.lobby = Lobby(node._settings, replace(ENVIRONMENT, ask=self._ask, look_up=self._look_up), 1)

    async def founds(self):
        return any([(await self.lobby.look()).initial_voters for _ in range(3)])

    async def _look_up(self, name, port):
        if name not in self.records:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in self.records[name]]

    async def _ask(self, address, join):
        if address.host == OWN:
            return replace(EMPTY, presence=join.presence)
        if self.answer is None:
            raise ConnectionRefusedError
        return self.answer


@pytest.mark.parametrize(
    ("answers", "has_disk", "forgets"),
    [
        ([], True, True),
        ([EMPTY], True, True),
        ([MEMBER], True, False),
        ([OLDER], True, False),
        ([MEMBER, EMPTY], True, True),
        ([MEMBER], False, True),
    ],
)
@on_virtual_time
async def test_an_address_that_dns_drops_counts_for_a_while_or_with_data_for_ever(
    tmp_path, answers, has_disk, forgets
):
    search = Search(tmp_path if has_disk else None)
    assert not await search.founds()
    search.records["other"] = []
    for search.answer in (*answers, None):
        await asyncio.sleep(REMEMBER_SECONDS - 1)
        assert not await search.founds()
    await asyncio.sleep(2)
    assert await search.founds() is forgets


@on_virtual_time
async def test_a_failed_lookup_prevents_a_founding():
    search = Search()
    del search.records["other"]
    assert not await search.founds()
    search.records["other"] = []
    assert await search.founds()


@on_virtual_time
async def test_an_initial_member_founds_only_its_initial_cluster():
    members = (presence(1).member, presence(2).member)
    search = Search(bootstrap=Bootstrap(7, 1, Configuration((1, 2), members=members)))
    assert not await search.founds()
    search.answer = EMPTY
    assert (await search.lobby.look()).initial_voters == members


def test_a_member_says_whether_it_may_vote_and_has_a_disk(tmp_path):
    for data_dir, max_voters in ((None, 3), (tmp_path, 0)):
        own = presence_of(node_in(data_dir, max_voters=max_voters, token="t")._settings, 1)
        assert (own.has_disk, own.may_vote, own.token) == (bool(data_dir), bool(max_voters), "t")


async def test_an_empty_member_says_so_and_then_frees_its_port():
    transport = await ENVIRONMENT.make_transport(0, 0, None)

    async def make_transport(*_):
        return transport

    settings, peer = node_in(None)._settings, TcpTransport(7, 2, listen=[(OWN, 0)], random=Random(2))
    async with Lobby(settings, replace(ENVIRONMENT, make_transport=make_transport), 1).listening():
        url = f"http://{OWN}:{transport.listening[0][1]}"
        assert (await survey([url], presence(2), ENVIRONMENT)).found == {url: presence_of(settings, 1)}
        await peer.start()
        try:
            peer.set_members(0, [replace(presence(1).member, peer_urls=(url,))])
            await until(lambda: peer.peer_status()[1].last_error)
            assert "in no cluster yet" in peer.peer_status()[1].last_error
        finally:
            await peer.close()
    assert not (await survey([url], presence(2), ENVIRONMENT)).found
