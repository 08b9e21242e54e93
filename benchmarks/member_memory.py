#!/usr/bin/env python3
"""Measure the memory of a full ready member: while it runs, starts, catches up, and after a purge.

Three members are filled to their limit, half with a dictionary and half with a queue. Each process is capped
(RLIMIT_DATA) at the memory that deploy/kubernetes-replica.yaml plans. The result is "passed" if

- a start after a kill needs at most 1.3 times the memory that the member ran with,
- a stale follower catches up within 1.6 times,
- and after a purge, the members return half of their memory, even one that is killed at once.

The longest step of the follower's event loop is only meaningful on a quiet machine.

Usage: python benchmarks/member_memory.py [--limit-mib N] [--value-size N]
"""

import argparse
import asyncio
import json
import logging
import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import oarlock.sync
from oarlock.library.named.state.registry import BYTES_MAX
from oarlock.library.named.state.structures import Structures
from oarlock.node.process import run_process, supervise
from oarlock.ready.member import ReadyMember
from oarlock.server.processes import HOST, PortReservation

MANIFEST = Path(__file__).parents[1] / "deploy/kubernetes-replica.yaml"
START_FACTOR_MAX, CATCH_UP_FACTOR_MAX = 1.3, 1.6
PATIENCE = 120.0
TICK = 0.01
SILENCE = 3.0
"""After this many seconds, a leader keeps no more entries for a follower."""
BATCH_BYTES = 256 << 10
MISSED_BYTES = 96 << 20
"""What the stale follower misses. This is more than a leader has in flight or in memory."""


def planned_bytes() -> int:
    [gibibytes] = re.findall(r"memory: (\d+)Gi", MANIFEST.read_text())
    return int(gibibytes) << 30


async def serve(name: str, data_dir: str, peers: str, url: str, monitor: str) -> int:
    """Run the member of `oarlock replica serve`, and answer each line of input with its longest step."""
    arguments = {
        "name": name,
        "data_dir": data_dir,
        "initial_cluster": peers,
        "serve": url,
        "monitor": monitor,
    }
    loop, longest = asyncio.get_running_loop(), [0.0, 0.0]

    def tick(wall: float, cpu: float) -> None:
        now = time.monotonic(), time.process_time()
        longest[:] = max(longest[0], now[0] - wall - TICK), max(longest[1], now[1] - cpu - TICK)
        loop.call_later(TICK, tick, *now)

    def listen() -> None:
        for _ in sys.stdin:
            time.sleep(5 * TICK)  # The tick that ends a pause must not count afterwards.
            print(json.dumps(longest), flush=True)
            longest[:] = 0.0, 0.0
        os._exit(0)

    tick(time.monotonic(), time.process_time())
    threading.Thread(target=listen, daemon=True).start()
    return await supervise(ReadyMember(Structures, arguments), name, "", logging.getLogger("oarlock"))


class Member:
    """One member's process."""

    def __init__(self, directory: Path, name: str, peers: str, ports: PortReservation) -> None:
        self.url, self._monitor = f"http://{HOST}:{ports.take()}", f"http://{HOST}:{ports.take()}"
        self._name, self._arguments = name, [name, directory / name, peers, self.url, self._monitor]
        self.start()

    def start(self) -> None:
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.process: Any = subprocess.Popen([sys.executable, __file__, "serve", *self._arguments], **pipes)
        resource.prlimit(self.process.pid, resource.RLIMIT_DATA, (planned_bytes(), planned_bytes()))

    def longest_step(self) -> list[float]:
        """Return the longest step since the last call, in seconds and in the process's CPU seconds."""
        print(file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()

    def mebibytes(self, field: str) -> int:
        """Return VmRSS, the resident memory, or VmHWM, its peak."""
        [size] = re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())
        return int(size) >> 10

    def forget_peak(self) -> None:
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def status(self) -> Any:
        with urlopen(f"{self._monitor}/status", timeout=PATIENCE) as response:
            return json.load(response)

    def wait_until(self, is_done: Callable[[Any], bool]) -> None:
        deadline = time.monotonic() + PATIENCE
        while self.process.poll() is None and time.monotonic() < deadline:
            time.sleep(0.2)
            with suppress(OSError):
                if is_done(self.status()):
                    return
        sys.exit(f"failed: member {self._name} has ended, or makes no progress")

    def catch_up_with(self, other: Member) -> None:
        index = other.status()["applied_index"]
        self.wait_until(lambda status: status["caught_up"] and status["applied_index"] >= index)

    def shrink_to(self, mebibytes: float) -> None:
        """Wait for the snapshot of an empty state, and until the memory has returned."""
        self.wait_until(lambda status: 0 < status["snapshot"]["size"] < 1 << 20)
        self.wait_until(lambda status: self.mebibytes("VmRSS") <= mebibytes)


def new_values(first: int, value_size: int) -> dict[str, bytes]:
    """Return one batch for the dictionary, from a key on."""
    numbers = range(first, first + max(BATCH_BYTES // value_size, 1))
    return {f"key{number}": os.urandom(value_size) for number in numbers}


def fill(cluster: Any, limit: int, value_size: int) -> None:
    values, tasks, first = cluster.dict("values", bytes), cluster.queue("tasks", bytes), 0
    cluster.submit(Structures.limit, limit)
    while sum(each.bytes for each in cluster.structures()) < limit - 4 * max(BATCH_BYTES, value_size):
        values.update(batch := new_values(first, value_size))
        tasks.put_many([*batch.values()])
        first += len(batch)


def overwrite(cluster: Any, limit: int, value_size: int) -> None:
    values, written = cluster.dict("values", bytes), 0
    while written * value_size < MISSED_BYTES:
        values.update(batch := new_values(written % (limit // 4 // value_size), value_size))
        written += len(batch)


def measure(members: list[Member], cluster: Any, limit: int, value_size: int) -> bool:
    fill(cluster, limit, value_size)
    follower, other = [each for each in members if each.status()["role"] != "leader"][:2]
    follower.catch_up_with(other)
    running = follower.mebibytes("VmRSS")
    items = sum(each.size for each in cluster.structures())
    print(f"running, with {items:,} items: {running} MiB (peak {follower.mebibytes('VmHWM')} MiB)")

    follower.kill()
    follower.start()
    follower.catch_up_with(other)
    starting = follower.mebibytes("VmHWM")
    print(f"starting after a kill: {starting} MiB, {starting / running:.2f} times")

    before = follower.status()["snapshot"]["index"]
    follower.process.send_signal(signal.SIGSTOP)
    time.sleep(SILENCE)
    overwrite(cluster, limit, value_size)
    follower.forget_peak()
    follower.process.send_signal(signal.SIGCONT)
    follower.longest_step()
    follower.catch_up_with(other)
    seconds, cpu_seconds = follower.longest_step()
    if follower.status()["snapshot"]["index"] == before:
        sys.exit("failed: the follower needed no snapshot")
    catching_up = follower.mebibytes("VmHWM")
    print(f"catching up: {catching_up} MiB, {catching_up / running:.2f} times")
    print(f"its longest step meanwhile: {1000 * seconds:.0f} ms, and {1000 * cpu_seconds:.0f} ms of CPU time")

    cluster.queue("tasks", bytes).clear()
    cluster.dict("values", bytes).clear()
    follower.kill()
    follower.start()
    for member in (other, follower):
        member.shrink_to(running / 2)
    purged, restarted, peak = other.mebibytes("VmRSS"), *map(follower.mebibytes, ("VmRSS", "VmHWM"))
    print(f"after a purge: {purged} MiB; after a purge and a kill: {restarted} MiB (peak {peak} MiB)")
    are_running = all(each.process.poll() is None for each in members)
    return (
        are_running
        and starting <= START_FACTOR_MAX * running
        and catching_up <= CATCH_UP_FACTOR_MAX * running
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--limit-mib", type=int, default=BYTES_MAX >> 20, help="the limit on the structures")
    parser.add_argument("--value-size", type=int, default=2048, help="bytes in each value and task")
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        ports = stack.enter_context(closing(PortReservation()))
        peers = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in "abc")
        members = []
        for name in "abc":
            members.append(Member(directory, name, peers, ports))
            stack.callback(members[-1].kill)
        for member in members:
            member.wait_until(lambda status: status["caught_up"] and not status["starting"])
        urls = [member.url for member in members]
        cluster = stack.enter_context(oarlock.sync.connect(urls, request_timeout=PATIENCE))
        has_passed = measure(members, cluster, options.limit_mib << 20, options.value_size)
    print("passed" if has_passed else "failed")
    return 0 if has_passed else 1


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        sys.exit(run_process(serve(*sys.argv[2:]), "ERROR"))
    sys.exit(main())
