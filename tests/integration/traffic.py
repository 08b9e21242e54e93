"""Clients that write and read during faults, and checks of what they saw.

No key is written twice, because a write with an unknown outcome may still be applied later. So these checks
need no order of events:

- In the end, every member has every acknowledged key, and all members have the same data.
- A linearizable read finds every key that was acknowledged, or read by any client, before it began.
- The revision of a read is at least as high as every revision that was reported before it began.

The times of all acknowledgements are recorded. The longest gap between two shows how long writes were
interrupted.
"""

import asyncio
import json
import random
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import pairwise
from typing import Any

from oarlock.cli.etcd.demo_check import agreed_contents
from oarlock.cli.loadgen import parse_endpoint
from oarlock.cli.loadgen.failover import leader_endpoint
from oarlock.cli.loadgen.requests import PUT, RANGE
from oarlock.client import Client as EtcdClient
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.processes import MemberProcess, http_get
from tests.pace import IDLE_SECONDS, Pace
from tests.polling import PATIENCE

CALL_TIMEOUT = 5.0
"""Seconds after which a client leaves a frozen member. It leaves a killed one immediately."""
RETRY_SECONDS = 0.02
"""Seconds to wait after all endpoints have failed."""


class Violation(AssertionError):
    """A guarantee was violated."""


class Client:
    """Writes and reads alternately. If an endpoint fails, it immediately tries the next one."""

    def __init__(self, number: int, traffic: Traffic) -> None:
        self.number = number
        self.traffic = traffic
        self.writes = 0
        self.reads = 0
        self.chance = random.Random(f"{traffic.seed}/{number}")

    async def run(self) -> None:
        traffic = self.traffic
        turn, in_vain = self.number, 0
        while not traffic.stopping:
            before = self.writes
            channel = Channel(*parse_endpoint(traffic.endpoints[turn % len(traffic.endpoints)]))
            try:
                await channel.connect(2.0)
                while not traffic.stopping:
                    await self.write(channel)
                    if traffic.reading:
                        await self.read(channel)
                    await traffic.pace.pause()
            except RpcError as error:
                traffic.failures[error.code.name] += 1
                turn += 1
                in_vain = 0 if self.writes > before + 1 else in_vain + 1
                if in_vain >= len(traffic.endpoints):
                    await asyncio.sleep(RETRY_SECONDS)
            finally:
                await channel.close()

    async def write(self, channel: Channel) -> None:
        """Write a new key. The number of a failed write is never used again."""
        self.writes += 1
        key, value = self.key, b"%d" % self.writes
        request = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
        answer = await channel.unary(PUT, request, timeout=CALL_TIMEOUT)
        self.traffic.moments.append(time.monotonic())
        self.traffic.acknowledged[key] = value
        self.traffic.learn(key, rpc_pb2.PutResponse.FromString(answer).header.revision)

    @property
    def key(self) -> bytes:
        """The key of its last write, or of the current one."""
        return b"check/%d/%06d" % (self.number, self.writes)

    async def read(self, channel: Channel) -> None:
        """Read a key linearizably: the latest one of some client, or one that is known to exist."""
        traffic = self.traffic
        key = self.chance.choice(traffic.clients).key
        if traffic.known and self.chance.random() < 0.3:
            key = self.chance.choice(traffic.known_keys)
        must_be_there, floor = key in traffic.known, traffic.revision
        request = rpc_pb2.RangeRequest(key=key).SerializeToString()
        answer = await channel.unary(RANGE, request, timeout=CALL_TIMEOUT)
        response = rpc_pb2.RangeResponse.FromString(answer)
        if must_be_there and not response.kvs:
            raise Violation(f"{key!r} was known to be there, and a later read did not find it")
        if response.header.revision < floor:
            raise Violation(f"a read at revision {response.header.revision} after one at {floor}")
        traffic.learn(key if response.kvs else None, response.header.revision)
        self.reads += 1


class Traffic:
    """Several clients, and what they know together.

    Args:
        endpoints: The endpoints that the clients try in turn. They may change while the clients run.
        pause: Seconds between the rounds of a client, so that the machine is not overloaded.
        idle_pause: Additional seconds while nothing waits for `progress`.
        reading: Whether each write is followed by a read.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        clients: int = 6,
        pause: float = 0.01,
        idle_pause: float = IDLE_SECONDS,
        reading: bool = True,
        seed: int = 1,
    ) -> None:
        self.endpoints = list(endpoints)
        self.pace = Pace(pause, idle_pause)
        self.reading = reading
        self.seed = seed
        self.stopping = False
        self.acknowledged: dict[bytes, bytes] = {}
        self.moments: list[float] = []
        """The times of the acknowledgements, in order."""
        self.failures: Counter[str] = Counter()
        """The failed requests and connections, by gRPC status code."""
        self.known: set[bytes] = set()
        """Keys that were acknowledged or read. Every later read has to find them."""
        self.known_keys: list[bytes] = []
        self.revision = 0
        """The highest revision that any client received."""
        self.clients = [Client(number, self) for number in range(clients)]
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def reads(self) -> int:
        return sum(client.reads for client in self.clients)

    def learn(self, key: bytes | None, revision: int) -> None:
        self.revision = max(self.revision, revision)
        if key is not None and key not in self.known:
            self.known.add(key)
            self.known_keys.append(key)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the clients. A violation is raised at the end, unless `progress` has raised it before."""
        self._tasks = [asyncio.create_task(client.run()) for client in self.clients]
        try:
            yield
            self.stopping = True
            await asyncio.gather(*self._tasks)
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def progress(self, members: Sequence[MemberProcess], writes: int = 20) -> None:
        """Wait for further acknowledged writes: a majority is running."""
        before, deadline = len(self.moments), time.monotonic() + PATIENCE
        while len(self.moments) < before + writes:
            self.pace.burst()
            for task in self._tasks:
                if task.done():
                    task.result()  # a violation
            assert time.monotonic() < deadline, "no progress although a majority runs\n" + "\n".join(
                member.log_tail() for member in members
            )
            await asyncio.sleep(0.02)

    def longest_gap(self, begin: float, end: float) -> float:
        """Return the longest time between two acknowledgements around `begin` … `end`, in seconds."""
        first = max(bisect_left(self.moments, begin) - 1, 0)
        last = bisect_left(self.moments, end) + 1
        moments = self.moments[first:last]
        return max((later - earlier for earlier, later in pairwise(moments)), default=0.0)

    async def check_nothing_lost(self, members: Sequence[MemberProcess]) -> None:
        """Check that every member has every acknowledged write, and that all members have the same data."""
        held = await agreed_contents([member.endpoint for member in members])
        for member, found in zip(members, held, strict=True):
            lost = [key for key, value in self.acknowledged.items() if found.get(key, (b"",))[0] != value]
            assert not lost, (
                f"seed {self.seed}: {member.name} lost {len(lost)} acknowledged writes, as {lost[:3]}"
            )
            assert found == held[0], f"seed {self.seed}: {member.name} differs from {members[0].name}"


async def agreed_hash(endpoints: Sequence[str]) -> int:
    """Return the hash of the members' data, which has to be the same on all of them."""
    clients = [EtcdClient([endpoint]) for endpoint in endpoints]
    deadline = time.monotonic() + PATIENCE
    try:
        while True:
            answers = [await client.hash_kv(timeout=PATIENCE) for client in clients]
            # A compaction changes the hash, but not the revision.
            revisions = {(answer.header.revision, answer.compact_revision) for answer in answers}
            if len(revisions) == 1:
                hashes = {answer.hash for answer in answers}
                assert len(hashes) == 1, f"at revision {revisions} the members differ: {answers}"
                return hashes.pop()
            assert time.monotonic() < deadline, f"the members did not catch up with each other: {revisions}"
            await asyncio.sleep(0.05)
    finally:
        for client in clients:
            await client.close()


async def leader_of(members: Sequence[MemberProcess]) -> MemberProcess:
    """Return the member that leads the others."""
    endpoint = await leader_endpoint([member.endpoint for member in members])
    return next(member for member in members if member.endpoint == endpoint)


async def status_of(member: MemberProcess) -> Any:
    """Return the status page of a member."""
    code, body = await http_get(member.client_port, "/status", ssl=member.ssl)
    assert code == 200, f"{member.name} has no status\n{member.log_tail()}"
    return json.loads(body)


async def write_keys(endpoint: str, numbers: range, value_size: int = 256, clients: int = 256) -> None:
    """Write a key for each number, concurrently. Repeat writes with an unknown outcome.

    Raises:
        RpcError: A write was refused, or failed for too long.
    """
    left = iter(numbers)
    value = b"v" * value_size
    loop = asyncio.get_running_loop()
    deadline = loop.time() + 2 * PATIENCE
    finished: asyncio.Future[None] = loop.create_future()
    channels = [Channel(*parse_endpoint(endpoint)) for _ in range(max(1, clients // 16))]
    in_flight = 0

    def write_next(channel: Channel) -> None:
        nonlocal in_flight
        number = next(left, None)
        if number is not None:
            in_flight += 1
            write(channel, number)
        elif in_flight == 0 and not finished.done():
            finished.set_result(None)

    def write(channel: Channel, number: int) -> None:
        request = rpc_pb2.PutRequest(key=b"key/%08d" % number, value=value).SerializeToString()
        channel.call(PUT, request, partial(answered, channel, number))

    def answered(channel: Channel, number: int, reply: bytes | None, error: RpcError | None) -> None:
        nonlocal in_flight
        if error is None:
            in_flight -= 1
            write_next(channel)
        elif error.code is StatusCode.UNAVAILABLE and loop.time() < deadline:
            loop.call_later(RETRY_SECONDS, write, channel, number)
        elif not finished.done():
            finished.set_exception(error)

    try:
        for channel in channels:
            await channel.connect()
        for number in range(clients):
            write_next(channels[number % len(channels)])
        await finished
    finally:
        for channel in channels:
            await channel.close()
