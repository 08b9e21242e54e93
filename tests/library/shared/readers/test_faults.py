"""Three shared members stay linearizable while their readers are killed and frozen."""

import asyncio
import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import psutil
import pytest

import oarlock
from oarlock.linearizability import REGISTER, Operation, Verdict, check
from oarlock.server.processes import HOST, PortReservation
from tests.library.shared.readers.archive import WAL_BYTES, Archive, SignedArchive, descendants
from tests.polling import PATIENCE, eventually, until
from tests.settings import seed_or
from tests.shared_member import has_ended, member_in

NAMES = "abc"
SCAN_BYTES = 50_000
TIMEOUT = 2.0
_MESSAGES_IN_FLIGHT = 260
"""More than a leader sends to a follower that does not answer."""


class Cluster:
    """Has a worker of each member, with callers that record what they see."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory, self.dice = directory, random.Random(seed_or(1))
        self.peers = {name: f"http://{HOST}:{ports.take()}" for name in NAMES}
        self.replicas: dict[str, oarlock.Replica[Archive]] = {}
        self.history: list[Operation] = []
        self.in_readers: Counter[str] = Counter()
        self.writes = self.faults = self.wal_bytes = 0
        self._numbers = count(1)

    async def start(self, name: str, kind: type[Archive]) -> None:
        replica = oarlock.Replica(
            kind(),
            name=name,
            data_dir=self.directory / name,
            initial_cluster=self.peers,
            request_timeout=PATIENCE,
            snapshots=oarlock.SnapshotPolicy(trailing_entries=0, archive_seconds=0),
            shared=True,
        )
        await replica.start()
        self.replicas[name] = replica

    async def stop(self, name: str) -> None:
        process = member_in(self.directory / name)
        await self.replicas.pop(name).close()
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGTERM)  # so that it does not wait for other workers
        await eventually(lambda: has_ended(self.directory / name))

    async def call(self, name: str, *, writes: bool) -> None:
        while True:
            await asyncio.sleep(self.dice.uniform(0, 0.03))
            if (replica := self.replicas.get(name)) is None:
                continue
            kind, key, number = type(replica.machine), self.dice.choice("xy"), next(self._numbers)
            called, returned, result = time.monotonic(), None, None
            try:
                if writes:
                    await replica.within(TIMEOUT).submit(kind.write, key, number, SCAN_BYTES)
                    self.writes += 1
                else:
                    result, copy, process = await replica.within(TIMEOUT).query(kind.read, key)
                    assert result == copy
                    self.in_readers[name] += process not in {member_in(self.directory / e) for e in NAMES}
                returned = time.monotonic()
            except oarlock.RequestError:
                pass
            finally:
                what = {"op": "write", "args": [number]} if writes else {"op": "read", "result": result}
                self.history.append(
                    Operation(client=number, key=key, called=called, returned=returned, **what)
                )

    async def harm_readers(self) -> None:
        while True:
            await asyncio.sleep(0.3)
            directory = self.directory / self.dice.choice(NAMES)
            if not (readers := descendants(directory)):
                continue
            victim, fault = self.dice.choice(readers), self.faults % 3
            # The forker would kill a stopped reader at once.
            forkers = descendants(directory, "oarlock-forker") if fault == 2 else []
            with suppress(psutil.NoSuchProcess):
                try:
                    for each in forkers:
                        each.suspend()
                    victim.send_signal(signal.SIGSTOP if fault else signal.SIGKILL)
                    await asyncio.sleep(TIMEOUT * 1.2 if forkers else 0)
                finally:
                    for each in forkers:
                        each.resume()
            self.faults += 1

    async def watch_wals(self) -> None:
        while True:
            await asyncio.sleep(0.05)
            with suppress(FileNotFoundError):
                self.wal_bytes = max(self.wal_bytes, self.largest_wal())

    def largest_wal(self) -> int:
        return max(
            (each.stat().st_size for each in self.directory.glob("*/sqlite/*/state.db-wal")), default=0
        )

    async def until_busy(self, writes: int, faults: int = 0) -> None:
        """Wait for more writes and faults, and for reads in readers through each member."""
        writes, faults, before = self.writes + writes, self.faults + faults, self.in_readers.copy()
        await until(lambda: self.writes >= writes and self.faults >= faults)
        await until(lambda: all(self.in_readers[name] >= before[name] + 5 for name in NAMES))

    async def leave_behind(self, name: str) -> None:
        """Stop a running member until it needs a snapshot, which replaces the file of its readers."""
        copies = {*(self.directory / name).glob("sqlite/*/state.db")}
        others = [replica for each, replica in self.replicas.items() if each != name]
        os.kill(process := member_in(self.directory / name), signal.SIGSTOP)
        try:
            for number in range(_MESSAGES_IN_FLIGHT):
                await others[0].submit(Archive.write, "filler", number)
            for each in others:
                await each.snapshot()
        finally:
            os.kill(process, signal.SIGCONT)
        await until(lambda: not any(each.exists() for each in copies))
        assert member_in(self.directory / name) == process


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    with closing(PortReservation()) as ports:
        cluster = Cluster(tmp_path, ports)
        yield cluster
        await asyncio.gather(*map(cluster.stop, [*cluster.replicas]))


@pytest.mark.processes
@pytest.mark.skipif(sys.platform != "linux", reason="readers need Linux")
async def test_reads_are_linearizable_across_faults_a_snapshot_and_a_migration(cluster: Cluster, capfd):
    await asyncio.gather(*(cluster.start(name, Archive) for name in NAMES))
    await cluster.replicas["a"].wait_for_leader()
    async with asyncio.TaskGroup() as group:
        work = [cluster.call(name, writes=writes) for name in NAMES for writes in (True, False, False)]
        tasks = [group.create_task(each) for each in (*work, cluster.watch_wals())]
        await cluster.until_busy(writes=150)
        assert cluster.wal_bytes < cluster.writes * SCAN_BYTES  # That is less than half of what was written.
        tasks.append(group.create_task(cluster.harm_readers()))
        await cluster.until_busy(writes=50, faults=3)
        await cluster.leave_behind(next(name for name in NAMES if not cluster.replicas[name].is_leader))
        await cluster.until_busy(writes=50)
        for name in NAMES:
            await cluster.stop(name)
            await cluster.start(name, SignedArchive)
            await cluster.until_busy(writes=20)
        await until(lambda: all(each.status().machine.version == 2 for each in cluster.replicas.values()))
        await cluster.until_busy(writes=50, faults=3)
        await until(lambda: cluster.largest_wal() < 2 * WAL_BYTES)
        for task in tasks:
            task.cancel()
    assert check(cluster.history, REGISTER).verdict is Verdict.LINEARIZABLE
    assert "cannot continue" not in capfd.readouterr().err
    # A frozen reader pins the WAL until its timeout, for which the pace of the writers allows this much.
    assert cluster.wal_bytes < 64 * WAL_BYTES
