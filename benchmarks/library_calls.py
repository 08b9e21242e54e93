"""Compare the library with hashicorp/raft and PySyncObj: a state machine in three processes, over TCP.

Concurrent callers in the leader's process increment a counter in a loop, or place orders, which every member
decodes and stores. Oarlock and hashicorp/raft fsync each command on a majority before they respond, whereas
PySyncObj keeps its log in memory. Each peer runs with its default settings and with tuned ones, and the
fastest result counts. The first run builds library_member.go from Debian's packages.

    .venv/bin/python benchmarks/library_calls.py
    .venv/bin/python benchmarks/library_calls.py --pysyncobj --callers 1 100 1000
    .venv/bin/python benchmarks/library_calls.py --load pydantic --callers 100 1000
    .venv/bin/python benchmarks/library_calls.py --callers 100 --rounds 1 --checkout ../before
    .venv/bin/python benchmarks/library_calls.py --no-hashicorp --previous ../before/.venv/bin/python
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import math
import sys
import tempfile
from asyncio.subprocess import PIPE, Process
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from harness import peers
from harness.long_runs import run_through_snapshot
from harness.meters import cpu_seconds
from harness.report import machine, print_table, ratio_of_rounds, rounded, run_benchmark, warn_if_unoptimized
from harness.systems import checkout, executable, in_checkout, in_turn

from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT, PortReservation

MEMBER = (sys.executable, str(Path(__file__).with_name("library_member.py")))
WARM_UP_SECONDS = 0.3
PREVIOUS = "previous"
HASHICORP, BATCHING = "hashicorp/raft", "hashicorp/raft, large batches"
PYSYNCOBJ = {
    "PySyncObj": "pysyncobj",
    "PySyncObj, no batches": "pysyncobj-unbatched",
    "PySyncObj, every 1 ms": "pysyncobj-1ms",
    "PySyncObj, every 0.1 ms": "pysyncobj-0.1ms",
}
PEERS = {HASHICORP: (HASHICORP, BATCHING), "PySyncObj": tuple(PYSYNCOBJ)}
"""The programs of each peer, which differ in their settings."""


class Result(NamedTuple):
    rate: float
    cpu: float
    """CPU time of all three processes per call, in microseconds."""


Rounds = dict[tuple[str, int], list[Result]]
"""The result of each round, by program and number of callers."""


async def measure(
    program: Sequence[str], loads: Sequence[int], seconds: float, snapshots: bool
) -> dict[int, Result]:
    """Start a new cluster, and return its result for each number of callers in `loads`."""
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="oarlock-bench-", dir=peers.data_directory())
        )
        # PySyncObj binds all addresses, so the ports cannot stay reserved.
        with closing(PortReservation()) as ports:
            addresses = [f"{HOST}:{ports.take()}" for _ in range(3)]
        members = []
        for number, address in enumerate(addresses):
            command = (*program, f"{directory}/{number}", address, ",".join(addresses))
            members.append(await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE))
        stack.push_async_callback(_kill, members)
        leaders = [member for member in members if await _read(member, TIMEOUT) == "leader: true"]
        if len(leaders) != 1:
            raise OarlockError("the leader changed while the cluster was starting")
        results = {}
        for callers in loads:
            run = partial(_load, leaders[0], callers)
            await run(WARM_UP_SECONDS)
            started = sum(cpu_seconds(member.pid) for member in members)
            # A single caller would take minutes to cause a snapshot.
            if snapshots and callers > 1:
                calls, elapsed = await run_through_snapshot(run, seconds, Path(directory))
            else:
                calls, elapsed = await run(seconds)
            used = sum(cpu_seconds(member.pid) for member in members) - started
            results[callers] = Result(calls / elapsed, used / calls * 1e6)
        return results


async def _load(leader: Process, callers: int, seconds: float) -> tuple[int, float]:
    assert leader.stdin
    leader.stdin.write(f"{callers} {seconds}\n".encode())
    calls, growth, elapsed = map(float, (await _read(leader, seconds + TIMEOUT)).split())
    if not calls or calls != growth:
        raise OarlockError(f"{calls:,.0f} calls succeeded, and the counter grew by {growth:,.0f}")
    return int(calls), elapsed


async def _read(member: Process, timeout: float) -> str:
    assert member.stdout
    try:
        line = await asyncio.wait_for(member.stdout.readline(), timeout)
    except TimeoutError:
        raise OarlockError(f"a member did not respond in {timeout:.0f} s") from None
    if not line:
        raise OarlockError("a member has exited; see its output above")
    return line.decode().strip()


async def _kill(members: Sequence[Process]) -> None:
    for member in members:
        with suppress(ProcessLookupError):
            member.kill()
    for member in members:
        await member.wait()


async def compare(
    programs: dict[str, tuple[str, ...]], loads: Sequence[int], seconds: float, rounds: int, snapshots: bool
) -> Rounds:
    """Measure the programs in turn."""
    results = defaultdict(list)
    for number in range(rounds):
        print(f"round {number + 1} of {rounds}", file=sys.stderr)
        for name in in_turn(list(programs), number):
            for callers, result in (await measure(programs[name], loads, seconds, snapshots)).items():
                print(f"  {name}, {callers:,}: {result.rate:,.0f} /s, {result.cpu:,.1f} µs", file=sys.stderr)
                results[name, callers].append(result)
    return results


def show(results: Rounds, names: list[str], ours: list[str], loads: list[int]) -> None:
    """Print the tables, with the ratios to the previous release and to the fastest program of each peer."""
    measured = [peer for peer in PEERS if peer in names]
    for heading, field, unit in (
        ("callers: rate", "rate", "/s"),
        ("callers: CPU time per call", "cpu", "µs"),
    ):
        rows = []
        for callers in loads:
            values = {name: [getattr(each, field) for each in results[name, callers]] for name in names}
            row = [f"{callers:,}", *(rounded(median(value), unit) for value in values.values())]
            if PREVIOUS in names:
                row.append(ratio_of_rounds(values["Oarlock"], values[PREVIOUS]))
            for peer in measured:
                _, fastest = max(
                    (median(each.rate for each in results[name, callers]), name) for name in PEERS[peer]
                )
                row += [ratio_of_rounds(values[name], values[fastest]) for name in ours]
            rows.append(row)
        ratios = [f"Oarlock / {PREVIOUS}"] if PREVIOUS in names else []
        ratios += [f"{name} / fastest {peer}" for peer in measured for name in ours]
        print_table([heading, *names, *ratios], rows)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add(
        "--load",
        choices=("counter", "dataclass", "pydantic"),
        default="counter",
        help="increment a counter (default), or place orders that have this kind of class",
    )
    add("--callers", type=int, nargs="+", default=[1, 100, 1000, 10_000], help="numbers of callers")
    add("--seconds", type=float, default=2.0, help="duration of each load (default: 2)")
    add(
        "--snapshots",
        action="store_true",
        help="prolong concurrent loads until each member has a new snapshot",
    )
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    add("--checkout", type=checkout, action="append", default=[], help="also measure this checkout")
    add(
        "--previous", type=executable, metavar="PYTHON", help="also measure the release that it has installed"
    )
    add("--hashicorp", type=executable, help="the executable of library_member.go (default: build it)")
    add("--no-hashicorp", action="store_true", help="do not measure hashicorp/raft")
    add("--uvloop", action="store_true", help="also measure Oarlock on uvloop")
    add("--pysyncobj", action="store_true", help="also measure PySyncObj, which keeps its log in memory")
    options = parser.parse_args()
    if min(options.rounds, *options.callers) < 1 or not 0 < options.seconds < math.inf:
        parser.error("--callers, --seconds and --rounds must be positive")
    if options.pysyncobj and options.load != "counter":
        parser.error("--pysyncobj needs --load counter")
    if options.pysyncobj and not importlib.util.find_spec("pysyncobj"):
        parser.error(f"PySyncObj is not installed: {sys.executable} -m pip install pysyncobj")
    warn_if_unoptimized()
    programs = {"Oarlock": (*MEMBER, "asyncio")}
    for directory in options.checkout:
        if directory.name in programs:
            parser.error("each checkout needs a distinct directory name, which becomes its column's title")
        programs[directory.name] = in_checkout(directory, programs["Oarlock"])
    if options.previous:
        programs[PREVIOUS] = (str(options.previous), *programs["Oarlock"][1:])
    ours = list(programs)
    if options.uvloop:
        programs["Oarlock on uvloop"] = (*MEMBER, "uvloop")
    if not options.no_hashicorp:
        member = str(options.hashicorp or peers.hashicorp_raft())
        programs |= {HASHICORP: (member, "default"), BATCHING: (member, "batching")}
    if options.pysyncobj:
        programs |= {name: (*MEMBER, variant) for name, variant in PYSYNCOBJ.items()}
    programs = {name: (*command, options.load) for name, command in programs.items()}
    results = asyncio.run(
        compare(programs, options.callers, options.seconds, options.rounds, options.snapshots)
    )
    print(f"\n{machine()}; load: {options.load}; rounds: {options.rounds}")
    show(results, list(programs), ours, options.callers)


if __name__ == "__main__":
    run_benchmark(main)
