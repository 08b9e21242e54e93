"""Measure three ready members with many names or a long backlog: the cost of calls, and of snapshots.

It fails if a call costs over 1.5 times as much as at a tenth of the size, or if a snapshot ends a term::

    .venv/bin/python benchmarks/named_structures.py [--names 10000] [--items 1000000]
"""

import argparse
import asyncio
import json
import logging
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, closing
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

import oarlock
from oarlock.library.named.state.structures import Structures
from oarlock.node.process import run_process, supervise
from oarlock.ready.member import ReadyMember
from oarlock.server.processes import HOST, PortReservation

TICK = 0.005
CALLERS, FILLERS = 16, 500
ROUNDS, TURNS = 7, 480
SNAPSHOTS = 2
RATIO_MAX = 1.5


async def serve(name: str, data_dir: str, peers: str, url: str, machine: type = Structures) -> int:
    """Run the member of `oarlock replica serve`, and answer each line of input with its measurements."""
    arguments = {"name": name, "data_dir": data_dir, "initial_cluster": peers, "serve": url}
    member, loop, longest = ReadyMember(machine, arguments), asyncio.get_running_loop(), [0.0, 0.0]

    def tick(wall: float, cpu: float) -> None:
        now = time.monotonic(), time.thread_time()
        longest[:] = max(longest[0], now[0] - wall - TICK), max(longest[1], now[1] - cpu)
        loop.call_later(TICK, tick, *now)

    async def answer(line: str) -> None:
        while not hasattr(member, "replica"):  # noqa: ASYNC110
            await asyncio.sleep(TICK)
        size = (await member.replica.write_snapshot()).size if line == "snapshot\n" else 0
        print(json.dumps([time.process_time(), member.replica.raft.term, *longest, size]), flush=True)
        longest[:] = 0.0, 0.0

    def listen() -> None:
        for line in sys.stdin:
            asyncio.run_coroutine_threadsafe(answer(line), loop).result()
        os._exit(0)

    tick(time.monotonic(), time.thread_time())
    threading.Thread(target=listen, daemon=True).start()
    return await supervise(member, name, "", logging.getLogger("oarlock"))


class Cluster:
    """Three members with default settings, and a client that fills and uses them."""

    def __init__(self, stack: ExitStack, names: int, items: int, program: str = __file__) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        ports = stack.enter_context(closing(PortReservation()))
        peers = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in "abc")
        urls = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.members: list[Any] = [
            stack.enter_context(
                subprocess.Popen(
                    [sys.executable, program, "serve", name, directory / name, peers, url], **pipes
                )
            )
            for name, url in urls.items()
        ]
        self.urls = list(urls.values())
        self.client = oarlock.connect(self.urls, request_timeout=120)
        self.names, self.items, self._turns = names, items, count()

    async def ask(self, line: str = "") -> list[list[float]]:
        """Return by member: CPU time, term, longest pause, its CPU time on the loop, size of the snapshot."""
        for each in self.members:
            print(line, file=each.stdin, flush=True)
        return [json.loads(await asyncio.to_thread(each.stdout.readline)) for each in self.members]

    async def fill(self) -> None:
        await repeat(self.names, FILLERS, self.turn)
        await repeat(self.items, FILLERS, lambda: self.client.queue("0", str).put("ann@example.org"))

    async def turn(self) -> None:
        """Make three calls on the next structure, which keep its size."""
        name = str(number := next(self._turns) % self.names)
        if number % 2:
            await (flags := self.client.dict(name, int)).set("key", number, ttl=3600)
            await flags.setdefault("other", number)
            await flags.get("key")
        else:
            await (queue := self.client.queue(name, str)).put("ann@example.org")
            async with queue.take():
                pass

    async def cost(self) -> float:
        """Return the CPU time of the three members per call, in microseconds."""
        before = await self.ask()
        await repeat(TURNS, CALLERS, self.turn)
        return sum(new[0] - old[0] for old, new in zip(before, await self.ask(), strict=True)) / TURNS / 3e-6

    async def snapshots(self) -> list[list[float]]:
        """Have all members write snapshots at once, under load."""
        await self.ask()
        found = []
        for _ in range(SNAPSHOTS):
            writing = asyncio.create_task(self.ask("snapshot"))
            while not writing.done():
                await repeat(CALLERS, CALLERS, self.turn)
            found += writing.result()
        return found + await self.ask()


async def repeat(times: int, callers: int, call: Callable[[], Awaitable[object]]) -> None:
    left = iter(range(times))

    async def caller() -> None:
        for _ in left:
            await call()

    await asyncio.gather(*(caller() for _ in range(callers)))


async def compare(label: str, names: int, items: int) -> bool:
    """Alternate between a cluster of this size and one of a tenth, so that noise affects both alike."""
    with ExitStack() as stack:
        small, large = Cluster(stack, max(1, names // 10), items // 10), Cluster(stack, names, items)
        async with AsyncExitStack() as clients:
            for each in (small, large):
                await clients.enter_async_context(each.client)
                await each.turn()
            first = max(each[1] for each in await large.ask())
            for each in (small, large):
                await each.fill()
            rounds = [(await small.cost(), await large.cost()) for _ in range(ROUNDS)]
            before = max(each[1] for each in await large.ask())
            _, after, pause, busy, size = map(max, zip(*await large.snapshots(), strict=True))
    tenth, whole = map(median, zip(*rounds, strict=True))
    print(
        f"{label}: {whole:.0f} µs of CPU per call, {tenth:.0f} µs at a tenth, ratio {whole / tenth:.2f}\n"
        f"  {3 * SNAPSHOTS} snapshots of {size / 1e6:.1f} MB: longest pause {pause * 1000:.0f} ms, "
        f"{busy * 1000:.0f} ms in CPU time of the loop's thread\n"
        f"  term {first} when empty, {before} before the snapshots, {after} after them",
        flush=True,
    )
    return whole <= RATIO_MAX * tenth and before == after


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--names", type=int, default=10_000, help="0 skips this part")
    parser.add_argument("--items", type=int, default=1_000_000, help="0 skips this part")
    options = parser.parse_args()
    sizes = {f"{options.names:,} names": (options.names, 0), f"{options.items:,} items": (1, options.items)}
    passed = [
        asyncio.run(compare(label, *size)) for label, size in sizes.items() if not label.startswith("0")
    ]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(run_process(serve(*sys.argv[2:]), "ERROR") if sys.argv[1:2] == ["serve"] else main())
