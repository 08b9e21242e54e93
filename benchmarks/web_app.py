"""Measure a blog with Flask and SQLAlchemy on its own SQLite file, on PostgreSQL and on Oarlock.

gunicorn runs it with three workers. A page reads 50 posts with their authors, a write changes one post, and a
report counts the words of all 20,000 posts in Python. PostgreSQL has two standbys. Oarlock has three members
with `build=` and `shared=True`, each with its own gunicorn, and the requests go to a follower.

    .venv/bin/python -m pip install psycopg2-binary
    .venv/bin/python benchmarks/web_app.py
    .venv/bin/python benchmarks/web_app.py --peers file --python ../other/.venv/bin/python
"""

import argparse
import asyncio
import json
import os
import secrets
import signal
import socket
import sqlite3
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median

from harness.interleaving import WARM_UP_SECONDS
from harness.meters import cpu_seconds
from harness.postgres import find_postgres, start_servers
from harness.process_trees import adopt_shared_members, cpu_of_tree, kill_shared_members
from harness.report import machine, print_table, ratio_of_rounds, rounded, run_benchmark, warn_if_unoptimized
from harness.systems import executable, in_turn

from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT, PortReservation

WORKERS = 3
PEERS = ["file", "PostgreSQL"]
PAGE, WRITE, REPORT = "GET /page", "POST /like", "GET /report"
LOADS = {"pages, 1 caller": (PAGE, 1), "pages, 6 callers": (PAGE, 6), "writes, 1 caller": (WRITE, 1)}
BESIDE_REPORTS = {"page": PAGE, "write": WRITE}
RATE, CPU, LATENCY = "rate", "CPU time of a request", "mean time"
UNITS = {RATE: "/s", CPU: "ms", LATENCY: "ms"}

Start = Callable[[AsyncExitStack, Path, list[int]], Awaitable[int]]
"""Starts a system, and returns the port of the web server that gets the requests."""
Figures = dict[tuple[str, str], float]
"""The results of one round, by table and row."""


async def fetch(port: int, request: str) -> bytes:
    """Return the body of a response. gunicorn's default workers close the connection after each."""
    async with asyncio.timeout(TIMEOUT):
        reader, writer = await asyncio.open_connection(HOST, port)
        with closing(writer):
            writer.write(f"{request} HTTP/1.0\r\n\r\n".encode())
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    if head.split()[1:2] != [b"200"]:
        raise OarlockError(f"{request} has failed; see the server's output above")
    return body


async def kill_group(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()


async def start_gunicorn(
    python: Path, factory: str, stack: AsyncExitStack, directory: Path, **settings: str
) -> int:
    """Return the port of a new web server. Requests wait there until it is ready."""
    environment = os.environ | settings | {"HOME": str(directory)}
    with socket.create_server((HOST, 0)) as listener:
        flags = f"--workers {WORKERS} --preload --log-level error --bind fd://{listener.fileno()}".split()
        application = "--pythonpath", Path(__file__).parent, f"harness.blog_site:{factory}()"
        command = python, "-m", "gunicorn", *flags, *application
        server = await asyncio.create_subprocess_exec(
            *command, cwd=directory, env=environment, pass_fds=[listener.fileno()], process_group=0
        )
        stack.push_async_callback(kill_group, server)
        return listener.getsockname()[1]


async def start_on_database(url: str, stack: AsyncExitStack, directory: Path) -> int:
    return await start_gunicorn(Path(sys.executable), "on_database", stack, directory, BLOG_DATABASE=url)


async def start_on_file(stack: AsyncExitStack, directory: Path, ports: list[int]) -> int:
    with closing(sqlite3.connect(directory / "blog.db")) as database:
        database.execute("pragma journal_mode = wal")
    return await start_on_database("sqlite:///blog.db", stack, directory)


async def start_on_postgres(programs: Path, stack: AsyncExitStack, directory: Path, ports: list[int]) -> int:
    url, *_ = await start_servers(programs, stack, directory, ports)
    return await start_on_database(url.replace("://", "+psycopg2://"), stack, directory)


async def start_on_oarlock(python: Path, stack: AsyncExitStack, directory: Path, ports: list[int]) -> int:
    peers = ",".join(f"m{port}=http://{HOST}:{port}" for port in ports)
    cluster = {"BLOG_PEERS": peers, "BLOG_SECRET": secrets.token_hex()}
    stack.callback(kill_shared_members)
    sites = [
        await start_gunicorn(python, "on_oarlock", stack, directory, BLOG_MEMBER=f"m{port}", **cluster)
        for port in ports
    ]
    leads = [json.loads(await fetch(site, "GET /leads")) for site in sites]
    return sites[leads.index(False)]


async def run_load(port: int, request: str, callers: int, seconds: float) -> tuple[int, float]:
    """Repeat a request, and return the number of responses and the time that they took."""
    began, count = time.monotonic(), 0

    async def repeat() -> None:
        nonlocal count
        while not count or time.monotonic() < began + seconds:
            await fetch(port, request)
            count += 1

    await asyncio.gather(*(repeat() for _ in range(callers)))
    return count, time.monotonic() - began


async def mean_milliseconds(port: int, request: str, seconds: float) -> float:
    count, elapsed = await run_load(port, request, 1, seconds)
    return 1000 * elapsed / count


def cpu_of_servers() -> float:
    return cpu_of_tree(os.getpid()) - cpu_seconds(os.getpid())


async def measure_site(port: int, seconds: float) -> Figures:
    await fetch(port, "POST /fill")
    for request in (WRITE, PAGE):
        await run_load(port, request, WORKERS, WARM_UP_SECONDS)
    figures = {}
    for name, (request, callers) in LOADS.items():
        before = cpu_of_servers()
        count, elapsed = await run_load(port, request, callers, seconds)
        figures[RATE, name] = count / elapsed
        figures[CPU, name] = 1000 * (cpu_of_servers() - before) / count
    for name, request in BESIDE_REPORTS.items():
        quick, slow = await asyncio.gather(
            mean_milliseconds(port, request, 2 * seconds), mean_milliseconds(port, REPORT, 2 * seconds)
        )
        figures[LATENCY, f"a {name} beside reports"] = quick
        figures[LATENCY, f"a report beside {name}s"] = slow
    return figures


async def measure(start: Start, options: argparse.Namespace) -> Figures:
    async with AsyncExitStack() as stack:
        scratch = tempfile.TemporaryDirectory(prefix="oarlock-bench-", dir=options.directory)
        directory = Path(stack.enter_context(scratch))
        ports = stack.enter_context(closing(PortReservation()))
        port = await start(stack, directory, [ports.take() for _ in range(3)])
        return await measure_site(port, options.seconds)


def print_results(results: dict[str, list[Figures]]) -> None:
    others = [name for name in results if name != "Oarlock"]
    tables = defaultdict(list)
    for table, row in results["Oarlock"][0]:
        values = {name: [figures[table, row] for figures in rounds] for name, rounds in results.items()}
        medians = [rounded(median(each), UNITS[table]) for each in values.values()]
        ratios = [ratio_of_rounds(values["Oarlock"], values[name]) for name in others]
        tables[table].append([row, *medians, *ratios])
    for table, rows in tables.items():
        print_table([table, *results, *(f"ratio to {name}" for name in others)], rows)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    add("--seconds", type=float, default=3.0, help="duration of a load, doubled beside reports (default: 3)")
    add("--peers", nargs="*", choices=PEERS, default=PEERS, help="default: both")
    add("--python", type=executable, help="an interpreter with another Oarlock, and the same web packages")
    add("--postgres", type=Path, default=find_postgres(), help="the directory with initdb and postgres")
    add("--directory", type=Path, default="/var/tmp", help="a directory on a disk (default: /var/tmp)")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if "PostgreSQL" in options.peers:
        if options.postgres is None:
            parser.error("found no PostgreSQL server: install one, or pass --postgres or --peers file")
        if find_spec("psycopg2") is None:
            parser.error("found no driver for PostgreSQL: install psycopg2-binary, or pass --peers file")
    return options


def main() -> None:
    options = parse_options()
    warn_if_unoptimized()
    adopt_shared_members()
    peers = {"file": start_on_file, "PostgreSQL": partial(start_on_postgres, options.postgres)}
    systems = {"Oarlock": partial(start_on_oarlock, Path(sys.executable))}
    systems |= {name: peers[name] for name in options.peers}
    if options.python is not None:
        systems["other Oarlock"] = partial(start_on_oarlock, options.python)
    results = {name: [] for name in systems}
    for number in range(options.rounds):
        for name in in_turn(list(systems), number):
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            results[name].append(asyncio.run(measure(systems[name], options)))
    print(f"\n{machine()}; rounds: {options.rounds}")
    print_results(results)


if __name__ == "__main__":
    run_benchmark(main)
