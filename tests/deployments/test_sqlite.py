"""A `Machine` in a `Replica`: the SQLite example, and one that keeps its state across a restart."""

import asyncio
import os
import random
import sys
import threading
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.machine import CaptureFailed, Command, TakesLong
from oarlock.machine.backends.bytes import ChunkSource
from oarlock.server.processes import HOST, PortReservation
from oarlock.sim import storm
from tests.deployments.processes import Deployment
from tests.polling import PATIENCE

sys.path.insert(0, str(Path(__file__).parents[2] / "examples"))
from storage_engine import Database, transaction

CREATE = ["create table if not exists stock (item text unique, count integer check (count >= 0))"]
CHANGE = "insert into stock values (?1, max(?2, 0)) on conflict (item) do update set count = count + ?2"


def operation(dice: random.Random) -> Any:
    if dice.random() < 0.2:
        return (Database.dump,)
    return transaction(CREATE, *[(CHANGE, dice.choice("abc"), dice.randint(-5, 5)) for _ in range(2)])


@pytest.mark.slow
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
        for name in "abc":  # Members take turns to write snapshots, so the leader's may still be due.
            cluster.call(name, "snapshot")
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
            replica._access.running().set_snapshot_at_close(snapshot)
        async with oarlock.Replica(Journal(disk), **options) as replica:
            assert await replica.resume_session(session.id, 1).submit(b"abc") == 3
            assert await replica.submit(b"d") == 4
    assert disk[1] == b"abcd"


@pytest.mark.parametrize("default", ["current_timestamp", "(hex(randomblob(4)))", "(DateTime('now'))"])
def test_a_default_that_is_not_deterministic_is_refused(default: str) -> None:
    with closing(database := Database()):
        error = database.run(transaction([f"create table t (a, b default {default})"]))
        # Recent versions of SQLite ask the authorizer about a default, too.
        assert "t.b is not deterministic" in str(error) or "not authorized to use function" in str(error)
        assert database.run(transaction(["create table t (a default 'random', b default 5)"])) == []


class Drifting(Database):
    def execute(self, sql: str, values: list[Any]) -> list[Any]:
        return super().execute(sql, [2 if each == 1 else each for each in values])


@pytest.mark.processes
def test_a_machine_whose_state_differs_is_repaired(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster:
        cluster.start("ab", Database)
        cluster.start("c", Drifting)
        cluster.submit("a", transaction(CREATE, (CHANGE, "oar", 1)))
        cluster.until("c", lambda status: status.difference and status.difference.settled)
        assert cluster.ask_all(Database.select, "select count from stock") == [[(1,)]] * 3


class Slow(Journal):
    """Its commands wait in a worker thread until the event loop lets them finish."""

    batches = True

    def __init__(self) -> None:
        super().__init__([0, b""])
        self.sizes: list[int] = []
        self.began, self.finish = threading.Event(), threading.Event()

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        def work() -> list[Any]:
            assert threading.current_thread() is not threading.main_thread()
            self.sizes.append(len(commands))
            self.began.set()
            assert self.finish.wait(PATIENCE)
            return Journal.apply(self, commands, applied_index)

        raise TakesLong(lambda in_thread: in_thread(work))

    @oarlock.query
    def text(self) -> bytes:
        return self.disk[1]


async def test_a_machine_has_long_commands_batches_remote_clients_and_locks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A pause of this process would look like a slow command, after which batches are split.
    for name in ("SLICE_SECONDS", "_WINDOW_SECONDS"):
        monkeypatch.setattr(f"oarlock.runtime.apply_pace.{name}", PATIENCE)
    with closing(PortReservation()) as ports:
        peer, url = (f"http://{HOST}:{ports.take()}" for _ in range(2))
        options: Any = {"name": "a", "data_dir": tmp_path, "initial_cluster": {"a": peer}, "serve": url}
        tokens = []
        for length in (0, 4):
            async with (
                oarlock.Replica(machine := Slow(), request_timeout=PATIENCE, **options) as replica,
                oarlock.connect(Slow, url, request_timeout=PATIENCE) as client,
            ):
                await replica.wait_for_leader()
                calls = asyncio.gather(*(replica.submit(each) for each in (b"a", b"b", b"c")))
                await asyncio.to_thread(machine.began.wait, PATIENCE)
                with pytest.raises(CaptureFailed, match="long command"):
                    replica._adapter.capture()
                machine.finish.set()
                assert await calls == [length + 1, length + 2, length + 3]
                watch = client.watch(Slow.text)
                assert (await anext(watch)).endswith(b"abc")
                assert await client.submit(b"d") == length + 4
                assert (await anext(watch)).endswith(b"abcd")
                assert machine.sizes == [3, 1]
                async with client.lock("report") as lock:
                    tokens.append(lock.token)
        assert tokens == [1, 2]


async def test_the_batches_of_long_commands_grow_with_the_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "oarlock.runtime.apply_pace.ApplyPace._weight", lambda *_: 1.0
    )  # A pause resets them.
    with closing(PortReservation()) as ports:
        options: Any = {"data_dir": tmp_path, "initial_cluster": {"a": f"http://{HOST}:{ports.take()}"}}
        async with oarlock.Replica(
            machine := Slow(), name="a", request_timeout=PATIENCE, **options
        ) as replica:
            machine.finish.set()
            await asyncio.gather(*(replica.submit(b"a") for _ in range(1000)))
            assert max(machine.sizes) > 50


class Orders(Database):
    def __init__(self) -> None:
        super().__init__(Path(os.environ["ORDERS"]))


@pytest.mark.processes
async def test_processes_share_a_machine_that_only_the_member_opens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ORDERS", str(tmp_path / "sql"))
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        options = {"name": "a", "data_dir": tmp_path / "a", "initial_cluster": peers, "shared": True}
        with closing(Database()) as instance, pytest.raises(oarlock.UsageError, match="pass the class"):
            oarlock.Replica(instance, **options)
        async with oarlock.Replica(Orders, request_timeout=PATIENCE, **options) as one:
            await one.submit(transaction(CREATE, (CHANGE, "oar", 1)))
            files = sorted((tmp_path / "sql").rglob("*"))
            async with (
                oarlock.Replica(Orders, request_timeout=PATIENCE, **options) as other,
                other.lock("stock"),
            ):
                assert sorted((tmp_path / "sql").rglob("*")) == files
                assert await other.query(Orders.select, "select count from stock") == [(1,)]
                with pytest.raises(oarlock.CommandFailed, match="no such table"):
                    await other.submit(transaction(["select * from absent"]))
