"""A replicated counter on Oarlock or PySyncObj: one of the three processes of library_calls.py.

    library_member.py asyncio|uvloop|pysyncobj DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...

Once a leader is elected, each member prints ``leader: true`` or ``leader: false``. For each input line
``CALLERS SECONDS``, the leader then runs a load, and prints the number of completed calls, the growth of the
counter, and the elapsed seconds. The member exits at the end of its input.

This script uses only Oarlock's public API, so that it also runs with other checkouts.
"""

from __future__ import annotations

import asyncio
import queue
import sys
import time
from typing import Any

import uvloop

import oarlock

ELECTION_TIMEOUT = 60.0


class Counter(oarlock.StateMachine):
    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, number: int) -> int:
        self.value += number
        return self.value

    def snapshot(self) -> int:
        return self.value

    def restore(self, value: int) -> None:
        self.value = value


async def run_oarlock(directory: str, own: str, addresses: list[str]) -> None:
    peers = {f"m{number}": f"http://{address}" for number, address in enumerate(addresses)}
    name = f"m{addresses.index(own)}"
    async with oarlock.Replica(Counter(), name=name, data_dir=directory, initial_cluster=peers) as replica:

        async def call_until(end: float) -> int:
            calls = 0
            while time.monotonic() < end:
                await replica.submit(Counter.add, 1)
                calls += 1
            return calls

        await replica.wait_for_leader(ELECTION_TIMEOUT)
        print("leader:", str(replica.is_leader).lower(), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            callers, seconds = line.split()
            before = await replica.submit(Counter.add, 0)
            started = time.monotonic()
            calls = await asyncio.gather(*(call_until(started + float(seconds)) for _ in range(int(callers))))
            elapsed = time.monotonic() - started
            print(sum(calls), await replica.submit(Counter.add, 0) - before, elapsed, flush=True)


def run_pysyncobj(own: str, addresses: list[str]) -> None:
    from pysyncobj import SyncObj, replicated

    class Replicated(SyncObj):
        def __init__(self) -> None:
            super().__init__(own, [address for address in addresses if address != own])
            self.value = 0

        @replicated
        def add(self, number: int) -> int:
            self.value += number
            return self.value

    counter = Replicated()
    while not counter.isReady():
        time.sleep(0.05)
    print("leader:", str(counter._isLeader()).lower(), flush=True)
    for line in sys.stdin:
        callers, seconds = line.split()
        before, started = counter.value, time.monotonic()
        calls = call_pysyncobj(counter, int(callers), started + float(seconds))
        print(calls, counter.value - before, time.monotonic() - started, flush=True)


def call_pysyncobj(counter: Any, callers: int, end: float) -> int:
    """Return the number of successful calls. Each completion triggers the next call."""
    calls = 0
    finished: queue.SimpleQueue[None] = queue.SimpleQueue()

    def completed(_: object, error: object) -> None:
        nonlocal calls
        calls += not error
        if time.monotonic() < end:
            counter.add(1, callback=completed)
        else:
            finished.put(None)

    for _ in range(callers):
        counter.add(1, callback=completed)
    for _ in range(callers):
        finished.get()
    return calls


def main(variant: str, directory: str, own: str, addresses: str) -> None:
    if variant == "pysyncobj":
        run_pysyncobj(own, addresses.split(","))
    else:
        run = uvloop.run if variant == "uvloop" else asyncio.run
        run(run_oarlock(directory, own, addresses.split(",")))


if __name__ == "__main__":
    main(*sys.argv[1:])
