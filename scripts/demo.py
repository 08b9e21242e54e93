"""Run examples/box_office.py in three processes, kill them under load, and verify every ticket.

Usage: make demo, or python scripts/demo.py
"""

import argparse
import asyncio
import itertools
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from oarlock.server.processes import HOST, PortReservation

ROOT = Path(__file__).resolve().parent.parent
PROGRAM = ROOT / "examples/box_office.py"
NAMES = ("a", "b", "c")
CALLERS = 10
"""The number of requests that each member has to answer at any time."""
PATIENCE = 90
"""Seconds after which a step has failed. It allows for a very busy machine."""
LINE_BYTES_MAX = 1 << 28
"""The list of all buyers is one line."""


class DemoFailed(Exception):
    pass


class Cluster:
    """The three processes, their load, and everything that they have answered."""

    def __init__(self, directory: Path, peers: list[str]) -> None:
        self.directory, self.peers = directory, peers
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        self.readers: dict[str, asyncio.Task[None]] = {}
        self.customers = (f"customer{number}" for number in itertools.count(1))
        self.is_selling = True
        self.leader = ""
        self.tickets: dict[str, int] = {}
        """The acknowledged sales, by buyer."""
        self.sales = Counter[str]()
        """The number of acknowledged sales, by member."""
        self.unanswered = Counter[str]()
        self.buyers: dict[str, list[str]] = {}
        """The final state, by member."""

    async def start(self, *names: str) -> None:
        for name in names:
            with (self.directory / f"{name}.log").open("ab") as log:
                self.processes[name] = await asyncio.create_subprocess_exec(
                    *(sys.executable, PROGRAM, name, *self.peers),
                    cwd=self.directory,
                    stdin=asyncio.subprocess.PIPE,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=log,
                    limit=LINE_BYTES_MAX,
                    # Ctrl-C must only reach this script. The first is for Unix, and the second for Windows.
                    start_new_session=True,
                    creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
                )
            self.readers[name] = asyncio.create_task(self.read(name, self.processes[name].stdout))
            self.unanswered[name] = 0
            for _ in range(CALLERS):
                self.ask(name, next(self.customers))

    async def kill(self, *names: str) -> None:
        killed = [self.processes.pop(name) for name in names]
        for process in killed:
            with suppress(ProcessLookupError):
                process.kill()
        for name, process in zip(names, killed, strict=True):
            await self.readers.pop(name)  # What a process has printed before it died counts, too.
            await process.wait()

    def print_logs(self) -> None:
        for log in sorted(self.directory.glob("*.log")):
            print(f"--- The end of {log.name}\n{log.read_text()[-2000:]}", file=sys.stderr)

    def ask(self, name: str, line: str) -> None:
        if name in self.processes and not self.processes[name].stdin.is_closing():
            self.processes[name].stdin.write(f"{line}\n".encode())
            self.unanswered[name] += 1

    async def read(self, name: str, output: asyncio.StreamReader) -> None:
        while (line := await output.readline()).endswith(b"\n"):
            match line.decode().split():
                case ["sold", ticket, "to", buyer, "with", "leader", leader]:
                    self.tickets[buyer] = int(ticket)
                    self.sales[name] += 1
                    self.leader = leader if leader in NAMES else self.leader
                case ["buyers:", *buyers]:
                    self.buyers[name] = buyers
            self.unanswered[name] -= 1
            if self.is_selling:
                self.ask(name, next(self.customers))

    async def until(self, what: str, is_done: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE
        while not is_done():
            for name, process in self.processes.items():
                if process.returncode is not None:
                    raise DemoFailed(f"member {name} has exited with status {process.returncode}")
            if time.monotonic() > deadline:
                raise DemoFailed(f"waited {PATIENCE} s until {what}")
            await asyncio.sleep(0.005)

    async def until_all_sell(self) -> None:
        before = self.sales.copy()
        await self.until(
            "all members sell", lambda: all(self.sales[name] > before[name] for name in self.processes)
        )

    async def final_states(self) -> dict[str, list[str]]:
        """End the load, and return each member's list of buyers."""
        self.is_selling = False
        await self.until("all sales are answered", lambda: not self.unanswered.total())

        def all_have_listed() -> bool:
            for name in NAMES:
                if name not in self.buyers and not self.unanswered[name]:
                    self.ask(name, "")
            return len(self.buyers) == len(NAMES)

        await self.until("all members list their buyers", all_have_listed)
        return self.buyers


def verify(tickets: dict[str, int], states: dict[str, list[str]]) -> None:
    """Raise `DemoFailed` unless each member has each acknowledged sale once, with the number it was given."""
    for name, buyers in states.items():
        for buyer, ticket in tickets.items():
            if buyers[ticket - 1 : ticket] != [buyer]:
                raise DemoFailed(f"member {name} has lost the ticket {ticket} of {buyer}")
        if len(set(buyers)) < len(buyers):
            raise DemoFailed(f"member {name} has applied a sale twice")


async def show(cluster: Cluster, seconds: float) -> None:
    began = time.monotonic()

    def say(text: str) -> None:
        print(f"{time.monotonic() - began:5.1f} s  {text}", flush=True)

    async def sell() -> None:
        await cluster.until_all_sell()
        for _ in range(2):
            members = ", ".join(sorted(cluster.processes))
            say(f"  {members} are selling; leader: {cluster.leader}; tickets: {len(cluster.tickets):,}")
            await asyncio.sleep(seconds / 2)

    say(f"Starting three processes, each with its own copy of BoxOffice, and {CALLERS} customers at a time")
    await cluster.start(*NAMES)
    await sell()

    leader = cluster.leader
    say(f"Killing the leader, {leader}, with SIGKILL")
    await cluster.kill(leader)
    await cluster.until("there is a new leader", lambda: cluster.leader != leader)
    await sell()

    say(f"Starting {leader} again, which fetches the sales that it has missed")
    await cluster.start(leader)
    await sell()

    say("Killing all three at once, and starting them again from their disks")
    await cluster.kill(*NAMES)
    await cluster.start(*NAMES)
    await sell()

    say("Comparing every acknowledged ticket with the state of each member")
    verify(cluster.tickets, await cluster.final_states())
    print(f"\nAll three members have all {len(cluster.tickets):,} tickets. None was lost, or sold twice.")
    lines = len(PROGRAM.read_text().splitlines())
    print(f"The whole program is {PROGRAM.relative_to(ROOT)}, with {lines} lines.")


async def run(seconds: float) -> None:
    with tempfile.TemporaryDirectory(prefix="oarlock-demo-") as folder, closing(PortReservation()) as ports:
        cluster = Cluster(Path(folder), [f"{name}=http://{HOST}:{ports.take()}" for name in NAMES])
        try:
            await show(cluster, seconds)
        except DemoFailed:
            cluster.print_logs()
            raise
        finally:
            await cluster.kill(*cluster.processes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=2.0, help="how long to sell between two steps")
    try:
        asyncio.run(run(parser.parse_args().seconds))
    except DemoFailed as failure:
        sys.exit(f"The demo has failed: {failure}.")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
