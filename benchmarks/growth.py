"""Measure how the costs of Oarlock and etcd grow with the number of keys and the size of values.

A cluster of three members gets more and more keys with values of 100 bytes, and is measured at each number.
Then another one is measured with 1,000 keys of each size. The data is written in large transactions, so that
millions of keys take minutes, not hours::

    .venv/bin/python benchmarks/growth.py --keys 100000 1000000 5000000 --plots docs/reference/figures
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import uvloop
from against_etcd import MembersCpu, etcd_binary, leader_of, resident_megabytes

from oarlock.bench import Load, Operation, run_load
from oarlock.bench.requests import TXN, key_of
from oarlock.client.endpoints import Address
from oarlock.errors import OarlockError
from oarlock.etcd_pb import rpc_pb2
from oarlock.server.processes import OARLOCK, ProcessCluster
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


async def fill(endpoint: str, first: int, last: int, value_bytes: int) -> None:
    """Write the keys from one number up to another, without the last."""
    channel = Address(endpoint).channel(None)
    await channel.connect()
    value = b"v" * value_bytes
    step = max(1, min(PUTS, TXN_BYTES // (value_bytes + 100)))
    starts = iter(range(first, last, step))

    async def write() -> None:
        for start in starts:
            puts = [
                rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key_of(number, KEY_BYTES), value=value))
                for number in range(start, min(start + step, last))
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
    """The figures of one program with a number of keys of one size."""

    program: str
    keys: int
    value_bytes: int
    puts: float
    """Per second."""
    put: float
    """Processor time of all members, in microseconds."""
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


async def measure(
    clusters: dict[str, ProcessCluster], keys: int, value_bytes: int, options: argparse.Namespace
) -> list[Measured]:
    """Measure puts and reads of the programs in turn, so that a slow minute of the machine affects both.

    Each figure is the median of several rounds, because a member may be writing a snapshot in one of them.
    """
    load = partial(
        Load,
        clients=100,
        connections=10,
        seconds=options.seconds,
        warmup_seconds=options.seconds / 4,
        keys=keys,
        value_size=value_bytes,
    )
    rounds: dict[str, list[list[float]]] = {program: [] for program in clusters}
    for number in range(options.rounds):
        for program in sorted(clusters, reverse=number % 2 == 1):
            cluster, figures = clusters[program], []
            leader = await leader_of(cluster)
            for operation in (Operation.PUT, Operation.RANGE):
                meter = MembersCpu(cluster.members)
                report = await run_load(
                    load(operation=operation, endpoints=(leader.endpoint,)), meter.progress
                )
                figures += (report.per_second, meter.microseconds)
            rounds[program].append([*figures, resident_megabytes(leader.pid)])
    measured = [
        Measured(program, keys, value_bytes, *map(statistics.median, zip(*found, strict=True)))
        for program, found in rounds.items()
    ]
    print(*measured, sep="\n", flush=True)
    return measured


def plots(measured: Sequence[Measured]) -> dict[str, str]:
    """Return file names and the SVG text of each."""
    up = Axis("µs of processor time per request", 20, 5000, (20, 50, 100, 200, 500, 1000, 2000, 5000), True)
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


async def grow(numbers: Sequence[int], value_bytes: int, options: argparse.Namespace) -> list[Measured]:
    """Start a cluster of each program, and measure both with each of these numbers of keys."""
    programs = {"oarlock": OARLOCK, "etcd": (etcd_binary(), "--log-level", "error")}
    measured = []
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-bench-")))
        clusters = {
            name: await stack.enter_async_context(
                ProcessCluster(directory / name, program=program, flags=FLAGS)
            )
            for name, program in programs.items()
        }
        for before, keys in pairwise([0, *numbers]):
            for cluster in clusters.values():
                await fill((await leader_of(cluster)).endpoint, before, keys, value_bytes)
            measured += await measure(clusters, keys, value_bytes, options)
    return measured


async def run(options: argparse.Namespace) -> list[Measured]:
    print(f"{'':38}{'puts':>12}{'per put':>15}{'reads':>12}{'per read':>15}{'leader':>12}")
    measured = await grow(options.keys, VALUE_BYTES, options) if options.keys else []
    for size in options.sizes:
        measured += await grow([KEYS], size, options)
    return measured


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--keys", type=int, nargs="*", default=[100_000, 1_000_000], help="in rising order")
    parser.add_argument("--sizes", type=int, nargs="*", default=[16, 1000, 100_000], help="bytes of a value")
    parser.add_argument("--rounds", type=int, default=4, help="rounds of puts and reads at each size")
    parser.add_argument("--seconds", type=float, default=3.0, help="seconds for each load")
    parser.add_argument(
        "--plots", type=Path, help="also draw the processor times, as SVG files in this directory"
    )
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
