"""Runs the callers of a load inside a member program: see `harness.members`.

Each caller makes at least one call. A garbage collection or a busy machine can pause a process for longer
than a whole slice, and a slice without calls would have no rate.
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from oarlock.runtime import snapshot_writer


def replica_arguments(settings: str, directory: str, own: str, addresses: str) -> dict[str, Any]:
    """Return the arguments of `Replica` for a member program's command line, and tune the collector."""
    members = addresses.split(",")
    peers = {f"m{number}": f"http://{address}" for number, address in enumerate(members)}
    name = f"m{members.index(own)}"
    arguments = json.loads(settings)
    if threshold := arguments.pop("gc_threshold", None):
        gc.set_threshold(threshold)
    if arguments.pop("snapshots", False):
        # A member that was refused a permit asks again after two election timeouts, which are minutes here.
        snapshot_writer._PERMIT_RETRY_TIMEOUTS = 1.0 / arguments["election_timeout"]
    return {"name": name, "data_dir": directory, "initial_cluster": peers, **arguments}


def blocking_requests(leads: Callable[[], bool]) -> Iterator[tuple[int, float, str]]:
    """Report this member's role, and yield the callers, the seconds and the call of each requested load."""
    role = leads()
    print("leader:", str(role).lower(), flush=True)
    for line in sys.stdin:
        callers, seconds, call = line.strip().split(maxsplit=2)
        if leads() != role:
            sys.exit("the leader has changed")
        yield int(callers), float(seconds), call


async def requests(leads: Callable[[], bool]) -> AsyncIterator[tuple[int, float, str]]:
    """Do the same as `blocking_requests`, while the event loop continues."""
    loop = asyncio.get_running_loop()

    async def ask() -> bool:
        return leads()

    lines = blocking_requests(lambda: asyncio.run_coroutine_threadsafe(ask(), loop).result())
    while request := await asyncio.to_thread(next, lines, None):
        yield request


async def run_tasks(call: Callable[[], Awaitable[object]], callers: int, seconds: float) -> tuple[int, float]:
    """Return the number of completed calls, and the seconds that they took."""
    began = time.monotonic()

    async def call_repeatedly() -> int:
        calls = 0
        while not calls or time.monotonic() < began + seconds:
            await call()
            calls += 1
        return calls

    calls = await asyncio.gather(*(call_repeatedly() for _ in range(callers)))
    return sum(calls), time.monotonic() - began


def run_threads(call: Callable[[], object], callers: int, seconds: float) -> tuple[int, float]:
    """Do the same as `run_tasks`, with a thread for each caller."""
    began = time.monotonic()

    def call_repeatedly(_: int) -> int:
        calls = 0
        while not calls or time.monotonic() < began + seconds:
            call()
            calls += 1
        return calls

    with ThreadPoolExecutor(callers) as threads:
        return sum(threads.map(call_repeatedly, range(callers))), time.monotonic() - began
