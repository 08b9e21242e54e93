"""Compare the blocking client with etcd3gw, the client for etcd's JSON gateway, on the same cluster.

Both clients alternate between writes and reads, with the same number of threads. etcd3gw has to be installed:
``pip install etcd3gw``.

Usage: python benchmarks/sync_client.py [--threads 32] [--seconds 3] [--rounds 5] [--etcd]
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

from etcd3gw import Etcd3Client

from oarlock.server.processes import HOST, OARLOCK, ProcessCluster
from oarlock.sync import Client

VALUE = "v" * 256
Call = Callable[[str], object]


def measure(make: Callable[[], Call], threads: int, seconds: float) -> tuple[float, float]:
    """Return calls per second, and this process's CPU microseconds per call."""
    calls = [make() for _ in range(threads)]
    counts = [0] * threads
    begin, end = threading.Barrier(threads + 1), threading.Event()

    def work(number: int) -> None:
        call, key = calls[number], f"key{number}"
        call(key)  # opens the connection
        begin.wait()
        while not end.is_set():
            call(key)
            counts[number] += 1

    workers = [threading.Thread(target=work, args=(number,)) for number in range(threads)]
    for worker in workers:
        worker.start()
    begin.wait()
    started, used = time.perf_counter(), time.process_time()
    time.sleep(seconds)
    end.set()
    for worker in workers:
        worker.join()
    return sum(counts) / (time.perf_counter() - started), (time.process_time() - used) / sum(counts) * 1e6


def compare(port: int, threads: int, seconds: float, rounds: int) -> None:
    """Print the medians of all rounds."""
    with Client(f"{HOST}:{port}") as client:

        def gateway(method: str) -> Call:
            other = Etcd3Client(host=HOST, port=port, api_path="/v3/")
            return (lambda key: other.put(key, VALUE)) if method == "put" else other.get

        kinds: dict[tuple[str, str], Callable[[], Call]] = {
            ("puts", "oarlock.sync"): lambda: lambda key: client.put(key, VALUE),
            ("puts", "etcd3gw"): lambda: gateway("put"),
            ("reads", "oarlock.sync"): lambda: client.get,
            ("reads", "etcd3gw"): lambda: gateway("get"),
        }
        found: dict[tuple[str, str], list[tuple[float, float]]] = {kind: [] for kind in kinds}
        for _ in range(rounds):
            for kind, make in kinds.items():
                found[kind].append(measure(make, threads, seconds))
    print(f"{threads} threads, {rounds} rounds, medians")
    for (load, name), results in found.items():
        rate, cpu = (statistics.median(values) for values in zip(*results, strict=True))
        print(f"{load:6} {name:13} {rate:9,.0f} /s  {cpu:9,.0f} µs of the client's CPU per call")


async def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--threads", type=int, default=32)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--etcd", type=Path, metavar="PATH", help="use this etcd program in place of Oarlock")
    options = parser.parse_args()
    program = (str(options.etcd.absolute()), "--log-level", "error") if options.etcd else OARLOCK
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        cluster = await stack.enter_async_context(ProcessCluster(Path(directory), program=program))
        port = cluster.members[0].client_port
        await asyncio.to_thread(compare, port, options.threads, options.seconds, options.rounds)


if __name__ == "__main__":
    asyncio.run(main())
