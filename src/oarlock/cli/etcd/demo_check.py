"""`oarlock demo --check`: kills members under load, and verifies that no acknowledged write is lost.

While clients continuously write numbered keys, the check kills the leader with SIGKILL and restarts it. The
check then kills and restarts all three members. Finally, every acknowledged write is looked up in each
member's local data, and the members' contents are compared.
"""

import asyncio
import hashlib
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from oarlock.cli.loadgen.failover import leader_endpoint
from oarlock.cli.streams import for_drawing
from oarlock.client import Client, prefix_end
from oarlock.errors import OarlockError
from oarlock.host.timeouts import wait_for
from oarlock.server.processes import ProcessCluster

WRITERS = 24
WRITES_BEFORE, WRITES_WITHOUT_LEADER, WRITES_RESTARTED, WRITES_AFTER = 2000, 1000, 500, 500
WRITE_TIMEOUT = 10.0
RETRY_PAUSE = 0.02
STALL_TIMEOUT = 25.0
"""Seconds without progress after which the check fails."""
PAGE = 1000
PREFIX = b"check/"


class WriteLoad:
    """Clients that write numbered keys until they are stopped, and record the acknowledged writes.

    A write with an unknown outcome is retried until it is acknowledged, which is safe because the write is
    idempotent.
    """

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.acknowledged: dict[bytes, bytes] = {}
        self._endpoints = list(endpoints)
        self._stopping = False
        self._newest_send = 0.0
        """The time at which the latest acknowledged write was sent."""
        self._tasks = [asyncio.create_task(self._write(number)) for number in range(WRITERS)]

    async def stop(self) -> None:
        """Let every writer finish its current write, then stop."""
        self._stopping = True
        await wait_for(asyncio.gather(*self._tasks), STALL_TIMEOUT)

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def wait_for(self, more: int, show: Callable[[str], None]) -> None:
        """Wait until the number of acknowledged writes has grown by `more`.

        Raises:
            OarlockError: The writers make no progress.
        """
        goal = len(self.acknowledged) + more
        await self._until(lambda: len(self.acknowledged) >= goal, show)

    async def wait_for_write_after(self, moment: float, show: Callable[[str], None]) -> float:
        """Wait until a write sent after `moment` is acknowledged, and return the seconds since `moment`."""
        await self._until(lambda: self._newest_send > moment, show)
        return time.monotonic() - moment

    async def _until(self, done: Callable[[], bool], show: Callable[[str], None]) -> None:
        written, since = 0, time.monotonic()
        while not done():
            if len(self.acknowledged) != written:
                written, since = len(self.acknowledged), time.monotonic()
            elif time.monotonic() - since > STALL_TIMEOUT:
                raise OarlockError(f"writing stalled: no progress within {STALL_TIMEOUT:g} s")
            show(f"{written:,} writes acknowledged")
            await asyncio.sleep(0.01)

    async def _write(self, writer: int) -> None:
        first, number = writer % len(self._endpoints), 0
        endpoints = self._endpoints[first:] + self._endpoints[:first]
        async with Client(endpoints, timeout=WRITE_TIMEOUT) as client:
            while not self._stopping:
                key = PREFIX + b"%02d/%06d" % (writer, number)
                value = hashlib.sha256(key).hexdigest().encode()
                sent = time.monotonic()
                try:
                    await client.put(key, value)
                except OarlockError:
                    await asyncio.sleep(RETRY_PAUSE)
                    continue
                self.acknowledged[key] = value
                self._newest_send = max(self._newest_send, sent)
                number += 1


async def contents(endpoint: str) -> tuple[int, dict[bytes, tuple[bytes, int, int]]]:
    """Return a member's revision and its local data, as a map from key to (value, mod revision, version).

    Raises:
        OarlockError: The member does not respond.
    """
    found: dict[bytes, tuple[bytes, int, int]] = {}
    start, end, revision = PREFIX, prefix_end(PREFIX), 0
    async with Client(endpoint, timeout=WRITE_TIMEOUT, retry=False) as client:
        while True:
            page = await client.get(start, range_end=end, limit=PAGE, revision=revision, serializable=True)
            revision = revision or page.header.revision
            found |= {pair.key: (pair.value, pair.mod_revision, pair.version) for pair in page.kvs}
            if not page.more:
                return revision, found
            start = page.kvs[-1].key + b"\0"


async def agreed_contents(endpoints: Sequence[str]) -> list[dict[bytes, tuple[bytes, int, int]]]:
    """Return every member's contents, once all members are at the same revision.

    Raises:
        OarlockError: The members do not reach the same revision in time.
    """
    deadline = time.monotonic() + STALL_TIMEOUT
    while True:
        try:
            held = [await contents(endpoint) for endpoint in endpoints]
        except OarlockError as error:
            held, problem = [], str(error)
        else:
            problem = f"revisions {', '.join(str(revision) for revision, _ in held)}"
        if len({revision for revision, _ in held}) == 1:
            return [found for _, found in held]
        if time.monotonic() > deadline:
            raise OarlockError(f"the members did not converge: {problem}")
        await asyncio.sleep(0.05)


class CheckResults(NamedTuple):
    """The results that `oarlock demo --check` prints in its summary."""

    acknowledged: int
    lost: int
    members_differ: bool
    failover_seconds: float
    recovery_seconds: float


async def check_cluster(directory: Path) -> int:
    """Run the whole check.

    Returns:
        The exit code: 0 if nothing was lost and all members agree, 1 otherwise.
    """
    began = time.monotonic()
    try:
        with _Progress() as progress:
            results = await _storm(ProcessCluster(directory), progress)
    except OarlockError as error:
        click.echo(f"demo: {error}", err=True)
        return 1
    click.echo()
    click.echo(f"  writes acknowledged   {results.acknowledged:>8,}")
    click.echo(f"  lost                  {results.lost:>8,}")
    click.echo(f"  members agree         {'no' if results.members_differ else 'yes':>8}")
    click.echo(f"  failover              {results.failover_seconds:>7.2f}s  (leader killed → next write)")
    click.echo(f"  full restart          {results.recovery_seconds:>7.2f}s  (all killed → next write)")
    click.echo(f"  took                  {time.monotonic() - began:>7.1f}s")
    return 1 if results.lost or results.members_differ else 0


async def _storm(processes: ProcessCluster, progress: _Progress) -> CheckResults:
    progress.begin("start three members")
    async with processes as cluster:
        progress.done(", ".join(f"{member.name} {member.endpoint}" for member in cluster.members))
        writers = WriteLoad(cluster.endpoints)
        try:
            progress.begin(f"write with {WRITERS} clients")
            await writers.wait_for(WRITES_BEFORE, progress.show)
            progress.done(f"{len(writers.acknowledged):,} acknowledged")

            endpoint = await leader_endpoint(cluster.endpoints)
            leader = next(member for member in cluster.members if member.endpoint == endpoint)
            progress.begin(f"kill the leader, {leader.name}, with SIGKILL")
            killed = time.monotonic()
            leader.kill()
            failover = await writers.wait_for_write_after(killed, progress.show)
            await writers.wait_for(WRITES_WITHOUT_LEADER, progress.show)
            progress.done(f"the next write was acknowledged after {failover:.2f} s")

            progress.begin(f"restart {leader.name}")
            leader.start()
            await leader.wait_ready()
            await writers.wait_for(WRITES_RESTARTED, progress.show)
            progress.done(f"{len(writers.acknowledged):,} acknowledged")

            progress.begin("kill all three, and restart them")
            killed = time.monotonic()
            cluster.kill()
            cluster.start()
            recovery = await writers.wait_for_write_after(killed, progress.show)
            await cluster.wait_ready()
            await writers.wait_for(WRITES_AFTER, progress.show)
            await writers.stop()
            progress.done(f"{len(writers.acknowledged):,} acknowledged")
        finally:
            writers.cancel()

        progress.begin("look up every acknowledged write on every member")
        acknowledged = len(writers.acknowledged)
        held = await agreed_contents(cluster.endpoints)
        missing = {
            key
            for found in held
            for key, value in writers.acknowledged.items()
            if key not in found or found[key][0] != value
        }
        progress.done(f"{len(held)} × {acknowledged:,} compared, {len(missing)} lost")
        differ = any(found != held[0] for found in held)
        return CheckResults(acknowledged, len(missing), differ, failover, recovery)


class _Progress:
    """Prints one line for each step of the check. On a terminal, the current step shows its progress."""

    def __init__(self) -> None:
        from rich.console import Console

        self._console = Console(file=for_drawing(sys.stdout), highlight=False)
        self._status = self._console.status("") if self._console.is_terminal else None
        self._step = ""

    def __enter__(self) -> _Progress:
        if self._status:
            self._status.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._status:
            self._status.stop()

    def begin(self, step: str) -> None:
        self._step = step
        self.show("")

    def show(self, detail: str) -> None:
        if self._status:
            self._status.update(f"{self._step}  [dim]{detail}[/dim]")

    def done(self, detail: str) -> None:
        self._console.print(f"[green]✓[/green] {self._step}: {detail}", soft_wrap=True)
