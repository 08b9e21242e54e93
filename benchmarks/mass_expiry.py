"""Let many keys expire together on three ready members, while another client keeps calling.

It fails if a term ends, or if a call takes 250 ms::

    .venv/bin/python benchmarks/mass_expiry.py [--keys 1000000]
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import Any

from named_structures import Cluster, serve

import oarlock
from oarlock.library.named.state.structures import Structures
from oarlock.node.process import run_process

CALL_SECONDS_MAX = 0.25
BATCH_KEYS = 2000
TRIAL_KEYS = 50_000
"""How many keys are written to estimate how long the others will take."""
MARGIN = 2.5
BEFORE_SECONDS = 2.0
REMOVED_PER_SECOND = 50_000
"""A low estimate of how quickly a member frees the keys. The calls continue until it has."""


class Fillable(Structures):
    """The state machine of a ready member, with commands that give many keys the very same deadline."""

    @oarlock.command
    def time(self) -> float:
        return oarlock.now()

    @oarlock.command
    def fill(self, name: str, first: int, end: int, until: float) -> None:
        for number in range(first, end):
            self.counter_add(name, f"key {number}", 1, max(until - oarlock.now(), 0.001))


async def fill(client: Any, name: str, keys: int, seconds: float) -> float:
    """Add keys that expire in some seconds, and return that moment on this process's clock."""
    due, until = time.monotonic() + seconds, await client.submit(Fillable.time) + seconds
    for first in range(0, keys, BATCH_KEYS):
        await client.submit(Fillable.fill, name, first, min(first + BATCH_KEYS, keys), until)
    return due


async def estimate(client: Any, keys: int) -> float:
    """Return the seconds within which this many keys can be written."""
    await client.submit(Fillable.time)
    began = time.monotonic()
    await fill(client, "trial", TRIAL_KEYS, 3600)
    seconds = time.monotonic() - began
    await client.delete("trial")
    return MARGIN * seconds * keys / TRIAL_KEYS + 2 * BEFORE_SECONDS


async def keep_calling(client: Any, until: float) -> tuple[dict[str, list[float]], list[int]]:
    """Return the durations of the calls by kind, and the sizes of the expiring counter."""
    hits, flags, sizes = client.counter("hits"), client.dict("flags", int), []

    async def size() -> None:
        sizes.append(await hits.size())

    calls: dict[str, Callable[[], Awaitable[object]]] = {
        "add, on the expiring counter": lambda: hits.add("key 0"),
        "get, on the expiring counter": lambda: hits.get("key 1"),
        "size, on the expiring counter": size,
        "set, on another structure": lambda: flags.set("flag", 1),
        "get, on another structure": lambda: flags.get("flag"),
    }
    durations: dict[str, list[float]] = {name: [] for name in calls}
    while time.monotonic() < until:
        for name, call in calls.items():
            began = time.monotonic()
            await call()
            durations[name].append(time.monotonic() - began)
    return durations, sizes


async def measure(keys: int, seconds: float | None) -> bool:
    with ExitStack() as stack:
        cluster = Cluster(stack, 0, 0, __file__)
        filler, other = (oarlock.connect(Fillable, cluster.urls, request_timeout=120) for _ in range(2))
        async with filler, other:
            seconds = seconds or await estimate(filler, keys)
            print(f"writing {keys:,} keys, which expire in {seconds:.0f} s", flush=True)
            await other.dict("flags", int).set("flag", 0)
            due = await fill(filler, "hits", keys, seconds)
            if (spare := due - BEFORE_SECONDS - time.monotonic()) < 0:
                sys.exit(f"writing took {-spare:.0f} s too long: pass a higher value for --seconds")
            await asyncio.sleep(spare)
            before = max(each[1] for each in await cluster.ask())
            durations, sizes = await keep_calling(other, due + BEFORE_SECONDS + keys / REMOVED_PER_SECOND)
            _, after, pause, busy, _ = map(max, zip(*await cluster.ask(), strict=True))
    if sizes[0] != keys or sizes[-1] > 1:
        sys.exit(f"the counter went from {sizes[0]:,} to {sizes[-1]:,} keys, so the run does not count")
    longest = max(map(max, durations.values()))
    for name, each in durations.items():
        print(f"{name}: {len(each):,} calls, the longest {max(each) * 1000:.0f} ms")
    print(
        f"new terms: {after - before}; longest call: {longest * 1000:.0f} ms\n"
        f"longest pause of a member: {pause * 1000:.0f} ms, {busy * 1000:.0f} ms in CPU time of its loop"
    )
    return before == after and longest < CALL_SECONDS_MAX


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument(
        "--seconds", type=float, help="when the keys expire; by default, soon after they are written"
    )
    options = parser.parse_args()
    return 0 if asyncio.run(measure(options.keys, options.seconds)) else 1


if __name__ == "__main__":
    is_member = sys.argv[1:2] == ["serve"]
    sys.exit(run_process(serve(*sys.argv[2:], Fillable), "ERROR") if is_member else main())
