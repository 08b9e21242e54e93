"""Harms the members of a loaded cluster, one after the other, and checks that it heals without help.

Every few seconds, a random member suffers one of these faults:

- `directory`: it loses its data directory.
- `copy`: it gets an old copy of its data directory.
- `log`, `snapshot`, `store`: a bit of this part of its data is flipped.
- `disk`: its disk is full for a while. Clients write much meanwhile, and the process may be killed.
- `kill`: its process is killed. All other faults except `disk` begin with that, too.

Some members are killed once more on their way back.

At most a minority is damaged at the same time. A member counts as damaged until it serves, is a voter, and
has the same data as a majority.

Like a supervisor with `deploy/oarlock.service`, this program starts a failed process again. It does nothing
else to heal the cluster. The run passes if

- no acknowledged write is lost, and reads are linearizable (`traffic` describes these checks),
- every member returns in time, and then deletes its quarantines (`quarantine_watch` has the exception),
- and in the end, all members are voters with equal hashes.

Each member has its own disk, in memory. The disks disappear when this process ends. Mounting them needs root,
or a kernel that allows mounts in a user namespace. Without that, `disk` is left out::

    python -m tests.integration.soak --seconds 600
"""

import argparse
import asyncio
import contextlib
import math
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.harm import DAMAGED, Disk
from tests.integration.quarantine_watch import QuarantineWatch
from tests.integration.traffic import Traffic, agreed_hash
from tests.polling import comes_true

FAULTS = ("directory", "copy", *DAMAGED, "disk", "kill")
RESTART_SECONDS = 0.5
"""How long the supervisor waits before it starts a failed process again."""
FINAL_CODES = (0, 2)
"""Exit codes after which a supervisor with `deploy/oarlock.service` does not start a member again."""
FULL_SECONDS_MIN = 3.0
"""How long a disk is full at least, so that the member needs more space in that time."""
CRASH_SECONDS_MAX = 5.0
"""When to kill a member once more, at the latest."""
RETURN_SECONDS = 400.0
"""How long a member may take to return. On a busy machine, everything takes longer."""
_CAN_MOUNT = "ORDEAL_CAN_MOUNT"
"""Set in the process that may have its own mount namespace: whether it has one."""


class Failed(AssertionError):
    """The cluster did not heal without help."""


class Ordeal:
    """The faults of one run, and the supervisor of the members."""

    def __init__(self, cluster: ProcessCluster, traffic: Traffic, options: argparse.Namespace) -> None:
        self._cluster = cluster
        self._traffic = traffic
        self._options = options
        self._chance = random.Random(options.seed)
        self._began = time.monotonic()
        self._disks = {
            member: Disk(
                cluster.directory / member.name, cluster.directory / f"{member.name}.copy", self._chance
            )
            for member in cluster.members
        }
        self._damaged: dict[MemberProcess, asyncio.Task[None]] = {}
        self._dead: set[MemberProcess] = set()
        """Members that must not be started yet, because a fault is changing their data."""
        self._left: list[str] = []
        """The faults of this round that did not happen yet."""
        self.returns: defaultdict[str, list[float]] = defaultdict(list)
        """For each fault, the seconds until the member had returned."""
        self.quarantines = QuarantineWatch(cluster.members, self._say)

    async def run(self) -> None:
        """Harm members until the time is over, and wait until all have returned."""
        work = (self._harm(), self._supervise(), self._watch(), self.quarantines.run(self._damaged))
        chores = [asyncio.create_task(chore) for chore in work]
        try:
            done, _ = await asyncio.wait(chores, return_when=asyncio.FIRST_COMPLETED)
            for chore in done:
                chore.result()
        finally:
            tasks = [*chores, *self._damaged.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _harm(self) -> None:
        interval = self._options.interval
        for number in range(1, max(round(self._options.seconds / interval), 1) + 1):
            await asyncio.sleep(self._began + number * interval - time.monotonic())
            while len(self._damaged) > (len(self._disks) - 1) // 2 - 1:
                await self._one_returns()
            fault, member = self._choose()
            self._damaged[member] = asyncio.create_task(self._suffer(fault, member))
        while self._damaged:
            await self._one_returns()
        await self.quarantines.finish()

    async def _one_returns(self) -> None:
        done, _ = await asyncio.wait(self._damaged.values(), return_when=asyncio.FIRST_COMPLETED)
        for member in [member for member, task in self._damaged.items() if task in done]:
            self._damaged.pop(member).result()

    def _choose(self) -> tuple[str, MemberProcess]:
        """Choose a fault that is possible, and a member without damage. Each fault has its turn."""
        for _ in range(2):
            for fault in self._left:
                able = [
                    member
                    for member, disk in self._disks.items()
                    if member not in self._damaged and disk.can_suffer(fault)
                ]
                if able:
                    self._left.remove(fault)
                    return fault, self._chance.choice(able)
            faults = self._options.faults
            self._left += self._chance.sample(faults, len(faults))
        raise Failed("none of the chosen faults is possible: a copy, for example, needs an earlier fault")

    async def _suffer(self, fault: str, member: MemberProcess) -> None:
        began = time.monotonic()
        disk = self._disks[member]
        if fault == "disk":
            restart = self._chance.random() < 0.5
            seconds = max(self._options.interval / 2, FULL_SECONDS_MIN)
            self._say(f"{member.name}: disk" + (", and a restart" if restart else ""))
            with disk.full() as fill:
                writing = asyncio.create_task(write_much(self._cluster.endpoints))
                while time.monotonic() < began + seconds:
                    fill()
                    if restart and time.monotonic() > began + seconds / 2:
                        restart = False
                        member.kill()
                    await asyncio.sleep(0.05)
                writing.cancel()
                await asyncio.wait([writing])
        else:
            self._dead.add(member)
            member.kill()
            details = await asyncio.to_thread(disk.suffer, fault)
            self._say(f"{member.name}: {fault}" + (f" ({details})" if details else ""))
            self._dead.remove(member)
        crash = time.monotonic() + self._chance.uniform(0.0, CRASH_SECONDS_MAX)
        if self._chance.random() < 0.7:
            crash = math.inf
        while not (await votes(member) and await agrees(member, self._cluster.members)):
            if time.monotonic() > crash:
                crash = math.inf
                self._say(f"{member.name} is killed on its way back")
                member.kill()
            if time.monotonic() > began + RETURN_SECONDS:
                raise Failed(f"{member.name} did not return in {RETURN_SECONDS:g} s\n{member.log_tail(40)}")
            await asyncio.sleep(0.1)
        seconds = time.monotonic() - began
        self.returns[fault].append(seconds)
        self._say(f"{member.name} has returned after {seconds:.1f} s")

    async def _supervise(self) -> None:
        """Start failed processes again."""
        while True:
            for member in self._disks:
                if member.running or member in self._dead:
                    continue
                code = member.wait(0)
                if code > 0:
                    self._say(f"{member.name} ended with exit code {code}")
                if code in FINAL_CODES:
                    raise Failed(f"{member.name} ended with exit code {code}\n{member.log_tail(40)}")
                await asyncio.sleep(RESTART_SECONDS)
                if member not in self._dead:
                    member.start()
            await asyncio.sleep(0.05)

    async def _watch(self) -> None:
        """Fail if the clients have found a violation, or if they make no progress."""
        while True:
            await self._traffic.progress(self._cluster.members)

    def _say(self, what: str) -> None:
        print(f"{time.monotonic() - self._began:7.1f} s  {what}", flush=True)


async def write_much(endpoints: Sequence[str]) -> None:
    """Write large values until cancelled, so that the members' files grow."""
    value = bytes(100_000)
    async with Client(endpoints) as client:
        while True:
            for key in range(10):
                with contextlib.suppress(OarlockError):
                    await client.put(f"large/{key}", value)
                await asyncio.sleep(0.05)


async def votes(member: MemberProcess) -> bool:
    """Return whether a member serves, and is a voter."""
    try:
        async with Client(member.endpoint, timeout=5.0, retry=False) as client:
            await client.put(f"returned/{member.name}", "")
            members = (await client.members()).members
    except OarlockError, OSError:
        return False
    return [found.is_learner for found in members if found.name == member.name] == [False]


async def agrees(member: MemberProcess, members: Sequence[MemberProcess]) -> bool:
    """Return whether a majority has the same data as this member."""
    found = []
    revision = 0
    for each in (member, *(other for other in members if other is not member)):
        try:
            async with Client(each.endpoint, timeout=5.0, retry=False) as client:
                answer = await client.hash_kv(revision)
        except OarlockError, OSError:
            if each is member:
                return False
        else:
            revision = revision or answer.header.revision
            found.append((answer.hash, answer.compact_revision))
    return 2 * found.count(found[0]) > len(members)


async def check(cluster: ProcessCluster, traffic: Traffic) -> int:
    """Check that nothing is lost, and that all members are voters with the same data. Return its hash."""
    async with Client(cluster.endpoints, timeout=RETURN_SECONDS) as client:
        members = (await client.members()).members
        alarms = (await client.alarms()).alarms
    names = sorted(member.name for member in members)
    if names != sorted(member.name for member in cluster.members) or any(m.is_learner for m in members):
        raise Failed(f"not all members are voters: {members}")
    if alarms:
        raise Failed(f"there are alarms: {alarms}")
    await traffic.check_nothing_lost(cluster.members)
    return await agreed_hash(cluster.endpoints)


async def endure(directory: Path, options: argparse.Namespace) -> None:
    """Run the ordeal. Raises AssertionError or `OarlockError` if the cluster fails."""
    flags = ("--snapshot-count", str(options.snapshot_count), "--auto-compaction-retention", "1m")
    async with ProcessCluster(directory, options.members, flags=flags) as cluster:
        traffic = Traffic(cluster.endpoints, pause=options.pause, idle_pause=0.0, seed=options.seed)
        ordeal = Ordeal(cluster, traffic, options)
        began = time.monotonic()
        try:
            async with traffic.running():
                await ordeal.run()
        finally:
            seconds = time.monotonic() - began
            writes = len(traffic.acknowledged)
            print(f"\n{'acknowledged writes':24}{writes:10,}  ({writes / seconds:,.0f} a second)")
            print(f"{'failed requests':24}{traffic.failures.total():10,}  {dict(traffic.failures)}")
            print(f"{'longest pause':24}{traffic.longest_gap(began, time.monotonic()):10.1f} s")
            for fault, times in ordeal.returns.items():
                print(
                    f"{f'returned after {fault}':24}{len(times):10}  "
                    f"({statistics.median(times):.1f} s, at most {max(times):.1f} s)"
                )
            print(ordeal.quarantines.summary)
        # Damage in a store may still be found and repaired.
        found = await comes_true(lambda: check(cluster, traffic), OarlockError)
        print(f"{'hash of all members':24}{found:10x}")


def mount_disks(directory: Path, options: argparse.Namespace) -> None:
    """Mount a disk in memory at each directory in which a `ProcessCluster` keeps a member's data."""
    for number in range(1, options.members + 1):
        disk = directory / f"m{number}"
        disk.mkdir()
        flags = ("-t", "tmpfs", "-o", f"size={options.disk_mb}m", "tmpfs")
        subprocess.run(["mount", *flags, str(disk)], check=True)


def parsed(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=60.0, help="time in which the faults begin")
    parser.add_argument("--interval", type=float, default=20.0, help="seconds from one fault to the next")
    parser.add_argument("--members", type=int, default=5)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--pause", type=float, default=0.02, help="seconds between a client's requests")
    parser.add_argument("--snapshot-count", type=int, default=1000, help="see `oarlock serve`")
    parser.add_argument("--disk-mb", type=int, help="by default, more for a longer run")
    parser.add_argument("--logs", type=Path, help="a directory for the members' output")
    options = parser.parse_args(arguments)
    if options.members < 3:
        parser.error("fewer than three members cannot lose one")
    options.disk_mb = options.disk_mb or 100 + int(options.seconds / 2)
    return options


def begin_again() -> None:
    """Replace this process by one with its own mount namespace, if that is possible."""
    flags = ["--mount"] if os.geteuid() == 0 else ["--mount", "--map-root-user"]
    prefix = ["unshare", *flags]
    attempt = [*prefix, "mount", "-t", "tmpfs", "tmpfs", tempfile.gettempdir()]  # only in the new namespace
    possible = shutil.which("unshare") and not subprocess.run(attempt, check=False).returncode
    command = [*(prefix if possible else ()), sys.executable, "-m", "tests.integration.soak", *sys.argv[1:]]
    os.execvpe(command[0], command, {**os.environ, _CAN_MOUNT: "yes" if possible else "no"})


def main() -> int:
    options = parsed()
    if _CAN_MOUNT not in os.environ:
        begin_again()
    can_mount = os.environ[_CAN_MOUNT] == "yes"
    if not can_mount:
        options.faults = [fault for fault in options.faults if fault != "disk"]
    print(f"seed {options.seed}, faults: {', '.join(options.faults)}", flush=True)
    with tempfile.TemporaryDirectory(prefix="oarlock-ordeal-", ignore_cleanup_errors=True) as name:
        directory = Path(name)
        try:
            if can_mount:
                mount_disks(directory, options)
            asyncio.run(endure(directory, options))
        except (AssertionError, OarlockError) as error:
            print(f"\nFAILED, seed {options.seed}: {error}")
            return 1
        finally:
            if options.logs:
                options.logs.mkdir(parents=True, exist_ok=True)
                for log in directory.glob("*.log"):
                    shutil.copy(log, options.logs)
            for mounted in directory.iterdir():
                if mounted.is_mount():
                    subprocess.run(["umount", "--lazy", str(mounted)], check=False)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
