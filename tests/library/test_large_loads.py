"""A member replays its log from the disk, and a ready follower gives up its state for a large snapshot."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any
from weakref import WeakSet

import pytest

import oarlock
from oarlock.library.member import safeguards, snapshot_timing
from oarlock.library.named.state.registry import Registry
from oarlock.library.named.state.structures import Structures
from oarlock.machine.backends import objects
from oarlock.machine.snapshots import cursor, reader
from oarlock.ready.member import _ReadyReplica
from oarlock.runtime import snapshot_fetcher
from oarlock.runtime.settings import SnapshotPolicy
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import entry_cache
from tests.deployments.test_safeguards import crash_image
from tests.polling import PATIENCE, eventually, until

# These tests watch a member while a thread or a child works, which takes no virtual time.
pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture
def ports(monkeypatch: pytest.MonkeyPatch) -> Iterator[PortReservation]:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    monkeypatch.setattr(safeguards, "PEER_SECONDS", 0.1)
    with closing(PortReservation()) as ports:
        yield ports


class Journal(oarlock.StateMachine):
    def __init__(self) -> None:
        self.lines: list[str] = []

    @oarlock.command
    def add(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)

    def snapshot(self) -> list[str]:
        return self.lines

    def restore(self, lines: list[str]) -> None:
        self.lines = lines


class Miscounting(Journal):
    @oarlock.command
    def add(self, line: str) -> int:
        self.lines += [line, line]
        return len(self.lines)


class WithoutCommand(oarlock.StateMachine):
    __init__, snapshot, restore = Journal.__init__, Journal.snapshot, Journal.restore


async def test_a_start_replays_and_verifies_entries_that_it_does_not_keep_in_memory(
    tmp_path: Path, ports: PortReservation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(entry_cache, "BYTES_KEPT", 1000)
    # Only built-in classes drop such entries, but the verification needs a class that can be edited.
    monkeypatch.setattr(objects, "_may_omit_state", lambda methods: False)
    peers, lines = {"a": f"http://{HOST}:{ports.take()}"}, [f"{number:100}" for number in range(60)]

    def member(machine: Any, directory: str) -> oarlock.Replica[Journal]:
        return oarlock.Replica(machine, name="a", data_dir=tmp_path / directory, initial_cluster=peers)

    async with member(Journal(), "a") as replica:
        for line in lines:
            await replica.submit(Journal.add, line)
            if line is lines[5]:
                await replica.snapshot()
        await crash_image(replica, tmp_path)
    with pytest.raises(oarlock.IncompatibleCode, match="has another result"):
        await member(Miscounting(), "crashed").start()
    with pytest.raises(oarlock.IncompatibleCode, match="cannot apply the log entry"):
        await member(WithoutCommand(), "crashed").start()
    async with member(journal := Journal(), "crashed") as replica:
        status = replica.status()
        assert status.first_index > status.snapshot.index + 40
        assert journal.lines == lines
        assert await replica.submit(Journal.add, "") == 61


async def test_a_ready_follower_serves_nothing_between_its_old_state_and_a_large_snapshot(
    tmp_path: Path, ports: PortReservation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_fetcher, "DEFERRED_BYTES_MIN", 0)
    loading, may_load, prepare = threading.Event(), threading.Event(), snapshot_fetcher.prepare

    def slow_prepare(*arguments: Any) -> Any:
        loading.set()
        assert may_load.wait(PATIENCE)
        return prepare(*arguments)

    def noting_unload(machine: Structures) -> list[Any]:
        old.update(each.battery for each in machine._structures.values())
        assert old
        return Registry.unload(machine)

    old: WeakSet[Any] = WeakSet()
    monkeypatch.setattr(Structures, "unload", noting_unload)
    monkeypatch.setattr(snapshot_fetcher, "prepare", slow_prepare)
    monkeypatch.setattr(reader, "WHOLE_BYTES_MAX", 0)
    monkeypatch.setattr(cursor, "SLICE_BYTES", 20)
    peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}

    def member(name: str, machine: Structures) -> _ReadyReplica:
        options = {"snapshots": SnapshotPolicy(trailing_entries=2), "request_timeout": PATIENCE}
        return _ReadyReplica(
            machine,
            lambda status: status,
            False,
            name=name,
            data_dir=tmp_path / name,
            initial_cluster=peers,
            **options,
        )

    async with AsyncExitStack() as stack:
        a, b, c = await asyncio.gather(
            *(stack.enter_async_context(member(name, Structures())) for name in peers)
        )
        await c.submit(Structures.dict_set, "d", "key", b"old")
        await c.close()
        stale = a.status().last_index

        async def has_dropped_the_next_entry() -> bool:
            await a.submit(Structures.dict_set, "d", "key", b"changed")
            return min(a.status().first_index, b.status().first_index) > stale + 1

        await eventually(has_dropped_the_next_entry)
        c = await stack.enter_async_context(member("c", Structures()))
        stack.callback(may_load.set)
        await until(loading.is_set)
        assert not old
        with pytest.raises(oarlock.Busy, match="loading a snapshot"):
            c.local.frontend.reads.check_readable()
        with pytest.raises(oarlock.OarlockError, match="loading a snapshot"):
            await c.backup(tmp_path / "backup")
        await a.submit(Structures.dict_set, "d", "later", b"new")
        may_load.set()
        await until(lambda: c.status().applied_index == a.status().applied_index)
        assert await c.query(Structures.dict_copy, "d") == {"key": b"changed", "later": b"new"}
