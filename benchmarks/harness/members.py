"""Starts three processes of a member program, and has the leader or a follower run loads.

A member program gets ``DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...`` as its last arguments. Once it is ready,
it prints ``leader: true`` or ``leader: false``. For each input line ``CALLERS SECONDS CALL``, it runs a load,
and prints the number of completed calls and the elapsed seconds. It exits if it finds a wrong result.
"""

import argparse
import asyncio
import json
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

from harness.interleaving import Load, RunLoad, System
from harness.systems import checkout
from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT

BENCHMARKS = Path(__file__).parents[1]
SETTINGS: dict[str, dict[str, Any]] = {
    "plain": {},
    "secret": {"secret": "the secret of this benchmark"},
    "build": {"build": "benchmark"},
    "shared": {"shared": True},
    "blocking": {"blocking": True},
    "gc": {"gc_threshold": 20_000},
}
"""Arguments of `Replica`, except that `blocking` makes the callers threads, and `gc` tunes the collector."""
ELECTION_TIMEOUT = 600.0
"""A suspended cluster must keep its leader."""


def add_arguments(parser: argparse.ArgumentParser, default: list[str]) -> None:
    """Add the options that `oarlock_systems` reads."""
    parser.add_argument(
        "--settings",
        nargs="+",
        type=_settings_name,
        default=default,
        help=f"{', '.join(SETTINGS)}, or several of them joined by + (default: {' '.join(default)})",
    )
    parser.add_argument(
        "--checkout", type=checkout, action="append", default=[], help="also measure this checkout"
    )


def _settings_name(text: str) -> str:
    if unknown := set(text.split("+")) - set(SETTINGS):
        raise argparse.ArgumentTypeError(f"{min(unknown)} is not one of {', '.join(SETTINGS)}")
    return text


def oarlock_systems(
    name: str, program: Sequence[str], settings: str, checkouts: Sequence[Path], *, snapshots: bool = False
) -> dict[str, System]:
    """Return a system with the installed Oarlock, and one for each checkout.

    `program` is a script below `benchmarks` with its first arguments. The settings follow those, as JSON.
    `snapshots` says that a load waits until each member has written one.
    """
    arguments = {"election_timeout": ELECTION_TIMEOUT, "request_timeout": TIMEOUT, "snapshots": snapshots}
    for each in settings.split("+"):
        arguments |= SETTINGS[each]
    command = (sys.executable, str(BENCHMARKS / program[0]), *program[1:], json.dumps(arguments))
    systems = {name: System(partial(start, command))}
    for directory in checkouts:
        if (title := f"{name} in {directory.name}") in systems:
            raise OarlockError("each checkout needs a distinct directory name, which is its column's title")
        systems[title] = System(partial(start, command, source=directory / "src"))
    return systems


def floor() -> System:
    """Return the program that does the I/O of a lone call, and nothing else."""
    command = sys.executable, str(BENCHMARKS / "floor_member.py")
    return System(partial(start, command), lambda load: load.callers == 1 and load.call != "stale read")


async def start(
    command: Sequence[str],
    stack: AsyncExitStack,
    directory: Path,
    ports: list[int],
    source: Path | None = None,
) -> RunLoad:
    """Start three members. `source` is the `src` directory of another checkout, which they then run."""
    paths = [source or os.environ.get("PYTHONPATH"), BENCHMARKS]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(str(each) for each in paths if each)}
    addresses = [f"{HOST}:{port}" for port in ports]
    members = []
    for number, address in enumerate(addresses):
        arguments = *command, directory / str(number), address, ",".join(addresses)
        member = await asyncio.create_subprocess_exec(*arguments, stdin=PIPE, stdout=PIPE, env=environment)
        stack.push_async_callback(stop, member, signal.SIGKILL)
        members.append(member)
    leads = [await _read(member, TIMEOUT) == "leader: true" for member in members]
    if leads.count(True) != 1:
        raise OarlockError("the leader changed while the cluster was starting")

    async def run(load: Load, seconds: float) -> tuple[int, float]:
        caller = members[leads.index(load.at_leader)]
        assert caller.stdin
        caller.stdin.write(f"{load.callers} {seconds} {load.call}\n".encode())
        calls, elapsed = (await _read(caller, seconds + TIMEOUT)).split()
        return int(calls), float(elapsed)

    return run


async def _read(member: Process, timeout: float) -> str:
    assert member.stdout
    try:
        line = await asyncio.wait_for(member.stdout.readline(), timeout)
    except TimeoutError:
        raise OarlockError(f"a member did not respond in {timeout:.0f} s") from None
    if not line:
        raise OarlockError("a member has exited; see its output above")
    return line.decode().strip()


async def stop(process: Process, how: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        process.send_signal(how)
    await process.wait()
