#!/usr/bin/env python3
"""Check that members on small disks survive sustained writes.

Each of five members with default settings has its own tmpfs. Clients keep overwriting the same keys, and the
history is compacted every two seconds. The result is "passed" if

- the log never used more than half of a disk,
- no member exited,
- and there were never ten seconds without an acknowledged put.

Mounting the disks needs root, or a kernel that allows mounts in a user namespace. The disks disappear when
this process ends.

Usage: python benchmarks/small_disks.py [--seconds N] [--disk-mb N] [--members N] [--keys N] [--value-size N]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import uvloop

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.rpc.grpc import RpcError
from oarlock.server.processes import ProcessCluster

WRITERS = 16
COMPACT_SECONDS = 2.0
LOOK_SECONDS = 0.2
PAUSE_MAX = 10.0
"""The longest time without an acknowledged put that still passes, in seconds."""
_INSIDE = "SMALL_DISKS_CAN_MOUNT"
"""Set in the process that has its own mount namespace."""


class Run:
    """Counters of the run."""

    def __init__(self, cluster: ProcessCluster, options: argparse.Namespace) -> None:
        self._cluster = cluster
        self._options = options
        self._last = time.monotonic()
        self.answered = 0
        self.errors: Counter[str] = Counter()
        self.longest_pause = 0.0
        self.largest_log = 0.0
        """The size of the largest log, as a fraction of its disk."""
        self.least_free = options.disk_mb << 20
        self.ended: set[str] = set()

    async def write(self, number: int) -> None:
        """Write through one member until the run ends."""
        value = os.urandom(self._options.value_size)
        endpoints = self._cluster.endpoints
        async with Client(endpoints[number % len(endpoints)]) as client:
            key = number
            while True:
                key = (key + WRITERS) % self._options.keys
                try:
                    await client.put(f"key{key}", value)
                except (RpcError, OarlockError, OSError) as error:
                    self.errors[str(error)[:100]] += 1
                    await asyncio.sleep(0.1)
                else:
                    self.answered += 1
                    self.look_at_clock()

    def look_at_clock(self, *, end: bool = False) -> None:
        now = time.monotonic()
        self.longest_pause = max(self.longest_pause, now - self._last)
        if not end:
            self._last = now

    async def compact(self) -> None:
        async with Client(self._cluster.endpoints) as client:
            while True:
                await asyncio.sleep(COMPACT_SECONDS)
                with contextlib.suppress(RpcError, OarlockError, OSError):
                    await client.compact((await client.get("key0")).header.revision)

    async def watch(self) -> None:
        """Record the sizes of the logs."""
        while True:
            for member in self._cluster.members:
                disk = self._cluster.directory / member.name
                space = os.statvfs(disk)
                self.least_free = min(self.least_free, space.f_bavail * space.f_frsize)
                log = size_of(disk / "wal") / (space.f_blocks * space.f_frsize)
                self.largest_log = max(self.largest_log, log)
                if not member.running:
                    self.ended.add(member.name)
            await asyncio.sleep(LOOK_SECONDS)


def size_of(directory: Path) -> int:
    """Return the bytes that the files of a directory take on its disk."""
    total = 0
    for entry in os.scandir(directory):
        with contextlib.suppress(FileNotFoundError):
            total += entry.stat().st_blocks * 512
    return total


def mount_disks(directory: Path, options: argparse.Namespace) -> None:
    """Mount a tmpfs at each directory in which a `ProcessCluster` keeps a member's data."""
    for number in range(1, options.members + 1):
        disk = directory / f"m{number}"
        disk.mkdir()
        flags = ("-t", "tmpfs", "-o", f"size={options.disk_mb}m", "tmpfs")
        subprocess.run(["mount", *flags, str(disk)], check=True)


async def measure(directory: Path, options: argparse.Namespace) -> bool:
    """Run the check, and return whether it passed."""
    async with ProcessCluster(directory, options.members) as cluster:
        run = Run(cluster, options)
        chores = [run.write(number) for number in range(WRITERS)]
        tasks = [asyncio.create_task(chore) for chore in (*chores, run.compact(), run.watch())]
        done, _ = await asyncio.wait(tasks, timeout=options.seconds, return_when=asyncio.FIRST_EXCEPTION)
        run.look_at_clock(end=True)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for task in done:
            task.result()
        for member in cluster.members:
            if options.verbose or member.name in run.ended:
                print(member.log_tail(40))
    print(
        f"{options.members} members, disks of {options.disk_mb} MB, {options.seconds:g} s, "
        f"{options.keys} keys of {options.value_size} bytes\n"
        f"  puts answered         {run.answered:10,}  ({run.answered / options.seconds:,.0f} a second)\n"
        f"  written, per member   {run.answered * options.value_size / 1e6:10,.0f} MB\n"
        f"  longest pause         {run.longest_pause:10.1f} s\n"
        f"  largest log           {run.largest_log:10.0%} of its disk\n"
        f"  least room on a disk  {run.least_free / 1e6:10.0f} MB\n"
        f"  members that ended    {', '.join(sorted(run.ended)) or 'none':>10}"
    )
    for text, count in run.errors.most_common(5):
        print(f"  refused {count:8,}  {text}")
    return not run.ended and run.largest_log <= 0.5 and run.longest_pause < PAUSE_MAX


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=120.0)
    parser.add_argument("--disk-mb", type=int, default=500)
    parser.add_argument("--members", type=int, default=5)
    parser.add_argument("--keys", type=int, default=2000)
    parser.add_argument("--value-size", type=int, default=10_000)
    parser.add_argument("--verbose", action="store_true", help="print the end of each member's log output")
    options = parser.parse_args()
    if _INSIDE not in os.environ:
        unshare = shutil.which("unshare")
        if unshare is None:
            parser.error("this takes `unshare`, of util-linux")
        flags = ["--mount"] if os.geteuid() == 0 else ["--mount", "--map-root-user"]
        command = [unshare, *flags, sys.executable, __file__, *sys.argv[1:]]
        return subprocess.run(command, env={**os.environ, _INSIDE: "1"}, check=False).returncode
    with tempfile.TemporaryDirectory(prefix="oarlock-small-disks-", ignore_cleanup_errors=True) as directory:
        try:
            mount_disks(Path(directory), options)
            passed = uvloop.run(measure(Path(directory), options))
        finally:
            for mounted in Path(directory).iterdir():
                if mounted.is_mount():
                    subprocess.run(["umount", "--lazy", str(mounted)], check=False)
    print("passed" if passed else "FAILED")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
