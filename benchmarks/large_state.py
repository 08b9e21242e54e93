"""Measure what a class with many records costs three members under load: elections, pauses and memory.

It measures the Oarlock that is installed for an interpreter, beside another release and PySyncObj::

    .venv/bin/python benchmarks/large_state.py [--records 100000 1000000] [--kinds dataclass pydantic]
        [--python PATH] [--previous PATH] [--pysyncobj PATH] [--systems today previous pysyncobj]

Two members each make 50 calls a second. All members take a checksum, and the leader writes a backup. Then the
third member is killed, the leader writes a snapshot, and the third member restarts and catches up from it.

A step is the time between two turns of a member's loop, without full garbage collections. It includes the
time that the member waits for a core, so its CPU time is shown too. The memory is the peak of a member
and its children (see `memory_of`) over its running memory,
for the member with the highest ratio.
"""

import argparse
import json
import math
import mmap
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import product
from pathlib import Path
from typing import Any

from harness.report import machine, print_table

from oarlock.server.processes import PortReservation

MEMBER = Path(__file__).parent / "harness" / "large_state_member.py"
PHASES = ("checksum", "backup", "snapshot", "catch-up")
TITLES = (
    *("system", "records", "kind", "during", "time", "elections", "longest step", "its CPU time"),
    *("longest collection", "slowest call", "running memory", "peak memory"),
)
SAMPLE_SECONDS = 0.25
SECONDS_MAX = 1200


def pss_of(pid: int) -> int:
    """Return the proportional set size of a process and its children, in bytes."""
    total = 0
    with suppress(OSError):
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        total += sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(pss_of(int(each)) for each in children.read_text().split())
    return total


def memory_of(pid: int) -> int:
    """Return `pss_of` a process that has a child, and otherwise its resident size, which is slightly larger.

    Reading the PSS locks the process's address space for tens of milliseconds. A thread that maps memory
    meanwhile waits with the GIL, so the measurement itself would pause a member that is loading a state.
    """
    with suppress(OSError):
        if any(each.read_text() for each in Path(f"/proc/{pid}/task").glob("*/children")):
            return pss_of(pid)
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * mmap.PAGESIZE
    return 0


class Member:
    """The process of one member."""

    def __init__(self, command: list[str]) -> None:
        self._command = command
        self.running_memory = self.peak_memory = 0
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._deadline = threading.Timer(SECONDS_MAX, self.process.kill)
        self._deadline.start()

    def ask(self, *order: Any) -> Any:
        print(json.dumps(order), file=self.process.stdin, flush=True)
        if not (answer := self.process.stdout and self.process.stdout.readline()):
            raise RuntimeError(f"a member has ended, or has taken more than {SECONDS_MAX} s")
        return json.loads(answer)

    def kill(self) -> None:
        self._deadline.cancel()
        self.process.kill()
        self.process.wait()

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.1)


class Cluster:
    """Three members with a full state, of which the first two are under load."""

    def __init__(self, members: list[Member], records: int) -> None:
        self.members = members
        wait_until(self.leader)
        self.leader().ask("fill", records)
        for member in members:
            wait_until(lambda: member.ask("status")["records"] >= records)  # noqa: B023
        members.sort(key=lambda member: not member.ask("status")["leads"])
        for member in members[:2]:
            member.ask("load", records)
        time.sleep(1)
        for member in members:
            member.running_memory = pss_of(member.process.pid)

    def running(self) -> list[Member]:
        return [member for member in self.members if member.is_running]

    def leader(self) -> Any:
        return next((member for member in self.running() if member.ask("status")["leads"]), None)

    def on_leader(self, order: str) -> None:
        while (leader := self.leader()) is None:
            time.sleep(0.1)
        leader.ask(order)

    def checksum(self) -> None:
        self.on_leader("checksum")
        wait_until(lambda: all(member.ask("status")["summed"] for member in self.members))

    def catch_up(self) -> None:
        first, _, third = self.members
        target = first.ask("status")["applied"]
        third.start()
        wait_until(lambda: third.ask("status")["applied"] >= target)
        if not third.ask("status")["has_snapshot"]:
            raise RuntimeError("the follower has caught up without a snapshot")

    def measure(self, phase: str) -> list[str]:
        """Run a phase, and return its columns."""
        if phase == "snapshot":
            self.members[2].kill()
            wait_until(self.leader)
            time.sleep(1)  # Its log falls behind the entries that the leader will keep.
        work = {"checksum": self.checksum, "catch-up": self.catch_up}.get(
            phase, lambda: self.on_leader(phase)
        )
        term, done = self._term(), threading.Event()
        for member in self.running():
            member.ask("meter")
        for member in self.members:
            member.peak_memory = 0
        sampler = threading.Thread(target=self._sample_memory, args=[done])
        sampler.start()
        began = time.monotonic()
        try:
            work()
        finally:
            done.set()
            sampler.join()
        seconds = time.monotonic() - began
        time.sleep(0.5)  # The calls that have waited return.
        meters = [member.ask("meter") for member in self.running()]
        longest = [max(each[name] for each in meters) for name in ("step", "step_cpu", "collection", "call")]
        fullest = max(self.members, key=lambda member: member.peak_memory / member.running_memory)
        return [
            f"{seconds:.1f} s",
            str(self._term() - term),
            *(f"{math.ceil(each * 1000):,} ms" for each in longest),
            f"{fullest.running_memory >> 20:,} MiB",
            f"{fullest.peak_memory / fullest.running_memory:.2f} times",
        ]

    def _term(self) -> int:
        return int(max(member.ask("status")["term"] for member in self.running()))

    def _sample_memory(self, done: threading.Event) -> None:
        is_last = False
        while not is_last:
            is_last = done.wait(SAMPLE_SECONDS)
            for member in self.running():
                member.peak_memory = max(member.peak_memory, memory_of(member.process.pid))


def run(python: str, system: str, records: int, kind: str, phases: list[str]) -> Iterator[list[str]]:
    """Yield the rows of one cluster."""
    library = "pysyncobj" if system == "pysyncobj" else "oarlock"
    with tempfile.TemporaryDirectory() as directory, closing(PortReservation()) as reservation:
        ports = ",".join(f"{name}={reservation.take()}" for name in "abc")
        members = [
            Member([python, "-P", str(MEMBER), library, kind, name, directory, ports]) for name in "abc"
        ]
        try:
            cluster = Cluster(members, records)
            for phase in PHASES if library == "oarlock" else PHASES[2:]:
                if phase in phases or (phase == "snapshot" and "catch-up" in phases):
                    yield [system, f"{records:,}", kind, phase, *cluster.measure(phase)]
        finally:
            for member in members:
                member.kill()


def has_pysyncobj(python: str) -> bool:
    return subprocess.run([python, "-c", "import pysyncobj"], capture_output=True).returncode == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    kinds, systems = ["dataclass", "pydantic"], ["today", "previous", "pysyncobj"]
    parser.add_argument("--records", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--kinds", nargs="+", choices=kinds, default=kinds)
    parser.add_argument("--systems", nargs="+", choices=systems, default=systems)
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES)
    parser.add_argument("--python", default=sys.executable, help="the interpreter with today's Oarlock")
    parser.add_argument("--previous", help="an interpreter with the previous release")
    parser.add_argument("--pysyncobj", help="an interpreter with PySyncObj, if --python does not have it")
    options = parser.parse_args()
    rival = options.pysyncobj or (options.python if has_pysyncobj(options.python) else None)
    pythons = {"today": options.python, "previous": options.previous, "pysyncobj": rival}
    print(machine())
    rows = []
    for records, kind, system in product(options.records, options.kinds, options.systems):
        if (python := pythons[system]) is None:
            continue
        try:
            for row in run(python, system, records, kind, options.phases):
                print(", ".join(row), file=sys.stderr, flush=True)
                rows.append(row)
        except (RuntimeError, OSError) as error:
            print(f"{system}, {records:,} records, {kind}: {error}", file=sys.stderr)
    print_table(TITLES, rows)


if __name__ == "__main__":
    main()
