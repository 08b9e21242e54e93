"""The snapshots that a member writes in pauses, and after its state has shrunk."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.consistency import replica_check
from oarlock.library.consistency.checksum_files import ChecksumFiles
from oarlock.library.member import snapshot_budget, snapshot_timing
from oarlock.library.named.state.structures import Structures
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.server.processes import HOST, PortReservation
from tests.polling import until

pytestmark = pytest.mark.slow
TICK_SECONDS = 0.01
BYTES_PER_SECOND = snapshot_budget._BYTES_PER_SECOND


@pytest.fixture(autouse=True)
def _quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", TICK_SECONDS)
    monkeypatch.setattr(replica_check, "INTERVAL", TICK_SECONDS)
    monkeypatch.setattr(replica_check, "_STATE_SHARE", 0)
    monkeypatch.setattr(snapshot_budget, "_BYTES_PER_SECOND", 0)
    monkeypatch.setattr(snapshot_budget, "SHRUNK_BYTES_MIN", 100_000)


@asynccontextmanager
async def member(machine: Any, path: Path) -> AsyncIterator[oarlock.Replica[Any]]:
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        async with oarlock.Replica(machine, name="a", data_dir=path, initial_cluster=peers) as replica:
            yield replica


async def test_small_writes_rewrite_the_state_only_once_they_add_up_to_its_size(tmp_path: Path) -> None:
    store = Dict[str, bytes]()
    async with member(store, tmp_path) as replica:
        await replica.submit(store.set, "large", os.urandom(600_000))
        await until(lambda: replica.status().snapshot.size > 600_000)
        first = replica.status().snapshot.index
        for beat in range(5):
            await replica.submit(store.set, "beat", bytes([beat]))
            await asyncio.sleep(10 * TICK_SECONDS)  # a pause
        assert replica.status().snapshot.index == first
        await replica.submit(store.set, "large", os.urandom(600_000))
        await until(lambda: replica.status().snapshot.index > first)


async def test_a_long_pause_pays_for_a_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_budget, "_BYTES_PER_SECOND", 500_000)
    monkeypatch.setattr(snapshot_budget, "_SHORT_PAUSE_SECONDS", 0)
    store = Dict[str, bytes]()
    async with member(store, tmp_path) as replica:
        await replica.submit(store.set, "large", os.urandom(600_000))
        await until(lambda: replica.status().snapshot.size > 600_000)
        first = replica.status().snapshot.index
        await replica.submit(store.set, "beat", b"")
        await until(lambda: replica.status().snapshot.index > first)


@pytest.mark.parametrize(("seconds", "most"), [(2, 30_000_000), (600, 45_000_000)])
async def test_the_snapshots_for_a_trickle_of_writes_cost_little_in_a_day(
    monkeypatch: pytest.MonkeyPatch, seconds: int, most: int
) -> None:
    """With a write every two seconds, the log and the journal of ext4 take 450 of the 500 MB of a day."""
    monkeypatch.setattr(snapshot_budget, "_BYTES_PER_SECOND", BYTES_PER_SECOND)
    runtime: Any = SimpleNamespace(applied_index=0, observations=SimpleNamespace(committed_bytes=0))
    now, spent, budget = asyncio.get_running_loop().time(), 0, snapshot_budget.SnapshotBudget(runtime)
    budget._clock = lambda: now
    for _ in range(86_400 // seconds):
        runtime.applied_index += 1
        runtime.observations.committed_bytes += 60
        budget.note_change()
        now += seconds
        if budget.allows_snapshot():
            budget.spend(500_000)
            spent += 500_000
    assert most * 0.8 < spent <= most


@pytest.mark.parametrize("is_named", [True, False])
async def test_a_state_that_has_shrunk_gets_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_named: bool
) -> None:
    monkeypatch.setattr(replica_check, "_SMALL_SECONDS", -1)  # No state is small enough for the pauses.
    items = {str(number): bytes(100) for number in range(3000)}
    machine: Any = Structures() if is_named else Dict[str, bytes]()
    async with member(machine, tmp_path) as replica:
        await (
            replica.submit(machine.dict_update, "d", items)
            if is_named
            else replica.submit(machine.update, items)
        )
        await replica.snapshot()
        await asyncio.sleep(2 * TICK_SECONDS)  # The member looks at its state.
        assert replica.status().snapshot.size > 300_000
        await (replica.submit(machine.dict_clear, "d") if is_named else replica.submit(machine.clear))
        await until(lambda: replica.status().snapshot.size < 10_000)


def test_a_trickle_of_checksums_is_synced_rarely_and_a_page_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[int] = []
    with closing(ChecksumFiles(tmp_path, owner=1, last=0)) as files:
        files.add_results(1, bytes(SUM_BYTES))
        files.tidy(0)
        monkeypatch.setattr(os, "fsync", synced.append)
        for index in range(2, 152):
            files.add_results(index, bytes(SUM_BYTES))
            files.tidy(0)
        assert len(synced) == 1
        files.add_results(152, bytes(4096))
        files.tidy(0)
        assert len(synced) == 2
