"""Lists keys the way the Kubernetes API server does.

etcd's load generator cannot paginate, so these loads use Oarlock's gRPC client. They send one request at a
time, and time it without decoding the response.
"""

import asyncio
import os
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial

from harness.meters import cpu_seconds
from harness.systems import Target, connect
from oarlock.cli.loadgen.requests import PUT, RANGE, TXN
from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel
from oarlock.server.processes import TIMEOUT

PAGE = 500
PUTS_PER_TXN = 100
REPEATS = 7
REPEAT_SECONDS = 2.0
"""A measurement is repeated `REPEATS` times, or until it has taken this long."""
SETTLE_SECONDS = 1.0
"""Pause after the keys are written, so that the members' background work does not count as listing."""


class Resource:
    """The keys under one prefix. Each measurement returns milliseconds, and verifies the responses."""

    def __init__(self, target: Target, channel: Channel, name: str, keys: float, value_size: int) -> None:
        self._pid = target.leader.pid
        self._channel = channel
        self._start, self._end = f"/registry/{name}/".encode(), f"/registry/{name}0".encode()
        self._keys = [b"%sdefault/object-%08d" % (self._start, number) for number in range(int(keys) or 1)]
        self._value = os.urandom(value_size)

    async def fill(self) -> None:
        for first in range(0, len(self._keys), PUTS_PER_TXN):
            keys = self._keys[first : first + PUTS_PER_TXN]
            puts = [rpc_pb2.RequestOp(request_put={"key": key, "value": self._value}) for key in keys]
            request = rpc_pb2.TxnRequest(success=puts)
            await self._channel.unary(TXN, request.SerializeToString(), timeout=TIMEOUT)

    async def median(self, measure: Callable[[], Awaitable[float]]) -> float:
        """Repeat a measurement, each time at a new revision, so that no cached result can be reused."""
        put = rpc_pb2.PutRequest(key=self._keys[0], value=self._value).SerializeToString()
        results: list[float] = []
        deadline = time.monotonic() + REPEAT_SECONDS
        while len(results) < REPEATS and time.monotonic() < deadline:
            await self._channel.unary(PUT, put, timeout=TIMEOUT)
            results.append(await measure())
        return statistics.median(results)

    async def latency(self, **options: int) -> float:
        """Return the latency of one range over the whole prefix; `options` are fields of the request."""
        return (await self._range(0, rpc_pb2.RangeRequest(key=self._start, **options)))[1]

    async def paginated_cpu(self) -> float:
        """Return the leader's CPU time for a list in pages, all at the revision of the first page."""
        started = cpu_seconds(self._pid)
        request = rpc_pb2.RangeRequest(key=self._start, limit=PAGE)
        for offset in range(0, len(self._keys), PAGE):
            page, _ = await self._range(offset, request)
            request.key = page.kvs[-1].key + b"\0"
            request.revision = request.revision or page.header.revision
        return (cpu_seconds(self._pid) - started) * 1000

    async def _range(self, offset: int, request: rpc_pb2.RangeRequest) -> tuple[rpc_pb2.RangeResponse, float]:
        """Send a range that starts at the key number `offset`, and return its response and latency."""
        request.range_end = self._end
        started = time.perf_counter()
        encoded = await self._channel.unary(RANGE, request.SerializeToString(), timeout=TIMEOUT)
        milliseconds = (time.perf_counter() - started) * 1000
        response = rpc_pb2.RangeResponse.FromString(encoded)
        remaining = len(self._keys) - offset
        keys = [] if request.count_only else self._keys[offset : offset + (request.limit or remaining)]
        value = b"" if request.keys_only else self._value
        if response.count != remaining:
            raise OarlockError(f"a range counted {response.count:,} keys instead of {remaining:,}")
        if [(pair.key, pair.value) for pair in response.kvs] != [(key, value) for key in keys]:
            raise OarlockError(f"the range from {request.key!r} returned wrong keys or values")
        return response, milliseconds


async def large_values(target: Target, scale: float) -> dict[str, float]:
    """List and count 20,000 keys with values of 3 kB."""
    async with connect(target.cluster, target.leader) as channel:
        pods = Resource(target, channel, "pods", 20_000 * scale, 3000)
        await pods.fill()
        await asyncio.sleep(SETTLE_SECONDS)
        return {
            "list": await pods.median(pods.paginated_cpu),
            "count": await pods.median(partial(pods.latency, count_only=True)),
            "keys": await pods.median(partial(pods.latency, keys_only=True)),
        }


async def many_keys(target: Target, scale: float) -> dict[str, float]:
    """List 10,000 and 100,000 keys with values of 256 bytes."""
    async with connect(target.cluster, target.leader) as channel:
        few = Resource(target, channel, "leases", 10_000 * scale, 256)
        many = Resource(target, channel, "events", 100_000 * scale, 256)
        await few.fill()
        await many.fill()
        await asyncio.sleep(SETTLE_SECONDS)
        figures = {
            "first": await many.median(partial(many.latency, limit=PAGE)),
            "few": await few.median(few.paginated_cpu),
            "many": await many.median(many.paginated_cpu),
        }
    return figures | {"growth": figures["many"] / figures["few"]}
