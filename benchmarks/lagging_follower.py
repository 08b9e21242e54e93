"""Measure the leader's throughput while a follower catches up from a snapshot.

Each round loads a few hundred megabytes into a new three-member cluster. Clients then put small values as
fast as they can, and a follower is stopped until it needs a snapshot. Throughput is measured in three phases:
with all members, while the follower is down, and from its restart until it has caught up. Puts slow down as
the history grows, so half of each baseline is measured after the third phase.

The members share one machine here, where the follower's own work would slow the others down. So the leader
and the clients are pinned to one core and the other members to another, where the follower runs at idle
priority. `--shared` disables the pinning. TMPDIR=/dev/shm also removes disk contention. Caches and memory are
still shared.

The speed of a virtual core varies by 20 % within seconds, and the kernel also uses the leader's core for the
other members' I/O. Throughput is therefore reported both raw and normalized (*on a steady core*). The clients
do constant work per put, so their CPU time is a proxy for the put count that is independent of the core's
speed. The normalized figure divides it by the sum of client CPU time, leader CPU time, and the time that the
core waits for followers or the disk. It is valid as long as the clients' CPU time per put, which is also
printed, stays the same, and is meaningless with `--shared` or `--rate`. Each result is a mean with its
standard error.

    .venv/bin/python benchmarks/lagging_follower.py --rounds 20
    .venv/bin/python benchmarks/lagging_follower.py --checkout ../before    # another version of Oarlock
"""

import argparse
import asyncio
import json
import math
import operator
import os
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any

import uvloop
from harness.meters import cpu_seconds
from harness.systems import leader_of

from oarlock.cli.loadgen import Load, Operation, run_load
from oarlock.errors import OarlockError
from oarlock.server.processes import OARLOCK, MemberProcess, ProcessCluster, http_get

FILL_VALUE_BYTES = 16 << 10
ELECTION_TIMEOUT = 3000
"""Milliseconds: other work on the machine must not cause an election."""
PATIENCE = 300.0
WARM_UP_SECONDS = 1.0
QUIET_SECONDS = 2 * ELECTION_TIMEOUT / 1000 + 0.5
"""A member that has to write a snapshot requests a permit within this time."""
LEVEL = 2000
"""A follower that lags by fewer entries than this has caught up."""
WINDOWS = ("all members", "follower away", "follower gets data")
FIGURES = ("puts", "puts on a steady core", "leader's CPU time per put", "clients' CPU time per put")
LOWEST_PRIORITY: tuple[str, ...] = ("chrt", "--idle", "0")
"""Only this scheduling class is preempted immediately by other work. A low `nice` value is not enough."""


@dataclass(frozen=True)
class Work:
    """Counters of the leader and its clients, either cumulative or summed over intervals."""

    seconds: float = 0.0
    puts: int = 0
    leader_cpu: float = 0.0
    clients_cpu: float = 0.0
    idle: float = 0.0

    def __add__(self, other: Work) -> Work:
        return Work(*map(operator.add, astuple(self), astuple(other)))

    def __sub__(self, other: Work) -> Work:
        return Work(*map(operator.sub, astuple(self), astuple(other)))

    @property
    def figures(self) -> tuple[float, ...]:
        """Numbers that are proportional to `FIGURES`."""
        steady = self.clients_cpu / (self.clients_cpu + self.leader_cpu + self.idle)
        return self.puts / self.seconds, steady, self.leader_cpu / self.puts, self.clients_cpu / self.puts

    def __str__(self) -> str:
        leader, clients = (1e6 * cpu / self.puts for cpu in (self.leader_cpu, self.clients_cpu))
        rate = self.puts / self.seconds
        return (
            f"{rate:8,.0f} puts/s, leader {leader:5.1f} µs, clients {clients:5.1f} µs, {self.seconds:5.1f} s"
        )


Condition = Callable[[dict[str, Any], dict[str, Any]], bool]
"""A predicate on the leader's status and the follower's progress."""


class Run:
    """A cluster whose leader is under load while it is measured."""

    def __init__(self, cluster: ProcessCluster, leader: MemberProcess, load: Load, apart: bool) -> None:
        self._leader = leader
        self._members = cluster.members
        self._load = load
        self.lagging = next(member for member in cluster.members if member is not leader)
        if apart:
            self.lagging.command[:0] = LOWEST_PRIORITY
        self._work = Work()

    def progress(self, answered: int) -> None:
        leader_cpu = cpu_seconds(self._leader.pid)
        self._work = Work(time.monotonic(), answered, leader_cpu, time.process_time(), idle_seconds())

    async def round(self, seconds: float, cores: Callable[[MemberProcess], None]) -> tuple[Work, Work, Work]:
        """Measure with all members, without the follower, and while it catches up."""
        await self._settle()
        async with self._under_load():
            usual, without = await self._with_and_without(seconds / 2)
            self.lagging.start()
            cores(self.lagging)
            await self._until(
                lambda _, follower: follower["state"] == "snapshot" and follower["heard_age"] < 0.5
            )
            first = self._work
            await self._until(lambda status, follower: status["last_index"] - follower["match_index"] < LEVEL)
            during = self._work - first
            await asyncio.sleep(WARM_UP_SECONDS)
            usual_after, without_after = await self._with_and_without(seconds / 2)
        return usual + usual_after, without + without_after, during

    async def _with_and_without(self, seconds: float) -> tuple[Work, Work]:
        """Measure with all members, and again once the leader considers the killed follower down."""
        usual = await self._measure(seconds)
        self.lagging.kill()
        await self._until(lambda status, follower: status["first_index"] > follower["match_index"] + 1)
        return usual, await self._measure(seconds)

    @asynccontextmanager
    async def _under_load(self) -> AsyncIterator[None]:
        """Run the put workload for the duration of the context."""
        running = asyncio.create_task(run_load(self._load, self.progress))
        try:
            await asyncio.sleep(WARM_UP_SECONDS)
            yield
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running

    async def _settle(self) -> None:
        """Wait for background work from the initial load to finish, since it would skew the baselines."""
        quiet_since = time.monotonic()
        while time.monotonic() - quiet_since < QUIET_SECONDS:
            for member in self._members:
                code, body = await http_get(member.client_port, "/status")
                if code != 200 or json.loads(body)["snapshot"]["writing"]:
                    quiet_since = time.monotonic()
            await asyncio.sleep(0.1)
        await asyncio.to_thread(os.sync)

    async def _measure(self, seconds: float) -> Work:
        """Measure a baseline, excluding regular snapshots, which would make it too easy to beat."""
        work, before = Work(), self._work
        async for _, _, writing in self._statuses():
            if not writing:
                work += self._work - before
            before = self._work
            if work.seconds >= seconds:
                break
        return work

    async def _until(self, condition: Condition) -> None:
        async for status, follower, _ in self._statuses():
            if condition(status, follower):
                return

    async def _statuses(self) -> AsyncIterator[tuple[dict[str, Any], dict[str, Any], bool]]:
        """Yield the arguments of a `Condition`, and whether any member writes a snapshot."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            others = [member for member in self._members if member is not self._leader and member.running]
            pages = [await http_get(member.client_port, "/status") for member in (self._leader, *others)]
            if pages[0][0] != 200:
                continue  # the leader was too busy to respond in time
            statuses = [json.loads(body) for code, body in pages if code == 200]
            status = statuses[0]
            if status["role"] != "leader":
                raise OarlockError("another member leads now: the machine is too busy for a measurement")
            follower = next(peer["progress"] for peer in status["peers"] if peer["name"] == self.lagging.name)
            yield status, follower, any(each["snapshot"]["writing"] for each in statuses)
            await asyncio.sleep(0.1)
        raise OarlockError(f"the follower did not catch up\n{self.lagging.log_tail()}")


def idle_seconds() -> float:
    """Return for how long the cores of this process have been idle, or have waited for the disk."""
    own = {f"cpu{core}" for core in os.sched_getaffinity(0)}
    rows = map(str.split, Path("/proc/stat").read_text().splitlines())
    return sum(int(row[4]) + int(row[5]) for row in rows if row[0] in own) / os.sysconf("SC_CLK_TCK")


def pin(member: MemberProcess, core: int) -> None:
    """Pin all of a member's threads to one core."""
    for thread in os.listdir(f"/proc/{member.pid}/task"):
        os.sched_setaffinity(int(thread), {core})


async def measure(
    directory: Path, program: tuple[str, ...], options: argparse.Namespace
) -> tuple[Work, Work, Work]:
    """Run one round, and return its measurements."""
    cores = sorted(os.sched_getaffinity(0))
    apart = not options.shared and len(cores) > 1
    flags = ("--election-timeout", str(ELECTION_TIMEOUT))
    async with ProcessCluster(directory, program=program, flags=flags) as cluster:
        leader = await leader_of(cluster)
        fill = Load(
            operation=Operation.PUT,
            endpoints=(leader.endpoint,),
            clients=64,
            connections=8,
            total=(options.megabytes << 20) // FILL_VALUE_BYTES,
            keys=1 << 40,
            value_size=FILL_VALUE_BYTES,
            key_size=16,
            key_prefix="fill/",
        )
        await run_load(fill)

        def place(member: MemberProcess) -> None:
            if apart:
                pin(member, cores[0] if member is leader else cores[1])

        for member in cluster.members:
            place(member)
        if apart:
            os.sched_setaffinity(0, {cores[0]})
        load = Load(
            operation=Operation.PUT,
            endpoints=(leader.endpoint,),
            clients=options.clients,
            connections=max(options.clients // 10, 1),
            seconds=24 * 3600.0,
            rate=options.rate,
        )
        try:
            return await Run(cluster, leader, load, apart).round(options.seconds, place)
        finally:
            if apart:
                os.sched_setaffinity(0, cores)


def mean_of(ratios: Sequence[float]) -> str:
    """Format the geometric mean, in which a lucky round counts no more than an unlucky one."""
    mean = statistics.geometric_mean(ratios)
    if len(ratios) == 1:
        return f"{mean:.3f}"
    return f"{mean:.3f} ± {mean * statistics.stdev(map(math.log, ratios)) / math.sqrt(len(ratios)):.3f}"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=8.0, help="seconds with and without the follower")
    parser.add_argument("--megabytes", type=int, default=300, help="size of the data")
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--rate", type=float, default=0.0, help="maximum puts per second; 0: no limit")
    parser.add_argument("--shared", action="store_true", help="let all processes share all cores")
    parser.add_argument("--checkout", type=Path, help="measure the version of Oarlock in this checkout")
    options = parser.parse_args()
    program: tuple[str, ...] = OARLOCK
    if options.checkout:
        program = ("env", f"PYTHONPATH={(options.checkout / 'src').resolve(strict=True)}", *OARLOCK)
    rounds = []
    for number in range(1, options.rounds + 1):
        with tempfile.TemporaryDirectory(prefix="oarlock-bench-") as directory:
            rounds.append(uvloop.run(measure(Path(directory), program, options)))
        for name, window in zip(WINDOWS, rounds[-1], strict=True):
            print(f"round {number}, {name:18} {window}", flush=True)
    print(f"While a follower gets a snapshot, means of {options.rounds} rounds:")
    for before in (0, 1):
        ratios = [map(operator.truediv, each[2].figures, each[before].figures) for each in rounds]
        print(f"  against {WINDOWS[before]}:")
        for name, column in zip(FIGURES, zip(*ratios, strict=True), strict=True):
            print(f"    {mean_of(column)} × the {name}")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OarlockError as error:
        sys.exit(f"benchmark: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
