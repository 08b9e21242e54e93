"""Starts clusters with the shop, and measures the rate and the CPU time of its loads."""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness import shop
from harness.long_runs import run_through_snapshot
from harness.meters import cpu_seconds
from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT, PortReservation

PR_SET_CHILD_SUBREAPER = 36
WARM_UP_SECONDS = 0.5
SHORT_SECONDS = 1.5
"""Reads cause no snapshots, and a single caller causes few, so these loads are short."""
LONG_LOADS = [name for name, load in shop.LOADS.items() if load.items and load.callers > 1]
SHORT_LOADS = [name for name in shop.LOADS if name not in LONG_LOADS]
SETTINGS = {
    "plain": {},
    "build": {"build": "benchmark"},
    "shared": {"shared": True},
    "both": {"build": "benchmark", "shared": True},
    "secret": {"secret": "the secret of this benchmark"},
}

RunLoad = Callable[[str, float], Awaitable[tuple[int, float]]]


class Result(NamedTuple):
    rate: float
    cpu: float
    """CPU time of the callers and all servers per call, in microseconds."""


async def start_oarlock(
    kind: str,
    role: str,
    settings: str,
    stack: AsyncExitStack,
    directory: Path,
    ports: list[int],
    source: Path | None = None,
) -> RunLoad:
    """Start three members. `source` is the `src` directory of another release, which they then run."""
    program = Path(__file__).with_name("orm_shop.py" if kind == shop.ORM else "shop.py")
    paths = [source or os.environ.get("PYTHONPATH"), program.parents[1]]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(str(each) for each in paths if each)}
    peers = ",".join(f"m{port}=http://{HOST}:{port}" for port in ports)
    members = []
    stack.callback(kill_shared_members)
    for port in ports:
        command = sys.executable, program, kind, f"m{port}", directory / str(port), peers, settings
        member = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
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
