"""Members whose unchanged code replays a command with another result do not serve that result."""

import os
import shutil

import pytest

import oarlock
from tests.library.deployment import test_automatic
from tests.library.deployment.test_long_logs import crash

pytestmark = pytest.mark.slow
shops, no_snapshots_in_pauses = test_automatic.shops, test_automatic.no_snapshots_in_pauses


class Desk(oarlock.StateMachine):
    last: str = ""

    @oarlock.command
    def stamp(self) -> str:
        self.last = os.environ["STAMP"]
        return self.last

    @oarlock.query
    def read(self) -> str:
        return self.last


async def stamp_and_crash(shops, names: str, crashing: str, monkeypatch) -> None:
    monkeypatch.setenv("STAMP", "first")
    await shops.start(names, Desk, build=None)
    assert await shops["a"].submit(Desk.stamp) == "first"
    assert {await shops[name].query(Desk.read) for name in names} == {"first"}
    await crash(shops, crashing)
    monkeypatch.setenv("STAMP", "later")


async def test_a_member_takes_the_state_of_a_peer(shops, monkeypatch, caplog) -> None:
    await stamp_and_crash(shops, "abc", "a", monkeypatch)
    await shops.start("a", Desk, build=None)
    assert await shops["a"].query(Desk.read) == "first"
    assert "stopped applying entries: the command stamp" in caplog.text


async def test_a_sole_member_halts_until_its_checksums_are_removed(shops, monkeypatch) -> None:
    await stamp_and_crash(shops, "a", "a", monkeypatch)
    checksums = shops.directory / "a" / "checksums"
    with pytest.raises(oarlock.OarlockError, match=f"not deterministic.* remove {checksums}"):
        await start_and_read(shops)
    await shops.stop("a")
    shutil.rmtree(checksums)
    assert await start_and_read(shops) == "later"


async def start_and_read(shops) -> str:
    await shops.start("a", Desk, build=None, waits=False)
    return await shops["a"].query(Desk.read)
