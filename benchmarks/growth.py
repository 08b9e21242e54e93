"""Measure how the costs of Oarlock and etcd grow with the number of keys and the size of values.

Each system gets a three-member cluster for each key count, with 100-byte values. Rounds are interleaved
across all clusters, so that background noise affects them equally. The same is then done for each value size,
with 1,000 keys. With 5,000,000 keys, this takes some 25 minutes, on a machine with 24 GB::

    .venv/bin/python benchmarks/growth.py --keys 100000 1000000 5000000 --plots .
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from itertools import product
from pathlib import Path
from typing import NamedTuple

import uvloop
from harness import peers
from harness.meters import cpu_seconds, resident_megabytes
from harness.systems import etcd_program, leader_of

from oarlock.cli.loadgen import Load, Operation, run_load
from oarlock.cli.loadgen.requests import TXN, key_of
from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc.address import Address
from oarlock.server.processes import OARLOCK, MemberProcess, ProcessCluster
from oarlock.sim.figures.svg import Axis, Curve, chart

FLAGS = ("--quota-backend-bytes", str(8 << 30))
VALUE_BYTES = 100
KEYS = 1000
"""Number of keys with which the sizes of values are compared."""
KEY_BYTES = 8
PUTS = 100
"""Puts in each transaction that fills the store, as far as its size allows."""
TXN_BYTES = 1 << 20
AT_ONCE = 8
CALL_SECONDS = 60.0
WARMUP_SECONDS = 0.3


class MembersCpu:
    """Measures the members' CPU time per request between the first and the last progress report of a load."""

    def __init__(self, members: Sequence[MemberProcess]) -> None:
        self._pids = [member.pid for member in members]
        self._first: tuple[int, float] | None = None
        self._last = (0, 0.0)

    def progress(self, answered: int) -> None:
        self._last = (answered, sum(cpu_seconds(pid) for pid in self._pids))
        if self._first is None:
            self._first = self._last

    @property
    def microseconds(self) -> float:
        """Return the CPU seconds per request, or 0 if no request completed."""
        answered, seconds = self._first or (0, 0.0)
        requests = self._last[0] - answered
        return (self._last[1] - seconds) / requests * 1e6 if requests else 0.0


async def fill(endpoint: str, keys: int, value_bytes: int) -> None:
    """Write the keys in large transactions, so that millions of them take minutes, not hours."""
    channel = Address(endpoint).channel(None)
    await channel.connect()
    value = b"v" * value_bytes
    step = max(1, min(PUTS, TXN_BYTES // (value_bytes + 100)))
    starts = iter(range(0, keys, step))

    async def write() -> None:
        for start in starts:
            puts = [
                rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key_of(number, KEY_BYTES), value=value))
                for number in range(start, min(start + step, keys))
            ]
            request = rpc_pb2.TxnRequest(success=puts)
            await channel.unary(TXN, request.SerializeToString(), timeout=CALL_SECONDS)

    try:
        async with asyncio.TaskGroup() as writers:
            for _ in range(AT_ONCE):
                writers.create_task(write())
    finally:
        await channel.close()


class Measured(NamedTuple):
    """The results of one system for one key count and value size."""

    program: str
    keys: int
    value_bytes: int
    puts: float
    """Per second."""
    put: float
    """CPU time of all members, in microseconds."""
    reads: float
    read: float
    megabytes: float
    """Resident memory of the leader."""

    def __str__(self) -> str:
        return (
            f"{self.program:8}{self.keys:10,} keys of {self.value_bytes:8,} B "
            f"{self.puts:12,.0f} /s {self.put:9,.1f} µs{self.reads:12,.0f} /s {self.read:9,.1f} µs"
            f"{self.megabytes:9,.0f} MB"
        )


class Store:
    """A cluster with a given key count and value size, and its measurements so far."""

    def __init__(self, cluster: ProcessCluster, program: str, keys: int, value_bytes: int) -> None:
        self._cluster = cluster
        self._program = program
        self._keys = keys
        self._value_bytes = value_bytes
        self._rounds: dict[Operation, list[tuple[float, float]]] = {Operation.PUT: [], Operation.RANGE: []}
        """Requests per second, and CPU microseconds per request."""

    async def fill(self) -> None:
        await fill((await leader_of(self._cluster)).endpoint, self._keys, self._value_bytes)

    async def load(self, operation: Operation, seconds: float) -> None:
        load = Load(
            operation=operation,
            endpoints=((await leader_of(self._cluster)).endpoint,),
            clients=100,
            connections=10,
            seconds=seconds,
            warmup_seconds=WARMUP_SECONDS,
            keys=self._keys,
            value_size=self._value_bytes,
        )
        meter = MembersCpu(self._cluster.members)
        report = await run_load(load, meter.progress)
        self._rounds[operation].append((report.per_second, meter.microseconds))

    async def measured(self) -> Measured:
        """Return the means of all requests.

        Medians of rounds would hide rare work, such as a snapshot or a garbage collection of etcd's index.
        Background work between rounds is not counted.
        """
        figures: list[float] = []
        for rounds in self._rounds.values():
            rates, microseconds = zip(*rounds, strict=True)
            figures += (statistics.fmean(rates), statistics.fmean(microseconds, weights=rates))
        puts, put, reads, read = figures
        megabytes = resident_megabytes((await leader_of(self._cluster)).pid)
        return Measured(self._program, self._keys, self._value_bytes, puts, put, reads, read, megabytes)


def plots(measured: Sequence[Measured]) -> dict[str, str]:
    """Return file names and the SVG text of each."""
    up = Axis("µs of CPU time per request", 20, 5000, (20, 50, 100, 200, 500, 1000, 2000, 5000), True)
    by_keys = [each for each in measured if each.value_bytes == VALUE_BYTES]
    by_size = [each for each in measured if each.value_bytes != VALUE_BYTES]
    drawn = {}
    if by_keys:
        ticks = tuple(sorted({each.keys / 1000 for each in by_keys}))
        across = Axis(
            f"thousands of keys, with values of {VALUE_BYTES} bytes",
            ticks[0] / 1.2,
            ticks[-1] * 1.2,
            ticks,
            True,
        )
        drawn["growth-keys.svg"] = chart(
            "More keys", across, up, _curves(by_keys, lambda each: each.keys / 1000)
        )
    if by_size:
        ticks = tuple(sorted({float(each.value_bytes) for each in by_size}))
        across = Axis(f"bytes of a value, with {KEYS:,} keys", ticks[0] / 1.5, ticks[-1] * 1.5, ticks, True)
        curves = _curves(by_size, lambda each: each.value_bytes)
        drawn["growth-sizes.svg"] = chart("Larger values", across, up, curves)
    return drawn


def _curves(measured: Sequence[Measured], position: Callable[[Measured], float]) -> list[Curve]:
    curves = []
    for kind in ("put", "read"):
        for program in dict.fromkeys(each.program for each in measured):
            points = tuple(
                (position(each), float(getattr(each, kind))) for each in measured if each.program == program
            )
            curves.append(Curve(f"{kind}, {program}", points, (), points))
    return curves


async def compare(cases: Sequence[tuple[int, int]], options: argparse.Namespace) -> list[Measured]:
    """Measure both systems for each key count and value size, and print the results."""
    programs = {"oarlock": OARLOCK, "etcd": etcd_program(peers.etcd())}
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-bench-")))
        stores: list[Store] = []
        for (name, program), case in product(programs.items(), cases):
            cluster = ProcessCluster(directory / str(len(stores)), program=program, flags=FLAGS)
            stores.append(Store(await stack.enter_async_context(cluster), name, *case))
        print("filling the stores", file=sys.stderr)
        await asyncio.gather(*(store.fill() for store in stores))
        for number in range(options.rounds):
            print(f"round {number + 1} of {options.rounds}", file=sys.stderr)
            for operation in (Operation.PUT, Operation.RANGE):
                for store in stores[::-1] if number % 2 else stores:
                    await store.load(operation, options.seconds)
        measured = [await store.measured() for store in stores]
    print(f"{'':38}{'puts':>12}{'per put':>15}{'reads':>12}{'per read':>15}{'leader':>12}")
    print(*measured, sep="\n")
    for first, last in zip(measured[:: len(cases)], measured[len(cases) - 1 :: len(cases)], strict=True):
        put, read = _growth(first.put, last.put), _growth(first.read, last.read)
        print(f"{first.program:8}from the first row to the last: a put {put}, a read {read}", flush=True)
    return measured


def _growth(first: float, last: float) -> str:
    return f"{last - first:+,.0f} µs ({last / first:.2f} ×)"


async def run(options: argparse.Namespace) -> list[Measured]:
    more_keys = [(keys, VALUE_BYTES) for keys in options.keys]
    larger_values = [(KEYS, size) for size in options.sizes]
    return [each for cases in (more_keys, larger_values) if cases for each in await compare(cases, options)]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--keys", type=int, nargs="*", default=[100_000, 1_000_000], help="in ascending order"
    )
    parser.add_argument(
        "--sizes", type=int, nargs="*", default=[16, 1000, 100_000], help="value sizes in bytes"
    )
    parser.add_argument("--rounds", type=int, default=10, help="rounds of puts and reads at each size")
    parser.add_argument("--seconds", type=float, default=4.0, help="seconds for each load")
    parser.add_argument("--plots", type=Path, help="also plot the CPU times, as SVG files in this directory")
    options = parser.parse_args()
    measured = uvloop.run(run(options))
    if options.plots:
        options.plots.mkdir(parents=True, exist_ok=True)
        for name, text in plots(measured).items():
            (options.plots / name).write_text(text, encoding="utf-8")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OarlockError as error:
        sys.exit(f"benchmark: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
