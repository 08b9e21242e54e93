"""The simulated clients of a benchmark.

A `UnaryClient` sends its next request when the previous one completes. There can be thousands of unary
clients, so they use callbacks instead of asyncio tasks.

Streaming clients have one stream and one task each. A `KeepAliveClient` renews its lease continuously, and a
`WatchClient` receives the changes that a few other clients write.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import cycle

from oarlock.cli.loadgen.requests import PUT, key_of, stm_write
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, ClientStream, RpcError

ERROR_PAUSE = 0.05
"""Seconds that a client waits after a failed call, so that a dead endpoint does not cause a busy loop."""
LEASE_SECONDS = 600
"""TTL of the benchmark's leases, in seconds: longer than any run."""
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
WATCH = "/etcdserverpb.Watch/Watch"
WRITERS = 10
"""Number of writing clients in the watch benchmark."""
TIME_BYTES = 20
"""Length in bytes of the timestamp at the start of each value, which records when the put was sent."""


class BenchmarkState:
    """The state that all clients of one benchmark share."""

    def __init__(
        self,
        method: str,
        make: Callable[[], bytes],
        total: int = 0,
        warmup: bool = False,
        rate: float = 0.0,
        value: bytes = b"",
    ) -> None:
        self.method = method
        self.make = make
        """Returns the next request."""
        self.value = value
        """The value that `StmClient` writes."""
        self.left = total or (1 << 62)
        self.interval = 1 / rate if rate else 0.0
        """Seconds between requests, or 0 for no rate limit."""
        self._next = 0.0
        self.in_flight = 0
        self.measure_from = float("inf") if warmup else 0.0
        """The end of the warm-up: earlier requests are not measured."""
        self.stopping = False
        self.samples: list[float] = []
        self.errors: Counter[str] = Counter()
        self.finished = asyncio.Event()
        self.tasks: list[asyncio.Task[None]] = []
        """Tasks of the streaming clients."""

    @property
    def over(self) -> bool:
        """Whether the clients should stop sending requests."""
        return self.stopping or self.left <= 0

    def check_finished(self) -> None:
        if self.in_flight == 0 and self.over:
            self.finished.set()

    def pause(self) -> float:
        """Reserve the next send time that the rate limit allows, and return the seconds until then."""
        now = time.perf_counter()
        self._next = max(self._next + self.interval, now)
        return self._next - now

    def begin(self) -> float:
        """Count a request as sent, and return the current time."""
        self.in_flight += 1
        now = time.perf_counter()
        if now >= self.measure_from:
            self.left -= 1
        return now

    def answered(self, started: float) -> None:
        """Record the latency of a request that was sent at `started`."""
        if started >= self.measure_from:
            self.samples.append(time.perf_counter() - started)


class UnaryClient:
    """A benchmark client that sends unary requests sequentially."""

    __slots__ = ("call", "run", "started")

    def __init__(self, run: BenchmarkState, channel: Channel) -> None:
        self.run = run
        self.call = channel.call
        self.started = 0.0

    def start(self) -> None:
        """Send the next request as soon as the rate limit allows it."""
        if self.run.interval:
            asyncio.get_running_loop().call_later(self.run.pause(), self.send)
        else:
            self.send()

    def send(self) -> None:
        run = self.run
        if run.over:
            run.check_finished()
            return
        self.started = run.begin()
        self.call(run.method, run.make(), self.done)

    def done(self, reply: bytes | None, error: RpcError | None) -> None:
        run = self.run
        run.in_flight -= 1
        if error is not None:
            run.errors[str(error)] += 1
            asyncio.get_running_loop().call_later(ERROR_PAUSE, self.start)
            return
        run.answered(self.started)
        self.start()


class StmClient(UnaryClient):
    """A benchmark client that reads a key, and then updates the key with a compare-and-swap.

    etcd's software transactional memory (STM) uses the same pattern. After a conflict, the client retries
    with the same key. The measured time includes all attempts.
    """

    __slots__ = ("read",)

    def send(self) -> None:
        run = self.run
        if run.over:
            run.check_finished()
            return
        self.started = run.begin()
        self.read = run.make()
        self._attempt()

    def _attempt(self) -> None:
        self.call(self.run.method, self.read, self._write)

    def _write(self, answer: bytes | None, error: RpcError | None) -> None:
        if answer is None:
            return self.done(answer, error)
        self.call(self.run.method, stm_write(self.read, answer, self.run.value), self._written)

    def _written(self, answer: bytes | None, error: RpcError | None) -> None:
        if answer is not None and not rpc_pb2.TxnResponse.FromString(answer).succeeded:
            return self._attempt()
        self.done(answer, error)


class KeepAliveClient:
    """A benchmark client that continuously renews its own lease over its own stream.

    The client's asyncio task only opens and closes the stream. Waking an asyncio task for each renewal would
    make the client the bottleneck.
    """

    def __init__(self, run: BenchmarkState, channel: Channel) -> None:
        self._run = run
        self._channel = channel
        self._started: float | None = None
        """The time at which the in-flight renewal was sent."""

    def start(self) -> None:
        self._run.tasks.append(asyncio.create_task(self._renew()))

    async def _renew(self) -> None:
        """Renew the lease until the benchmark ends. After an error, the client opens another stream."""
        run, renewal = self._run, None
        while not run.over:
            self._started = run.begin()
            try:
                if renewal is None:
                    renewal = await self._grant()
                    self._started = time.perf_counter()
                stream = self._channel.stream(KEEP_ALIVE)
                stream.on_message = partial(self._renewed, stream, renewal)
                await stream.send(renewal)
                await stream.receive()
                problem = "the server closed the keepalive stream"
            except RpcError as error:
                problem = str(error)
            if self._started is not None:
                run.in_flight -= 1
                run.errors[problem] += 1
            await asyncio.sleep(ERROR_PAUSE)
        run.check_finished()

    async def _grant(self) -> bytes:
        """Grant a lease, and return the request that renews it."""
        request = rpc_pb2.LeaseGrantRequest(TTL=LEASE_SECONDS).SerializeToString()
        granted = rpc_pb2.LeaseGrantResponse.FromString(await self._channel.unary(GRANT, request))
        return rpc_pb2.LeaseKeepAliveRequest(ID=granted.ID).SerializeToString()

    def _renewed(self, stream: ClientStream, renewal: bytes, answer: bytes) -> None:
        run = self._run
        if self._started is None:
            return
        run.in_flight -= 1
        run.answered(self._started)
        if run.over:
            self._started = None
            run.check_finished()
        else:
            self._started = run.begin()
            stream.write(renewal)


class WatchClient:
    """A benchmark client that watches all keys, and measures the delay from each put to its event."""

    def __init__(self, run: BenchmarkState, channel: Channel) -> None:
        self._run = run
        self._channel = channel

    def start(self) -> None:
        self._run.tasks.append(asyncio.create_task(self._watch()))

    async def _watch(self) -> None:
        run = self._run
        stream = self._channel.stream(WATCH)
        everything = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0")
        try:
            await stream.send(rpc_pb2.WatchRequest(create_request=everything).SerializeToString())
            async for message in stream.messages():
                for event in rpc_pb2.WatchResponse.FromString(message).events:
                    run.answered(float(event.kv.value[:TIME_BYTES]))
        except RpcError as error:
            if not run.stopping:
                run.errors[str(error)] += 1


@asynccontextmanager
async def writing(channel: Channel, load_keys: int, key_size: int, value_size: int) -> AsyncIterator[None]:
    """Keep a few clients writing, to generate the events that `WatchClient` counts."""
    keys = cycle(range(load_keys))

    def make() -> bytes:
        value = (b"%0*.6f" % (TIME_BYTES, time.perf_counter())).ljust(value_size, b"v")
        return rpc_pb2.PutRequest(key=key_of(next(keys), key_size), value=value).SerializeToString()

    run = BenchmarkState(PUT, make)
    for _ in range(WRITERS):
        UnaryClient(run, channel).start()
    try:
        yield
    finally:
        run.stopping = True
        run.check_finished()
        await run.finished.wait()
