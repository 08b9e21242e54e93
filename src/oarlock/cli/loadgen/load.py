"""Runs a benchmark with many clients over several connections, and measures throughput and latency."""

import asyncio
import enum
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from ssl import SSLContext

import msgspec

from oarlock.cli.loadgen import clients, requests
from oarlock.cli.loadgen.clients import BenchmarkState
from oarlock.cli.loadgen.latency import Percentiles
from oarlock.errors import OarlockError, UsageError
from oarlock.host.timeouts import wait_for
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError
from oarlock.rpc.grpc.address import Address

CALL_TIMEOUT = 30.0
"""Call timeout in seconds, long enough for the benchmark to record slow calls instead of aborting them."""


class Operation(enum.Enum):
    PUT = "put"
    RANGE = "range"
    TXN = "txn"
    """Transactions that compare, write and read."""
    TXN_PUT = "txn-put"
    """Transactions that only put a key."""
    STM = "stm"
    """Each client reads a key and then writes it with a compare-and-swap; the pair counts as one request."""
    KEEP_ALIVE = "keep-alive"
    """Each client renews its own lease."""
    WATCH = "watch"
    """Each client watches all keys while a few clients write; the benchmark counts events, not requests."""


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a benchmark: which requests to send, where, and for how long.

    Raises:
        UsageError: a value is out of range.
    """

    operation: Operation
    endpoints: tuple[str, ...]
    """The servers, as HOST:PORT. Connections are distributed over the servers round-robin."""
    ssl: SSLContext | None = None
    """TLS settings, as for `oarlock.client.Client`."""
    clients: int = 1
    """Number of requests that are in flight at any time."""
    connections: int = 1
    total: int = 0
    """Number of requests after which the load stops, or 0 for no limit."""
    seconds: float = 0.0
    """Seconds after which the load stops, or 0 for no limit."""
    warmup_seconds: float = 0.0
    """Seconds of load before the measurement starts."""
    key_size: int = 8
    value_size: int = 256
    keys: int = 100_000
    """Number of distinct keys that are written or read."""
    key_prefix: str = ""
    """Prefix of the keys that are put."""
    rate: float = 0.0
    """Maximum unary requests per second across all clients, or 0 for no limit."""
    linearizable: bool = True
    """Whether range requests are linearizable."""
    seed: int = 1

    def __post_init__(self) -> None:
        if not self.endpoints:
            raise UsageError("give at least one endpoint")
        if self.clients < 1 or self.connections < 1:
            raise UsageError("there must be at least one client and one connection")
        if self.connections > self.clients:
            raise UsageError(f"{self.connections} connections for {self.clients} clients: some would be idle")
        if self.total <= 0 and self.seconds <= 0:
            raise UsageError("give a number of requests or a duration")
        if self.operation is Operation.WATCH and (self.total or self.value_size < clients.TIME_BYTES):
            raise UsageError(f"watches take a duration, and values of {clients.TIME_BYTES} bytes or more")
        if self.value_size < 0:
            raise UsageError(f"value size must not be negative, not {self.value_size}")


class Report(msgspec.Struct, frozen=True):
    """The result of a benchmark: successful and failed requests, and latency."""

    answered: int
    failed: int
    seconds: float
    latency: Percentiles
    errors: dict[str, int]
    """How often each error message occurred, with the most frequent message first."""
    client_cpu_seconds: float
    """CPU time of the load generator itself."""

    @property
    def per_second(self) -> float:
        return self.answered / self.seconds if self.seconds else 0.0


def parse_endpoint(endpoint: str) -> tuple[str, int]:
    """Split an endpoint, in any form that clients accept, into host and port.

    Raises:
        UsageError: the endpoint is invalid.
    """
    address = Address(endpoint)
    return address.host, address.port


async def run_load(load: Load, progress: Callable[[int], None] | None = None) -> Report:
    """Run a benchmark to completion.

    Args:
        load: what to send.
        progress: called about ten times a second with the number of requests completed so far.

    Raises:
        RpcError: an endpoint could not be reached at the start.
    """
    run = _run_of(load)
    targets = [Address(endpoint, load.ssl is not None) for endpoint in load.endpoints]
    channels = [targets[number % len(targets)].channel(load.ssl) for number in range(load.connections)]
    try:
        for channel in channels:
            await channel.connect()
        if load.operation is not Operation.WATCH:
            return await _drive(load, run, channels, progress)
        async with clients.writing(channels[0], load.keys, load.key_size, load.value_size):
            return await _drive(load, run, channels, progress)
    finally:
        run.stopping = True  # otherwise the clients keep retrying after a cancellation
        for task in run.tasks:
            task.cancel()
        for channel in channels:
            await channel.close()


def _run_of(load: Load) -> BenchmarkState:
    """Create the clients' shared state, including the factory for unary requests."""
    random, keys, key_size, value_size = Random(load.seed), load.keys, load.key_size, load.value_size
    warmup = load.warmup_seconds > 0
    match load.operation:
        case Operation.PUT:
            make = requests.put_requests(random, keys, key_size, value_size, load.key_prefix.encode())
            method = requests.PUT
        case Operation.RANGE:
            make, method = requests.range_requests(random, keys, key_size, load.linearizable), requests.RANGE
        case Operation.TXN:
            make, method = requests.txn_requests(random, keys, key_size, value_size), requests.TXN
        case Operation.TXN_PUT:
            make, method = requests.txn_put_requests(random, keys, key_size, value_size), requests.TXN
        case Operation.STM:
            make, method = requests.stm_reads(random, keys, key_size), requests.TXN
        case _:
            make, method = bytes, ""
    return BenchmarkState(method, make, load.total, warmup, load.rate, b"v" * value_size)


_CLIENTS: dict[Operation, type[clients.StmClient | clients.KeepAliveClient | clients.WatchClient]] = {
    Operation.STM: clients.StmClient,
    Operation.KEEP_ALIVE: clients.KeepAliveClient,
    Operation.WATCH: clients.WatchClient,
}
"""The benchmark client class for each operation that needs a stream or several requests."""


async def _drive(
    load: Load, run: BenchmarkState, channels: Sequence[Channel], progress: Callable[[int], None] | None
) -> Report:
    client: type[clients.UnaryClient | clients.KeepAliveClient | clients.WatchClient] = _CLIENTS.get(
        load.operation, clients.UnaryClient
    )
    for number in range(load.clients):
        client(run, channels[number % len(channels)]).start()
    if load.warmup_seconds > 0:
        await asyncio.sleep(load.warmup_seconds)
        run.errors.clear()
    started, cpu = time.perf_counter(), time.process_time()
    run.measure_from = min(run.measure_from, started)
    end = started + load.seconds if load.seconds > 0 else float("inf")
    while not run.finished.is_set() and (now := time.perf_counter()) < end:
        if progress is not None:
            progress(len(run.samples))
        with suppress(TimeoutError):
            await wait_for(run.finished.wait(), min(0.1, end - now))
    seconds, cpu = time.perf_counter() - started, time.process_time() - cpu
    samples = list(run.samples)
    run.stopping = True
    run.check_finished()
    try:
        await wait_for(run.finished.wait(), CALL_TIMEOUT)
    except TimeoutError:
        run.errors[f"no response within {CALL_TIMEOUT:g} s"] += run.in_flight
    for task in run.tasks:
        task.cancel()
    await asyncio.gather(*run.tasks, return_exceptions=True)
    errors = dict(run.errors.most_common())
    return Report(len(samples), sum(errors.values()), seconds, Percentiles.of(samples), errors, cpu)


async def fill(
    endpoints: Sequence[str], keys: int, key_size: int, value_size: int, ssl: SSLContext | None = None
) -> None:
    """Write the keys numbered 0 to `keys` - 1, so that the benchmark's range requests read existing keys.

    Raises:
        OarlockError: a write failed.
    """
    channel = Address(endpoints[0], ssl is not None).channel(ssl)
    await channel.connect()
    try:
        value = b"v" * value_size
        for start in range(0, keys, 256):
            numbers = range(start, min(start + 256, keys))
            puts = (
                rpc_pb2.PutRequest(key=requests.key_of(number, key_size), value=value) for number in numbers
            )
            await asyncio.gather(
                *(channel.unary(requests.PUT, put.SerializeToString(), timeout=CALL_TIMEOUT) for put in puts)
            )
    except RpcError as error:
        raise OarlockError(f"cannot fill {endpoints[0]} with keys: {error}") from error
    finally:
        await channel.close()
