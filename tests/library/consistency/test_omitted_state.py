"""A class's own snapshot that omits something which commands change never replaces the log."""

import asyncio
import shutil
from collections import defaultdict
from contextlib import closing
from functools import partial

import pytest
from msgspec.structs import replace

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.cli.replica.backups import _copy_backup, _fetch_backup
from oarlock.cli.replica.cluster import with_cluster
from oarlock.library.backup_file import write_backup
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.large_captures import LargeCaptures
from oarlock.library.remote.settings import find_endpoints
from oarlock.machine import CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from tests.library.fleet import fleet_in
from tests.polling import PATIENCE, comes_true, until

OFTEN = oarlock.SnapshotPolicy(entries=5, ratio=0, trailing_entries=0, retry_after=0.1)


class Shop(oarlock.StateMachine):
    """Its snapshot lacks the number of the last invoice."""

    def __init__(self) -> None:
        self.stock: dict[str, int] = {}
        self.invoices = self.views = 0

    @oarlock.command
    def fill(self, item: str) -> None:
        self.stock[item] = 100

    @oarlock.command
    def sell(self, item: str) -> int:
        self.stock[item] -= 1
        self.invoices += 1
        return self.invoices

    @oarlock.query
    def read(self) -> tuple[dict[str, int], int]:
        self.views += 1
        return self.stock, self.invoices

    def snapshot(self) -> dict[str, int]:
        return self.stock

    def restore(self, stock: dict[str, int]) -> None:
        self.stock = stock


class Corrected(Shop):
    def snapshot(self) -> dict[str, int]:
        return self.stock | {"#": self.invoices}

    def restore(self, stock: dict[str, int]) -> None:
        self.invoices, self.stock = stock.pop("#", 0), stock


class Aliased(Shop):
    def __init__(self) -> None:
        super().__init__()
        self.shelf = self.stock

    def restore(self, stock: dict[str, int]) -> None:
        self.stock, self.shelf = stock, {}


class Observed(Corrected):
    """The application sets what its commands only read."""

    def __init__(self) -> None:
        super().__init__()
        self.listeners, self.on_change, self.rate = [], None, 1
        self.buyers = defaultdict(list)

    @oarlock.command
    def announce(self, item: str) -> int:
        self.buyers[item].append("ann")
        for listener in self.listeners:
            listener(item)
        if self.on_change:
            self.on_change(item)
        return self.rate

    def restore(self, stock: dict[str, int]) -> None:
        self.rate = stock.pop("rate", 1)  # Only an earlier version has stored it.
        super().restore(stock)


class Numbered(Dict[str, int]):
    def __init__(self) -> None:
        super().__init__()
        self.serial = 0

    @oarlock.command
    def next_serial(self) -> int:
        self.serial += 1
        return self.serial


class Office(Parts):
    def __init__(self) -> None:
        self.numbered = Numbered()


class Connected(Shop):
    def __del__(self) -> None:
        """This rules out the copy on which a restore is tried."""


def snapshot_of(machine):
    checked = CheckedMachine(MachineAdapter(machine), None)

    def snapshot():
        with closing(checked.capture()) as capture:
            return b"".join(capture.chunks())

    return snapshot


@pytest.fixture
async def fleet(tmp_path):
    async with fleet_in(tmp_path / "disks") as fleet:
        fleet.machine = Shop
        yield fleet


async def sell(member, count):
    return [await member.submit(Shop.sell, "oar") for _ in range(count)][-1]


def test_an_attribute_that_only_queries_use_does_not_stop_the_snapshots():
    snapshot = snapshot_of(shop := Shop())
    shop.views = 1
    assert snapshot()
    shop.invoices = 1
    with pytest.raises(CaptureFailed, match="would not restore Shop: in the attribute invoices"):
        snapshot()


def test_nor_does_one_that_only_the_application_sets():
    snapshot = snapshot_of(shop := Observed())
    shop.listeners.append([shop.stock].append)
    shop.on_change = print
    assert snapshot()


@pytest.mark.parametrize(
    ("change", "name"),
    [(lambda shop: shop.announce("oar"), "buyers"), (lambda shop: shop.restore({"rate": 2}), "rate")],
)
def test_what_a_command_or_the_last_snapshot_has_filled_is_state(change, name):
    snapshot = snapshot_of(shop := Observed())
    change(shop)
    with pytest.raises(CaptureFailed, match=f"attribute {name}"):
        snapshot()


def test_an_attribute_that_shares_an_object_with_the_state_is_state():
    snapshot = snapshot_of(shop := Aliased())
    shop.stock["oar"] = 1
    with pytest.raises(CaptureFailed, match="attribute shelf"):
        snapshot()


def test_the_attribute_of_a_battery_in_a_part_is_state():
    snapshot = snapshot_of(office := Office())
    assert snapshot()
    office.numbered.serial = 1
    with pytest.raises(CaptureFailed, match=r"attribute numbered\.serial"):
        snapshot()


def test_a_snapshot_that_cannot_be_verified_is_still_written():
    snapshot = snapshot_of(shop := Connected())
    shop.stock["oar"] = 1
    assert b"oar" in snapshot()


@pytest.mark.slow
@pytest.mark.parametrize("is_large", [False, True])
async def test_the_log_stays_until_the_class_is_corrected(fleet, monkeypatch, is_large):
    monkeypatch.setattr(LargeCaptures, "is_needed", is_large)
    await fleet.start("a", snapshots=OFTEN)
    await sell_after_failed_snapshot(fleet["a"])
    await fleet.stop("a")
    await fleet.start("a", snapshots=OFTEN)
    assert await sell(fleet["a"], 1) == 11
    await fleet.stop("a")
    fleet.machine = Corrected
    await fleet.start("a")
    assert await sell(fleet["a"], 1) == 12
    assert await fleet["a"].snapshot()


async def sell_after_failed_snapshot(member):
    await member.submit(Shop.fill, "oar")
    await sell(member, 1)
    with pytest.raises(oarlock.StorageError, match="attribute invoices") as raised:
        await member.snapshot()
    assert raised.value.code == "omits_state"
    await sell(member, 9)


@pytest.mark.slow
async def test_the_restore_of_an_incomplete_backup_says_that_it_drops_the_log(fleet, tmp_path, caplog):
    await fleet.start("a")
    await sell_after_failed_snapshot(fleet["a"])
    await fleet.stop("a")
    await fleet.start("a", backups=oarlock.Backups(shelf := tmp_path / "shelf", log_every=0.1))
    await until(lambda: any(shelf.glob("*.backup")))
    await sell(fleet["a"], 1)
    await fleet.stop("a")

    arguments = {"name": "a", "initial_cluster": "a=http://127.0.0.1:1", "machine": Shop()}
    oarlock.restore(shelf, tmp_path / "new", **arguments, accept_loss=True)
    assert "later writes are lost, because the shipped log cannot be applied" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_member_that_has_compacted_serves_a_new_member(fleet, restarts):
    await fleet.start("a", snapshots=OFTEN)
    await fleet["a"].submit(Shop.fill, "oar")
    index = await fleet["a"].snapshot()
    await sell(fleet["a"], 30)
    if restarts:
        await fleet.stop("a")
        await fleet.start("a", snapshots=OFTEN)
    await fleet.start("b", snapshots=OFTEN)
    assert await fleet["b"].query(Shop.read) == ({"oar": 70}, 30)
    assert fleet["b"].status().snapshot.index >= index


def stock_in(backup):
    oarlock.replay(shop := Shop(), backup)
    return shop.stock


@pytest.mark.slow
async def test_every_kind_of_backup_is_marked_and_only_restored_on_request(fleet, tmp_path, caplog, capsys):
    (token := tmp_path / "token").write_text("t" * 32)
    backups = oarlock.Backups(tmp_path / "shelf", every=0.2)
    await fleet.start("a", backups=backups, serve=(url := fleet.url("clients")), admin_token_file=token)
    await sell_after_failed_snapshot(member := fleet["a"])

    await member.backup(tmp_path / "direct")
    assert "direct: the backup is incomplete: in the attribute invoices" in caplog.text

    write = partial(write_backup, tmp_path / "copied")
    await asyncio.to_thread(_copy_backup, tmp_path / "disks/a", write, PATIENCE)
    assert "Warning: the backup is incomplete: in the attribute invoices" in capsys.readouterr().err

    fetch = partial(_fetch_backup, partial(write_backup, tmp_path / "fetched"), PATIENCE)
    await asyncio.to_thread(with_cluster, find_endpoints(url, None, token), PATIENCE, fetch)
    assert "Warning: a snapshot does not restore Shop" in capsys.readouterr().err
    assert [stock_in(tmp_path / name) for name in ("direct", "copied", "fetched")] == [{"oar": 90}] * 3

    async def is_scheduled():
        assert {"oar": 90} in map(stock_in, (tmp_path / "shelf").glob("*.backup"))

    await comes_true(is_scheduled, oarlock.OarlockError)
    assert member.status().snapshot.index < member.status().applied_index - 9
    await until(lambda: member.status().machine.backups.overdue)
    assert "is an incomplete backup" in member.status().machine.backups.problem

    restore = partial(oarlock.restore, data_dir=tmp_path / "new", name="a", initial_cluster={"a": url})
    for name in ("direct", "copied", "fetched", max((tmp_path / "shelf").glob("*.backup"))):
        with pytest.raises(oarlock.UsageError, match=r"incomplete backup.*--accept-loss.*attribute invoices"):
            restore(tmp_path / name)
    assert restore(tmp_path / "direct", accept_loss=True)

    await fleet.stop("a")
    shutil.rmtree(tmp_path / "disks/a")
    with pytest.raises(oarlock.DataDirError, match="is an incomplete backup"):
        await fleet.make("a", backups=oarlock.Backups(tmp_path / "shelf", restore=True)).start()


@pytest.mark.slow
async def test_a_member_without_a_leader_still_gives_a_backup(fleet, tmp_path, capsys):
    fleet.initial = "ab"
    await fleet.start("ab")
    await sell_after_failed_snapshot(fleet["a"])
    await fleet.stop("b")
    await until(lambda: not fleet["a"].status().leader)
    # Only the wait for a leader is short, because it has to expire. The calls above must not.
    assembly = (access := fleet["a"]._access)._assembly
    access._assembly = replace(assembly, limits=replace(assembly.limits, request_timeout=0.2))
    write = partial(write_backup, tmp_path / "copied")
    await asyncio.to_thread(_copy_backup, tmp_path / "disks/a", write, PATIENCE)
    assert "this member has no leader" in capsys.readouterr().err
    assert stock_in(tmp_path / "copied") == {"oar": 90}
