"""Compare commands of a replicated object with those of PySyncObj: the same class in three processes each.

The leader's process calls a method in a loop, with many calls in flight. Oarlock fsyncs each command on a
majority before it responds. PySyncObj keeps it in memory, as it does by default. PySyncObj has to be
installed::

    .venv/bin/pip install pysyncobj
    .venv/bin/python benchmarks/library_calls.py [--seconds 5] [--rounds 3] [--under-way 100 1000]
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import uvloop
from harness.meters import cpu_seconds

import oarlock
from oarlock.server.processes import HOST, PortReservation

LIBRARIES = ("oarlock", "oarlock on uvloop", "pysyncobj")
NAMES = "abc"
PATIENCE = 60.0


class Counter(oarlock.StateMachine):
    """The object that Oarlock replicates."""

    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, number: int) -> int:
        self.value += number
        return self.value

    def snapshot(self) -> int:  # PySyncObj compacts its log, too
        return self.value

    def restore(self, value: int) -> None:
        self.value = value


async def run_oarlock(name: str, ports: list[int], directory: str, seconds: float, under_way: int) -> None:
    """Run one member of Oarlock. On request, the leader runs the load and prints the number of results."""
    peers = {each: f"http://{HOST}:{port}" for each, port in zip(NAMES, ports, strict=True)}
    counter = Counter()
    async with oarlock.Replica(counter, name=name, data_dir=directory, initial_cluster=peers) as replica:
        await replica.wait_for_leader(PATIENCE)
        print("ready", flush=True)
        while await asyncio.to_thread(sys.stdin.readline):
            answers = 0

            async def call(end: float) -> None:
                nonlocal answers
                while time.monotonic() < end:
                    await replica.submit(Counter.add, 1)
                    answers += 1

            if replica.is_leader:
                end = time.monotonic() + seconds
                await asyncio.gather(*(call(end) for _ in range(under_way)))
            print(answers, flush=True)


def run_pysyncobj(name: str, ports: list[int], seconds: float, under_way: int) -> None:
    """Do the same as `run_oarlock` with PySyncObj."""
    from pysyncobj import SyncObj, replicated

    class Replicated(SyncObj):  # type: ignore[misc]
        def __init__(self, own: str, others: list[str]) -> None:
            super().__init__(own, others)
            self.value = 0

        @replicated  # type: ignore[untyped-decorator]
        def add(self, number: int) -> int:
            self.value += number
            return self.value

    addresses = dict(zip(NAMES, [f"{HOST}:{port}" for port in ports], strict=True))
    own = addresses.pop(name)
    counter = Replicated(own, list(addresses.values()))
    while not counter.isReady():
        time.sleep(0.05)
    print("ready", flush=True)
    for _ in sys.stdin:
        print(call_pysyncobj(counter, seconds, under_way) if counter._isLeader() else 0, flush=True)


def call_pysyncobj(counter: Any, seconds: float, under_way: int) -> int:
    """Return the number of completed calls. Each completion triggers the next call."""
    answers = 0
    end = time.monotonic() + seconds
    idle = threading.Semaphore(0)

    def answered(_: object, error: object) -> None:
        nonlocal answers
        answers += not error
        if time.monotonic() < end:
            counter.add(1, callback=answered)
        else:
            idle.release()

    for _ in range(under_way):
        counter.add(1, callback=answered)
    for _ in range(under_way):
        idle.acquire()
    return answers


def measure(library: str, seconds: float, under_way: int) -> tuple[float, float]:
    """Return the calls per second, and the CPU time of all processes per call in microseconds."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-bench-")))
        reservation = PortReservation()
        ports = [str(reservation.take()) for _ in NAMES]
        reservation.close()  # PySyncObj binds all addresses, including the one that reserves the port
        members = []
        for name in NAMES:
            arguments = [library, name, ",".join(ports), str(directory / name), str(seconds), str(under_way)]
            member = subprocess.Popen(
                [sys.executable, __file__, "--member", *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.callback(member.wait)
            stack.callback(member.kill)
            members.append(member)
        results = []
        for command in ("", "warm up\n", "measure\n"):
            before = sum(cpu_seconds(member.pid) for member in members)
            for member in members:
                assert member.stdin is not None
                member.stdin.write(command)
                member.stdin.flush()
            results = [member.stdout.readline().strip() for member in members if member.stdout]
        answers = sum(map(int, results))
        used = sum(cpu_seconds(member.pid) for member in members) - before
        return answers / seconds, used / max(answers, 1) * 1e6


def compare(under_way: int, seconds: float, rounds: int) -> None:
    """Measure the libraries alternately, and print the medians."""
    found = [{library: measure(library, seconds, under_way) for library in LIBRARIES} for _ in range(rounds)]
    theirs = statistics.median(each["pysyncobj"][0] for each in found)
    for library in LIBRARIES:
        rate, used = map(statistics.median, zip(*(each[library] for each in found), strict=True))
        print(
            f"{under_way:5,} under way, {library:18}{rate:9,.0f} calls/s {rate / max(theirs, 1):6.1f} ×"
            f"{used:9.1f} µs of all processes per call",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--under-way",
        type=int,
        nargs="+",
        default=[1, 100, 500, 1000, 10_000],
        help="numbers of concurrent calls",
    )
    parser.add_argument("--member", nargs=6, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.member:
        library, name, listed, directory, seconds, under_way = options.member
        ports = [int(port) for port in listed.split(",")]
        if library != "pysyncobj":
            run = asyncio.run if library == "oarlock" else uvloop.run
            run(run_oarlock(name, ports, directory, float(seconds), int(under_way)))
        else:
            run_pysyncobj(name, ports, float(seconds), int(under_way))
        return
    for under_way in options.under_way:
        compare(under_way, options.seconds, options.rounds)


if __name__ == "__main__":
    main()
