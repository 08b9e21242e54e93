#!/usr/bin/env python3
"""Measure what a put costs with many watches, compared with etcd: latency of the events and CPU time.

Each program runs one member, which gets one put at a time. In half of the rows, the watches are on unrelated
keys.

Usage: python benchmarks/watch_fanout.py [--etcd PATH] [--watches N] [--puts N]
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from pathlib import Path

import uvloop
from harness.meters import cpu_seconds

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, ClientStream
from oarlock.server.processes import OARLOCK, ProcessCluster

CONNECTIONS = 10
VALUE = bytes(256)


class Audience:
    """Many streams with one watch each. Messages are counted but not decoded, to keep the client cheap."""

    def __init__(self, channels: list[Channel]) -> None:
        self._channels = channels
        self._tasks: list[asyncio.Task[None]] = []
        self._heard = 0
        self._expected = 0
        self._all = asyncio.Event()

    async def begin(self, requests: list[rpc_pb2.WatchCreateRequest]) -> None:
        for number, request in enumerate(requests):
            stream = self._channels[number % len(self._channels)].stream("/etcdserverpb.Watch/Watch")
            await stream.send(rpc_pb2.WatchRequest(create_request=request).SerializeToString())
            await stream.receive()
            self._tasks.append(asyncio.create_task(self._count(stream)))

    async def _count(self, stream: ClientStream) -> None:
        async for _ in stream.messages():
            self._heard += 1
            if self._heard == self._expected:
                self._all.set()

    async def wait_for_events(self, put: bytes, count: int) -> float:
        """Return the seconds from a put until `count` watches have received its event."""
        self._expected = self._heard + count
        self._all.clear()
        start = time.perf_counter()
        await self._channels[0].unary("/etcdserverpb.KV/Put", put)
        if count:
            await self._all.wait()
        return time.perf_counter() - start

    async def leave(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def measure(program: tuple[str, ...], watches: int, puts: int, *, concerned: bool) -> str:
    request = rpc_pb2.PutRequest(key=b"jobs/0", value=VALUE).SerializeToString()
    prefixes = [b"jobs/" if concerned else b"users/%06d/" % number for number in range(watches)]
    with tempfile.TemporaryDirectory() as directory:
        async with ProcessCluster(Path(directory), size=1, program=program) as cluster:
            member = cluster.members[0]
            channels = [Channel("127.0.0.1", member.client_port) for _ in range(CONNECTIONS)]
            for channel in channels:
                await channel.connect()
            audience = Audience(channels)
            await audience.begin(
                [rpc_pb2.WatchCreateRequest(key=key, range_end=key[:-1] + b"0") for key in prefixes]
            )
            count = watches if concerned else 0
            await audience.wait_for_events(request, count)
            before = cpu_seconds(member.pid)
            times = [await audience.wait_for_events(request, count) for _ in range(puts)]
            cpu = (cpu_seconds(member.pid) - before) / puts
            await audience.leave()
            for channel in channels:
                await channel.close()
    return f"{statistics.median(times) * 1e3:8.2f} ms {cpu * 1e3:8.2f} ms CPU"


async def run(options: argparse.Namespace) -> None:
    programs = {"oarlock": OARLOCK}
    if options.etcd:
        programs["etcd"] = (options.etcd, "--log-level", "error")
    for watches in (0, 1, options.watches):
        for concerned in (True, False):
            for name, program in programs.items():
                result = await measure(program, watches, options.puts, concerned=concerned)
                what = "that hear of it" if concerned else "of other prefixes"
                print(f"{name:8} {watches:6} watches {what:18} {result}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--etcd", help="path of the etcd binary to compare with")
    parser.add_argument("--watches", type=int, default=1000)
    parser.add_argument("--puts", type=int, default=200)
    uvloop.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
