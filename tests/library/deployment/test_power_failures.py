"""After an unclean stop and a reboot, missing records do not show that no caller has had an answer."""

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.consistency import checksum_files
from oarlock.library.member.admin_requests import send_request
from oarlock.storage import datadir
from tests.library.deployment import test_automatic
from tests.library.deployment.test_automatic import bank, deposit
from tests.library.deployment.test_long_logs import crash
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow
shops, no_snapshots_in_pauses = test_automatic.shops, test_automatic.no_snapshots_in_pauses


@pytest.fixture
def boot_id(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(datadir, "_BOOT_ID", path := tmp_path / "boot_id")
    path.write_text("first")
    return path


def undo_clean_stop(shops: Any, names: str) -> None:
    """A member in this process closes its data directory even after a failure."""
    for name in names:
        path = shops.directory / name / "LAST_USE"
        path.write_text(path.read_text().replace('"closed":true', '"closed":false'))


def reboot(boot_id: Path) -> None:
    boot_id.write_text("second")


async def kill(shops: Any, names: str) -> None:
    await crash(shops, names)
    undo_clean_stop(shops, names)


async def cut_power(shops: Any, names: str, boot_id: Path) -> None:
    await kill(shops, names)
    for name in names:
        shutil.rmtree(shops.directory / name / "checksums")
    reboot(boot_id)


async def until_all_say(shops: Any, text: str) -> None:
    await until(lambda: all(text in each.health().reason for each in shops.running.values()))


@pytest.mark.parametrize("names", ["a", "abc"])
async def test_an_edit_waits_for_the_previous_code_also_after_further_restarts(shops, names, boot_id) -> None:
    await shops.start(names, bank(), build=None)
    assert await deposit(shops["a"]) == 100
    await cut_power(shops, names, boot_id)
    for stop in (lambda: kill(shops, names), lambda: shops.stop(names), lambda: shops.stop("a")):
        await shops.start(names, bank(fee=1), build=None, waits=False)
        await until_all_say(shops, "Otherwise, the previous code has to run once more")
        await stop()
    await shops.start("a", bank(), build=None)
    await until(lambda: all(each.health() for each in shops.running.values()))
    await shops.deploy("a", bank(fee=1), build=None)
    assert await deposit(shops["a"]) == 199


def fragile(*, is_corrected: bool) -> Any:
    class Fragile(bank()):  # type: ignore[misc]
        @oarlock.command
        def audit(self) -> None:
            if not is_corrected:
                raise MemoryError

    return Fragile


async def stop_by_entry(shops: Any) -> None:
    with pytest.raises(oarlock.OarlockError):
        await shops["a"].submit(type(shops["a"].machine).audit)
    await shops.stop("a")
    undo_clean_stop(shops, "a")


async def test_unchanged_code_starts_and_its_records_count_again(shops, boot_id) -> None:
    await shops.start("a", fragile(is_corrected=False), build=None)
    assert await deposit(shops["a"]) == 100
    await cut_power(shops, "a", boot_id)
    await shops.start("a", fragile(is_corrected=False), build=None)
    await until(lambda: "may_lack_writes" not in (shops.directory / "a" / "LAST_USE").read_text())
    await stop_by_entry(shops)
    await shops.start("a", fragile(is_corrected=True), build=None)
    assert await deposit(shops["a"]) == 200


@pytest.mark.parametrize("change", [reboot, Path.unlink])
async def test_the_way_past_a_fatal_entry_is_accept_build(
    shops, boot_id, change: Callable[[Path], Any]
) -> None:
    await shops.start("a", fragile(is_corrected=False), build=None)
    assert await deposit(shops["a"]) == 100
    await stop_by_entry(shops)
    change(boot_id)
    await shops.start("a", fragile(is_corrected=True), build=None, waits=False)
    await until_all_say(shops, "accept-build")
    assert "once more" not in shops["a"].health().reason
    await asyncio.to_thread(send_request, shops.directory / "a", "accept", PATIENCE)
    await until(shops["a"].health)
    assert await deposit(shops["a"]) == 200


async def test_a_clean_stop_makes_the_records_durable(shops, monkeypatch) -> None:
    def fail(path: Path) -> None:
        raise OSError("the disk has failed")

    last_use = shops.directory / "a" / "LAST_USE"
    await shops.start("a", bank(), build=None)
    await shops.deploy("a", bank(), build=None)
    assert "may_lack_writes" not in last_use.read_text()
    monkeypatch.setattr(checksum_files, "_sync", fail)
    await shops.stop("a")
    assert "may_lack_writes" in last_use.read_text()
