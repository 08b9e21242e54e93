"""A `Machine` in a `Replica`: the SQLite example, and one that keeps its state across a restart."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.machine import Command
from oarlock.machine.bytes_adapter import ChunkSource
from oarlock.server.processes import HOST, PortReservation
from oarlock.sim import storm
from tests.deployments.processes import Deployment
from tests.polling import PATIENCE

sys.path.insert(0, str(Path(__file__).parents[2] / "examples"))
from sqlite_machine import Database, transaction

CREATE = ["create table if not exists stock (item text unique, count integer check (count >= 0))"]
CHANGE = "insert into stock values (?1, max(?2, 0)) on conflict (item) do update set count = count + ?2"


def operation(dice: random.Random) -> Any:
    if dice.random() < 0.2:
        return (Database.dump,)
    return transaction(CREATE, *[(CHANGE, dice.choice("abc"), dice.randint(-5, 5)) for _ in range(2)])


def test_the_example_survives_a_storm() -> None:
    assert storm(Database, operations=operation, seeds=[1], seconds=1.5, fresh_processes=False).commands


@pytest.mark.processes
def test_dumps_are_equal_after_all_members_were_killed_and_one_was_added(tmp_path: Path) -> None:
    often = oarlock.SnapshotPolicy(entries=10, ratio=0, trailing_entries=0)
    with Deployment(tmp_path, kill=True, snapshots=often) as cluster, closing(PortReservation()) as ports:
        cluster.start("abc", Database)
        for number in range(35):
            cluster.submit("abc"[number % 3], transaction(CREATE, (CHANGE, f"item {number % 7}", 1)))
        cluster.stop("abc")
        cluster.start("abc", Database)
        assert cluster.ask_all(Database.select, "select sum(count) from stock") == [[(35,)]] * 3
        cluster.call("a", "add_member", "d", url := f"http://{HOST}:{ports.take()}")
        peers = cluster.options.pop("initial_cluster")
        cluster.options.update(join=peers["a"], peer_url=url)
        cluster.start("d", Database)
        assert cluster.ask_all(Database.dump) == [cluster.call("d", "query", Database.dump)] * 3
        assert "installed a snapshot" in cluster.log("d")


class Journal:
    """Keeps its state in a list that outlives it, as if on a disk."""

    can_snapshot = True

    def __init__(self, disk: list[Any]) -> None:
        self.disk = disk

    @property
    def applied_index(self) -> int:
        return self.disk[0]

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        results = []
        for command in commands:
            self.disk[1] += command.data
            results.append(len(self.disk[1]) if command.data else ValueError("empty"))
        self.disk[0] = applied_index
        return results

    def capture(self) -> ChunkSource:
        data = self.disk[1]
        return ChunkSource(lambda: iter([data]), lambda: None)

    def prepare(self, chunks: Iterable[bytes]) -> bytes:
        return b"".join(chunks)

    def install(self, prepared: bytes, applied_index: int) -> None:
        self.disk[:] = applied_index, prepared

    def close(self) -> None: ...


@pytest.mark.parametrize("snapshot", [False, True])
async def test_a_session_runs_a_command_once_across_a_restart(tmp_path: Path, snapshot: bool) -> None:
    disk = [0, b""]
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        options: Any = {
            "name": "a",
            "data_dir": tmp_path,
            "initial_cluster": peers,
            "request_timeout": PATIENCE,
        }
        async with oarlock.Replica(Journal(disk), **options) as replica:
            session = await replica.session()
            assert await session.submit(b"abc") == 3
            assert await replica.upgrade() == 1
            with pytest.raises(oarlock.CommandFailed, match="ValueError: empty"):
                await replica.submit(b"")
            replica._access.running().snapshot_at_close = snapshot
        async with oarlock.Replica(Journal(disk), **options) as replica:
            assert await replica.resume_session(session.id, 1).submit(b"abc") == 3
            assert await replica.submit(b"d") == 4
    assert disk[1] == b"abcd"
