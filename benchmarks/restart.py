"""Measure how soon a cluster accepts writes after all its members were killed, compared with etcd.

Both clusters hold the same number of keys. All members are killed with SIGKILL and restarted. The time is
measured from the first start to the first acknowledged write. The two programs alternate.

    .venv/bin/python benchmarks/restart.py --keys 1000000
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from pathlib import Path

import uvloop
from harness import peers
from harness.report import ratio_of_rounds
from harness.systems import etcd_program

from oarlock.cli.loadgen import parse_endpoint
from oarlock.cli.loadgen.requests import PUT, TXN
from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError
from oarlock.server.processes import OARLOCK, ProcessCluster

VALUE = b"v" * 100
KEYS_PER_TXN = 100
TXNS_AT_ONCE = 16
WRITE_TIMEOUT = 1.0
GIVE_UP_SECONDS = 120.0


async def fill(endpoint: str, keys: int) -> None:
    """Write `keys` keys, with many puts per transaction."""
    channel = Channel(*parse_endpoint(endpoint))
    await channel.connect()
    numbers = iter(range(0, keys, KEYS_PER_TXN))

    async def write() -> None:
        for start in numbers:
            request = rpc_pb2.TxnRequest()
            for number in range(start, min(start + KEYS_PER_TXN, keys)):
                put = request.success.add().request_put
                put.key, put.value = b"key%012d" % number, VALUE
            await channel.unary(TXN, request.SerializeToString(), timeout=60)

    try:
        await asyncio.gather(*(write() for _ in range(TXNS_AT_ONCE)))
    finally:
        await channel.close()


async def next_write(endpoints: list[str]) -> float:
    """Return the time of the first write that any endpoint acknowledges, by `time.monotonic`."""
    request = rpc_pb2.PutRequest(key=b"after", value=b"restart").SerializeToString()

    async def try_one(endpoint: str) -> float:
        while True:
            channel = Channel(*parse_endpoint(endpoint))
            try:
                await channel.connect(WRITE_TIMEOUT)
                await channel.unary(PUT, request, timeout=WRITE_TIMEOUT)
                return time.monotonic()
            except RpcError, OSError:
                await asyncio.sleep(0.01)
            finally:
                await channel.close()

    tries = [asyncio.ensure_future(try_one(endpoint)) for endpoint in endpoints]
    try:
        done, _ = await asyncio.wait(tries, timeout=GIVE_UP_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        if not done:
            raise OarlockError(f"no write within {GIVE_UP_SECONDS:g} s after the restart")
        return min(task.result() for task in done)
    finally:
        for task in tries:
            task.cancel()
        await asyncio.gather(*tries, return_exceptions=True)


async def compare(keys: int, rounds: int, directory: Path) -> dict[str, list[float]]:
    """Return the seconds from the start of all members to the next write, for each program and round."""
    programs = {"oarlock": OARLOCK, "etcd": etcd_program(peers.etcd())}
    clusters = {name: ProcessCluster(directory / name, program=program) for name, program in programs.items()}
    seconds: dict[str, list[float]] = {name: [] for name in programs}
    try:
        for name, cluster in clusters.items():
            cluster.start()
            await cluster.wait_ready()
            began = time.monotonic()
            await fill(cluster.endpoints[0], keys)
            print(f"  {name}: {keys:,} keys in {time.monotonic() - began:.0f} s", file=sys.stderr)
            cluster.kill()
        for number in range(rounds):
            for name in sorted(programs, reverse=number % 2 == 1):
                began = time.monotonic()
                clusters[name].start()
                seconds[name].append(await next_write(clusters[name].endpoints) - began)
                await clusters[name].wait_ready()
                clusters[name].kill()
                print(f"  round {number + 1}: {name} {seconds[name][-1]:.2f} s", file=sys.stderr)
    finally:
        for cluster in clusters.values():
            cluster.close()
    return seconds


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--directory", type=Path, help="directory for the data (default: the temporary directory)"
    )
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="oarlock-restart-", dir=options.directory) as name,
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
    ):
        seconds = runner.run(compare(options.keys, options.rounds, Path(name)))
    ours, theirs = (statistics.median(seconds[name]) for name in ("oarlock", "etcd"))
    ratio = ratio_of_rounds(seconds["oarlock"], seconds["etcd"])
    print(f"{options.keys:,} keys, all members killed and started: next write (median of {options.rounds})")
    print(f"oarlock {ours:.2f} s, etcd {theirs:.2f} s, ratio {ratio}")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OarlockError as error:
        sys.exit(f"benchmark: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
