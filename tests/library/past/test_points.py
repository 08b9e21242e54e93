"""The tools for the past take what people have: a time, a marker, an event's index, or a method's name."""

import asyncio
import re
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.consistency import checked_machine
from oarlock.library.past.past import Past
from oarlock.library.versions.features import Features
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.tenure import BEGIN_TENURE
from oarlock.machine.versions import SWITCH
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica
from tests.library.past import test_past
from tests.library.past.test_past import CLASS, Cli, Make, fill, rows_at
from tests.library.stores import Store
from tests.polling import PATIENCE, insist

pytestmark = pytest.mark.slow
url, data, member, cli = test_past.url, test_past.data, test_past.member, test_past.cli


class WallClock:
    """The clock with which members date their commands."""

    ahead = 0

    def time(self) -> float:
        return time.time() + self.ahead

    def skip_an_hour(self) -> datetime:
        """Advance the clock, and return the middle of that hour."""
        self.ahead += 3600
        return datetime.fromtimestamp(int(self.time()) - 1800, UTC)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> WallClock:
    monkeypatch.setattr(checked_machine, "time", clock := WallClock())
    return clock


@pytest.fixture
def east_of_greenwich() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        yield
    time.tzset()


def add(replica: Any, amount: int) -> int:
    """Submit a command, and return the index that a listener gets."""
    replica.submit(Store.add, 0, 0)  # A restored cluster begins its epoch first.
    events = replica.commands()
    replica.submit(Store.add, 0, amount)
    return next(events).index


@pytest.mark.usefixtures("east_of_greenwich")
def test_a_time_is_resolved_to_an_index_which_is_shown(
    member: Make, cli: Cli, data: Path, tmp_path: Path, clock: WallClock, caplog: pytest.LogCaptureFixture
) -> None:
    with member(Store()) as replica:
        index = add(replica, 1)
    between = clock.skip_an_hour()
    with member(Store()) as replica:
        replica.submit(Store.wipe, "")
    for form in (between, between.astimezone().replace(tzinfo=None), f"{between:%F %R} UTC"):
        assert oarlock.replay(store := Store(), data, until=form).index == index
        assert store.rows == {0: 1}
    assert re.search(rf"(?s)UTC: index {index}\..*add\(0, 1\)\n$", cli("inspect", data, "--until", between))
    [shown] = re.findall(r"1 command:\n  \S+  (.* UTC)  wipe", cli("inspect", data, "--from", between))
    assert "wipe" in cli("inspect", data, "--from", shown, "--until", shown)
    assert f"index {index}:\nrows = {{0: 1}}" in cli("inspect", data, "--state", between, CLASS)
    assert f"up to index {index}." in cli(
        "replica", "backup", data, tmp_path / "b", "--until", between, CLASS
    )

    assert "needs a time zone" in cli("inspect", data, "--until", f"{between:%F %R}", code=2)
    assert "no command up to 2001" in cli("inspect", data, "--state", "2001-01-01T00:00Z", CLASS, code=2)
    assert rows_at(data, clock.skip_an_hour()) == {}
    assert "other members may have later commands" in caplog.text


def test_a_time_that_the_clock_has_shown_twice_is_refused(member: Make, data: Path, clock: WallClock) -> None:
    with member(Store()) as replica:
        add(replica, 1)
        twice = clock.skip_an_hour()
        replica.submit(Store.wipe, "")
        clock.ahead = 0
        add(replica, 2)
    with pytest.raises(oarlock.UsageError, match="its clock has jumped"):
        rows_at(data, twice)


@pytest.mark.parametrize("until", [0, "-1", "", "yesterday", "14:05", "12:zz", 1.8e9, datetime.min])
def test_anything_else_is_refused_with_the_forms(tmp_path: Path, until: Any) -> None:
    with pytest.raises(oarlock.UsageError, match="give an index of at least 1, a marker"):
        rows_at(tmp_path, until)


def test_a_member_picks_no_index_among_the_entries_that_it_has_missed(
    cli: Cli, tmp_path: Path, clock: WallClock
) -> None:
    async def miss_a_command(peers: dict[str, str]) -> tuple[Path, Path, datetime]:
        def create(name: str) -> oarlock.Replica[Store]:
            place = {"name": name, "data_dir": tmp_path / name, "initial_cluster": peers}
            return oarlock.Replica(Store(), **place, request_timeout=PATIENCE)

        async with AsyncExitStack() as running:
            a, _, c = await asyncio.gather(*(running.enter_async_context(create(each)) for each in peers))
            async with await c.session() as session:
                await session.submit(Store.add, 0, 1)
            await c.close()
            async with await a.session() as session:
                await session.submit(Store.add, 0, 1)
            meanwhile = clock.skip_an_hour()
            async with create("c") as c:
                assert await c.query(Store.all) == {0: 2}
        return tmp_path / "a", tmp_path / "c", meanwhile

    with closing(PortReservation()) as ports:
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        present, absent, meanwhile = asyncio.run(miss_a_command(peers))
    assert rows_at(present, meanwhile) == {0: 2}
    with pytest.raises(oarlock.UsageError, match="may have missed the entries from index"):
        rows_at(absent, meanwhile)
    assert "cannot tell which of them ran by" in cli("inspect", absent, "--until", meanwhile)


def test_markers_and_the_indexes_of_events_also_work_after_a_restore(
    member: Make, cli: Cli, tmp_path: Path, url: str
) -> None:
    indexes, markers, backup = [], [], tmp_path / "backup"
    for number in (1, 2, 3):
        data = tmp_path / str(number)
        if number > 1:
            oarlock.restore(backup, data, name="a", initial_cluster={"a": url})
        with member(Store(), data) as replica:
            replica.submit(Store.wipe, "")
            replica.backup(backup)
            indexes.append(add(replica, number))
            add(replica, 100)
        markers += re.findall(r"  (\d+:\w{8})  ", cli("inspect", data, "--from", indexes[-1], "--limit=1"))
        assert rows_at(data, indexes[-1]) == rows_at(data, markers[-1]) == {0: number}
        assert rows_at(data, indexes[-1] - 1) == {0: 0}
        assert cli("inspect", data, "--until", markers[-1]).endswith(f"add(0, {number})\n")
    for taken_back in (indexes[1] - 1, indexes[1], markers[1]):
        assert "from before the restore" in cli("inspect", data, "--until", taken_back, code=2)


class UpgradedStore(Store, version=2):
    pass


@pytest.mark.parametrize(
    ("kind", "build", "logged"),
    [(Store, None, ""), (Store, "new", BEGIN_TENURE), (UpgradedStore, None, SWITCH)],
    ids=["no-op", "tenure", "version"],
)
def test_a_lost_index_is_refused_before_the_restored_cluster_has_begun_its_epoch(
    tmp_path: Path, url: str, monkeypatch: pytest.MonkeyPatch, kind: Any, build: str | None, logged: str
) -> None:
    backup, place = tmp_path / "backup", {"name": "a", "initial_cluster": {"a": url}}

    def start(kind: Any, directory: str, build: str | None) -> Any:
        if backup.exists():
            oarlock.restore(backup, tmp_path / directory, **place)
        return Replica(kind(), data_dir=tmp_path / directory, build=build, request_timeout=PATIENCE, **place)

    def has_reused_the_index() -> None:
        past = Past(tmp_path / "third")
        applied = [each for each in past.entries(end) if each.index <= past.recorded.last]
        assert any(logged.encode() in each.data for each in applied)

    for directory in ("first", "second"):
        with start(Store, directory, build and "old") as replica:
            replica.submit(Store.wipe, "")
            end = replica.backup(backup)
            add(replica, 1)
            lost = replica.epoch + end + 1
    assert oarlock.replay(Store(), tmp_path / "second", until=lost).index == end + 1
    monkeypatch.setattr(Features, "_begin_epoch", lambda *_: asyncio.Event().wait())
    with start(kind, "third", build):
        insist(has_reused_the_index)
    with pytest.raises(oarlock.UsageError, match="from before the restore"):
        rows_at(tmp_path / "third", lost)


def test_a_snapshot_that_the_member_replaces_meanwhile_is_not_needed(member: Make, data: Path) -> None:
    def is_deleted() -> None:
        assert replaced not in Past(data).snapshots

    with member(Store()) as replica:
        for _ in range(3):
            replaced = fill(replica, 1, keys=1)
        index = add(replica, 1)
        past = Past(data)
        fill(replica, 1, keys=1)
        insist(is_deleted)
        past.state_at(MachineAdapter(store := Store()), index)
    assert store.rows == {0: 4}


def test_a_command_may_be_named_with_its_class_and_an_unknown_one_is_reported(
    member: Make, cli: Cli, data: Path
) -> None:
    with member(Store()) as replica:
        replica.submit(Store.add, 0, 1)
    for name in ("Store.add", "stores:Store.add", "stores.Store.a*"):
        assert cli("inspect", data, "--command", name).endswith("add(0, 1)\n")
    assert "no command 'Store.ad': did you mean 'add'?" in cli("inspect", data, "--command=Store.ad")
    assert "no command 'stock.add'" in cli("inspect", data, "--command=stock.add", "--summary")
    assert cli("inspect", data, "--command=wipe").endswith("0 commands:\n")
