"""Compare the library with PostgreSQL and two standbys, one of which has to fsync each commit.

Both take an item from the stock and store an order, or read an order. PostgreSQL gets one prepared statement
for each, through asyncpg. Oarlock keeps the shop in objects or in SQLite, and its callers are in the process
of the leader or of a follower. Each load of concurrent orders gets a new cluster.

    .venv/bin/python benchmarks/against_postgres.py --snapshots
    .venv/bin/python benchmarks/against_postgres.py --snapshots --build --shared
    .venv/bin/python benchmarks/against_postgres.py --rounds 1 --seconds 1
"""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple
from uuid import UUID

import asyncpg
from harness import shop
from harness.long_runs import run_through_snapshot
from harness.meters import cpu_seconds
from harness.report import machine, print_table, ratio_of_rounds, rounded, warn_if_unoptimized
from harness.systems import in_turn

from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT, PortReservation

POSTGRES = "PostgreSQL"
PR_SET_CHILD_SUBREAPER = 36
WARM_UP_SECONDS = 0.5
SHORT_SECONDS = 1.5
"""Reads cause no snapshots, and a single caller causes few, so these loads are short."""
LONG_LOADS = [name for name, load in shop.LOADS.items() if load.items and load.callers > 1]
SHORT_LOADS = [name for name in shop.LOADS if name not in LONG_LOADS]
SETTINGS = """
    synchronous_standby_names = 'ANY 1 (*)'
    unix_socket_directories = ''
    log_min_messages = panic
"""
SCHEMA = f"""
    create table stock (item integer primary key, count integer check (count >= 0));
    create table orders (id uuid primary key, body text);
    insert into stock select generate_series(0, {shop.ITEMS - 1}), {shop.STOCK};
"""
PLACE = """
    with stored as (insert into orders values ($2, $3))
    update stock set count = count - 1 where item = $1 returning count
"""
STANDBYS = "select count(*) from pg_stat_replication where sync_state = 'quorum'"

RunLoad = Callable[[str, float], Awaitable[tuple[int, float]]]


class Result(NamedTuple):
    rate: float
    cpu: float
    """CPU time of the callers and all servers per call, in microseconds."""


async def start_oarlock(
    kind: str, role: str, settings: str, stack: AsyncExitStack, directory: Path, ports: list[int]
) -> RunLoad:
    peers = ",".join(f"m{port}=http://{HOST}:{port}" for port in ports)
    members = []
    stack.callback(kill_shared_members)
    for port in ports:
        command = sys.executable, shop.__file__, kind, f"m{port}", directory / str(port), peers, settings
        member = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.push_async_callback(stop, member, signal.SIGKILL)
        members.append(member)

    async def read(member: asyncio.subprocess.Process, seconds: float = 0) -> object:
        if not (line := await asyncio.wait_for(member.stdout.readline(), seconds + TIMEOUT)):
            raise OarlockError("a member has exited; see its output above")
        return json.loads(line)

    caller = members[[await read(member) for member in members].index(role == "leader")]

    async def run_load(name: str, seconds: float) -> tuple[int, float]:
        caller.stdin.write(json.dumps([name, seconds]).encode() + b"\n")
        return await read(caller, seconds)

    return run_load


async def start_postgres(programs: Path, stack: AsyncExitStack, directory: Path, ports: list[int]) -> RunLoad:
    password = secrets.token_hex()
    (directory / "password").write_text(password)
    options = {"cwd": directory, "stdout": subprocess.DEVNULL, "env": {"PGPASSWORD": password}}
    if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
        options["user"] = "nobody"
        shutil.chown(directory, "nobody")

    async def start(program: str, flags: str) -> asyncio.subprocess.Process:
        return await asyncio.create_subprocess_exec(programs / program, *flags.split(), **options)

    async def succeeds(program: str, flags: str) -> bool:
        return await (await start(program, flags)).wait() == 0

    for port in ports:
        if port == ports[0]:
            created = await succeeds("initdb", f"-D {port} -U shop -A scram-sha-256 --pwfile password")
        else:
            created = await succeeds("pg_basebackup", f"-D {port} -U shop -h {HOST} -p {ports[0]} -c fast -R")
        if not created:
            raise OarlockError("cannot create a PostgreSQL server; see its output above")
        with (directory / f"{port}/postgresql.conf").open("a") as file:
            file.write(SETTINGS)
        server = await start("postgres", f"-D {port} -h {HOST} -p {port}")
        stack.push_async_callback(stop, server, signal.SIGQUIT)
        async with asyncio.timeout(TIMEOUT):
            while not await succeeds("pg_isready", f"-h {HOST} -p {port}"):  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    async def keep(connection: asyncpg.Connection) -> None:
        """Save the round trip with which the pool would reset a connection after each call."""

    size = max(load.callers for load in shop.LOADS.values())
    url = f"postgres://shop:{password}@{HOST}:{ports[0]}/postgres"
    pool = await stack.enter_async_context(asyncpg.create_pool(url, min_size=size, max_size=size, reset=keep))
    await pool.execute(SCHEMA)
    async with asyncio.timeout(TIMEOUT):
        while await pool.fetchval(STANDBYS) != 2:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    async def place(item: int, order: shop.Order) -> int:
        return await pool.fetchval(PLACE, item, order.id, order.model_dump_json())

    async def find(key: UUID) -> shop.Order:
        return shop.Order.model_validate_json(
            await pool.fetchval("select body from orders where id = $1", key)
        )

    return partial(shop.run_load, place, find)


async def stop(process: asyncio.subprocess.Process, how: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        process.send_signal(how)
    await process.wait()


def adopt_shared_members() -> None:
    """Become the parent of the members that detach from their workers, so that their CPU time counts."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot adopt the processes of shared members")


def kill_shared_members() -> None:
    """Kill the adopted members, which would outlive their workers, and then their children."""
    while (pid := find_shared_member()) is not None:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def find_shared_member() -> int | None:
    # Other children may come from the shell, as `tee` does.
    for child in Path(f"/proc/self/task/{os.getpid()}/children").read_text().split():
        if b"oarlock.library.shared.process" in Path(f"/proc/{child}/cmdline").read_bytes():
            return int(child)
    return None


def cpu_of_tree(pid: int) -> float:
    """Return the CPU time of a process and its descendants, in seconds."""
    try:
        children = " ".join(file.read_text() for file in Path(f"/proc/{pid}/task").glob("*/children"))
        return cpu_seconds(pid) + sum(cpu_of_tree(int(child)) for child in children.split())
    except (OSError, OarlockError):  # It has just exited.
        return 0.0


async def measure(
    start: Callable[..., Awaitable[RunLoad]], loads: list[str], options: argparse.Namespace
) -> dict[str, Result]:
    """Start a new cluster, and return its result for each load."""
    async with AsyncExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-bench-", dir=options.directory))
        )
        ports = stack.enter_context(closing(PortReservation()))
        run_load = await start(stack, directory, [ports.take() for _ in range(3)])
        await run_load("orders, 32 callers", WARM_UP_SECONDS)
        results = {}
        for name in loads:
            run, before = partial(run_load, name), cpu_of_tree(os.getpid())
            if name in SHORT_LOADS:
                calls, elapsed = await run(min(options.seconds, SHORT_SECONDS))
            elif options.snapshots:
                calls, elapsed = await run_through_snapshot(run, options.seconds, directory)
            else:
                calls, elapsed = await run(options.seconds)
            print(f"  {name}: {calls:,} calls in {elapsed:.1f} s", file=sys.stderr)
            results[name] = Result(calls / elapsed, (cpu_of_tree(os.getpid()) - before) / calls * 1e6)
        return results


def find_postgres() -> Path | None:
    """Return the directory of the server's programs, which Debian does not put on the PATH."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return Path(initdb).resolve().parent if initdb else None


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    add("--seconds", type=float, default=5.0, help="duration of the concurrent orders (default: 5)")
    add("--snapshots", action="store_true", help="prolong them until each member has written a snapshot")
    add("--build", action="store_true", help="give Oarlock's members a build")
    add("--shared", action="store_true", help="run each of them in a process of its own, with shared=True")
    add("--postgres", type=Path, default=find_postgres(), help="the directory with initdb and postgres")
    add("--directory", type=Path, default="/var/tmp", help="a directory on a disk (default: /var/tmp)")
    options = parser.parse_args()
    if options.postgres is None:
        parser.error("found no PostgreSQL server: install one, or pass --postgres")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    warn_if_unoptimized()
    adopt_shared_members()
    settings = json.dumps({"build": "benchmark" if options.build else None, "shared": options.shared})
    ours = {
        f"{kind}, {role}": partial(start_oarlock, kind, role, settings)
        for kind in shop.SHOPS
        for role in ("leader", "follower")
    }
    systems = {POSTGRES: partial(start_postgres, options.postgres), **ours}
    results = defaultdict(list)
    for number in range(options.rounds):
        for name in in_turn(list(systems), number):
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            for loads in (SHORT_LOADS, *([each] for each in LONG_LOADS)):
                for load, result in asyncio.run(measure(systems[name], loads, options)).items():
                    results[name, load].append(result)

    print(f"\n{machine()}; rounds: {options.rounds}; Oarlock's columns are ratios to {POSTGRES}")
    for heading, field, unit in (("rate", "rate", "/s"), ("CPU time per call", "cpu", "µs")):
        rows = []
        for load in shop.LOADS:
            values = {name: [getattr(each, field) for each in results[name, load]] for name in systems}
            ratios = [ratio_of_rounds(values[name], values[POSTGRES]) for name in ours]
            rows.append([load, rounded(median(values[POSTGRES]), unit), *ratios])
        print_table([heading, *systems], rows)


if __name__ == "__main__":
    try:
        main()
    except (OarlockError, OSError) as error:
        sys.exit(f"benchmark: {error!r}")
    except KeyboardInterrupt:
        sys.exit(130)
