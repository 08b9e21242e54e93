"""Watch streams of Oarlock and etcd get the same responses to the same changes.

The tests compare complete responses, except for two things that vary in etcd itself: the order in which the
watches of one stream are served, and how the events of a watch are divided into responses.
"""

import asyncio
import random
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.rpc.grpc import Channel
from oarlock.server.kv import COMPACT
from oarlock.server.processes import ProcessCluster
from tests.polling import eventually
from tests.server.api.single import SingleMember

KEYS = [b"a", b"a\0", b"ab", b"b", b"bb", b"c", b"\0", b"\xff", b"k" * 479, b"k" * 600]
ENDS = [b"", b"", b"\0", b"b", b"bb", b"c", b"a", b"l"]


class Told:
    """One stream with the responses for each of its watches, in order."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.stream = channel.stream("/etcdserverpb.Watch/Watch")
        self.by_watch: dict[int, list[Any]] = defaultdict(list)
        self.count = 0
        self.refused = 0
        """Refused requests for a watch."""
        self._news = asyncio.Event()
        self.reading = asyncio.create_task(self._read())

    async def _read(self) -> None:
        async for message in self.stream.messages():
            response = rpc_pb2.WatchResponse.FromString(message)
            assert not response.events or response.header.revision >= response.events[-1].kv.mod_revision
            items: list[Any] = list(response.events)
            if not items:
                for name in ("cluster_id", "member_id", "raft_term"):
                    response.header.ClearField(name)
                items = [response]
            self.by_watch[response.watch_id] += items
            self.count += len(items)
            self.refused += response.watch_id == -1
            self._news.set()

    async def send(self, request: rpc_pb2.WatchRequest) -> None:
        await self.stream.send(request.SerializeToString())

    async def reach(self, count: int) -> None:
        async with asyncio.timeout(60):
            while self.count < count:
                self._news.clear()
                await self._news.wait()


class Both:
    """The same streams at etcd and at Oarlock."""

    def __init__(self, theirs: Told, ours: Told, member: SingleMember) -> None:
        self.theirs, self.ours = theirs, ours
        self._member = member

    async def call(self, method: str, request: Any) -> None:
        for told in (self.theirs, self.ours):
            await told.channel.unary(f"/etcdserverpb.KV/{method}", request.SerializeToString())

    async def watch(self, request: Any) -> None:
        for told in (self.theirs, self.ours):
            await told.send(request)

    async def compact(self, revision: int) -> None:
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True).SerializeToString()
        await self.theirs.channel.unary("/etcdserverpb.KV/Compact", request)
        self._member.replica.propose(COMPACT + request, lambda result, error: None)
        while self._member.store.remove_compacted():
            pass

    async def agree(self) -> None:
        """Wait until all events have arrived, and compare them."""
        await self._fence(self.ours)  # the watches exist

        async def told() -> bool:
            _, behind = self._member.hub.count()
            return not behind

        await eventually(told)
        await self._fence(self.ours)  # the events have arrived
        for _ in range(2):
            await self._fence(self.theirs)
        try:
            await self.theirs.reach(self.ours.count)
        except TimeoutError:
            pass  # the comparison below gives a better message
        assert self.ours.by_watch == self.theirs.by_watch

    async def _fence(self, told: Told) -> None:
        """Wait until the answer to a request that is refused has arrived, and so have all before it."""
        refused = told.refused
        await told.send(create(b"b", b"a"))
        while told.refused == refused:
            await told.reach(told.count + 1)


@pytest.fixture
async def both(tmp_path: Path, etcd_binary: str) -> AsyncIterator[Both]:
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    async with AsyncExitStack() as stack:
        etcd = await stack.enter_async_context(ProcessCluster(tmp_path / "etcd", size=1, program=program))
        member = await stack.enter_async_context(SingleMember(tmp_path / "ours"))
        told = []
        for port in (etcd.members[0].client_port, member.port):
            channel = Channel("127.0.0.1", port)
            stack.push_async_callback(channel.close)
            await channel.connect()
            told.append(Told(channel))
        yield Both(told[0], told[1], member)
        for each in told:
            each.reading.cancel()


def create(key: bytes = b"", range_end: bytes = b"", **fields: Any) -> rpc_pb2.WatchRequest:
    request = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end, **fields)
    return rpc_pb2.WatchRequest(create_request=request)


def cancel(watch_id: int) -> rpc_pb2.WatchRequest:
    return rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id))


def put(key: bytes, value: bytes = b"") -> rpc_pb2.PutRequest:
    return rpc_pb2.PutRequest(key=key, value=value)


async def test_unusual_requests_get_the_same_answers(both: Both) -> None:
    for request in [
        create(b"a"),
        create(b"a", watch_id=7),
        create(b"b", watch_id=7),
        create(b"a", watch_id=2),
        create(b"c", b"b"),
        create(b"c", b"c"),
        create(b"\0", b"\0"),
        create(b""),
        create(b"", b"\0"),
        create(b"", b"b"),
        create(b"a", watch_id=-5),
        create(b"a", start_revision=5),
        create(b"a", b"\0", filters=[0, 1, 1]),
        create(b"a", b"\0", filters=[9]),
        cancel(7),
        cancel(7),
        cancel(99),
        cancel(0),
        create(b"a"),
        rpc_pb2.WatchRequest(),
    ]:
        await both.watch(request)
    await both.agree()
    for key in [b"a", b"\0", b"b", b"a"]:
        await both.call("Put", put(key))
    await both.call("DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
    await both.agree()


async def test_watches_from_compacted_revisions_get_the_same_answers(both: Both) -> None:
    for number in range(5):
        await both.call("Put", put(b"k", b"%d" % number))
    await both.call("DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"k"))
    await both.call("Put", put(b"k"))
    await both.compact(5)
    for request in [
        create(b"k", start_revision=4),
        create(b"k", start_revision=5, prev_kv=True),
        create(b"k", start_revision=6, prev_kv=True),
        create(b"k", start_revision=1, watch_id=9),
    ]:
        await both.watch(request)
    await both.agree()
    await both.watch(create(b"k", watch_id=9))  # the ID stays in use until the client cancels the watch
    await both.watch(cancel(9))
    await both.watch(create(b"k", watch_id=9))
    await both.agree()


@pytest.mark.parametrize("seed", range(4))
async def test_random_watches_get_the_same_events(both: Both, seed: int) -> None:
    chance = random.Random(seed)
    revision = 1
    for _ in range(25):
        for _ in range(chance.randrange(4)):
            request = create(
                chance.choice([*KEYS, b""]),
                chance.choice(ENDS),
                start_revision=chance.choice([0, max(revision - chance.randrange(30), 1), revision + 3]),
                prev_kv=chance.random() < 0.5,
                filters=[kind for kind in (0, 1) if chance.random() < 0.2],
                fragment=chance.random() < 0.2,
                watch_id=chance.choice([0, 0, 0, chance.randrange(1, 30)]),
            )
            await both.watch(request)
        if chance.random() < 0.3:
            await both.agree()  # how many events precede the cancellation would vary
            await both.watch(cancel(chance.randrange(20)))
        await both.agree()
        for _ in range(chance.randrange(6)):
            await both.call("Txn", a_change(chance))
        await both.agree()
        revision = both.ours.by_watch[-1][-1].header.revision
    assert sum(isinstance(item, kv_pb2.Event) for told in both.ours.by_watch.values() for item in told) > 100


def a_change(chance: random.Random) -> rpc_pb2.TxnRequest:
    """Return a random transaction that changes no key twice, as etcd requires."""
    if chance.random() < 0.3:
        deletion = rpc_pb2.DeleteRangeRequest(key=chance.choice(KEYS), range_end=chance.choice(ENDS))
        return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_delete_range=deletion)])
    keys = chance.sample(KEYS, chance.randrange(1, 4))
    puts = [rpc_pb2.RequestOp(request_put=put(key, chance.randbytes(3))) for key in keys]
    return rpc_pb2.TxnRequest(success=puts)
