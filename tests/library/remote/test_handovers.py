"""Transfers and clean stops count as no loss, so no command pauses and is overtaken by later ones."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library import exactly_once
from oarlock.runtime import proposals
from tests.library.remote.office import Members
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow

PATIENT = {"request_timeout": 5 * PATIENCE}
"""An attempt that times out would be sent again behind later commands."""
PAUSED_AT = 2
"""The number of losses from which a call pauses. On a busy machine, an election may cause a single one."""
SETTINGS = {"election_timeout": 2.0, "limits": oarlock.RuntimeLimits(command_timeout=PATIENCE), **PATIENT}


class Prices(oarlock.SqliteMachine):
    schema = "create table history (price integer)"

    @oarlock.command
    def wait_for(self, path: str) -> None:
        with open(f"{path}.runs", "a") as runs:
            runs.write("x")
        while not Path(path).exists():
            time.sleep(0.01)

    @oarlock.command
    def set_price(self, price: int) -> None:
        self.db.execute("insert into history values (?)", (price,))

    @oarlock.query
    def history(self) -> list[int]:
        return [price for (price,) in self.db.execute("select price from history order by rowid")]


class Backlog:
    """The prices of one caller, which wait behind a slow command."""

    def __init__(self, caller: Any, directory: Path) -> None:
        self._caller, self._signal, self._runs = caller, directory / "enough", directory / "enough.runs"
        self._runs.touch()
        self._calls = [asyncio.create_task(caller.submit(Prices.wait_for, str(self._signal)))]

    def add_price(self) -> None:
        self._calls.append(asyncio.create_task(self._caller.submit(Prices.set_price, len(self._calls))))

    async def until_run(self, times: int) -> None:
        await until(lambda: self._runs.stat().st_size >= times)

    async def check_order(self) -> None:
        self._signal.touch()
        await asyncio.gather(*self._calls)
        assert await self._caller.query(Prices.history) == [*range(1, len(self._calls))]


@pytest.fixture
def losses(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Collects the losses that this process counts."""
    counted: list[int] = []
    for module in (exactly_once, proposals):
        monkeypatch.setattr(module, "pause_after", lambda count, timeout: counted.append(count) or 0.0)
    return counted


async def leader_of(members: Members) -> str:
    await until(lambda: any(each.is_leader for each in members.running.values()))
    return max(members.running, key=lambda name: members.running[name].is_leader)


@pytest.mark.parametrize("build", [None, "1"])
@pytest.mark.parametrize("place", ["member", "remote"])
async def test_transfers_make_no_call_pause(
    members: Members, tmp_path: Path, losses: list[int], place: str, build: str | None
) -> None:
    member = await members.start("abc", Prices, build=build, **SETTINGS)
    caller = member if place == "member" else await members.connect("abc", Prices, **PATIENT).__aenter__()
    backlog = Backlog(caller, tmp_path)
    for runs in (1, 2, 3):
        await backlog.until_run(runs)
        backlog.add_price()
        await members.running[await leader_of(members)].transfer_leadership()
        backlog.add_price()
    await backlog.check_order()
    assert max(losses, default=0) < PAUSED_AT


async def test_a_rolling_restart_makes_no_call_of_a_remote_client_pause(
    members: Members, tmp_path: Path, losses: list[int]
) -> None:
    await members.start("abc", Prices, **SETTINGS)
    backlog = Backlog(await members.connect("abc", Prices, **PATIENT).__aenter__(), tmp_path)
    await backlog.until_run(1)
    for name in "abc":
        if (leader := await leader_of(members)) != name:
            await members.running[leader].transfer_leadership(name)
        backlog.add_price()
        await members.stop(name)
        backlog.add_price()
        await members.start(name, Prices, **SETTINGS)
    await backlog.check_order()
    assert max(losses, default=0) < PAUSED_AT


@pytest.mark.parametrize("has_failed", [False, True])
async def test_a_client_counts_a_loss_only_if_its_member_has_failed_before_it_stops(
    members: Members, tmp_path: Path, losses: list[int], has_failed: bool
) -> None:
    member = await members.start("a", Prices, **SETTINGS)
    backlog = Backlog(await members.connect("a", Prices, **PATIENT).__aenter__(), tmp_path)
    await backlog.until_run(1)
    if has_failed:
        member._access.frontend.runtime.fail(MemoryError())
        await until(lambda: losses)
    backlog.add_price()
    await members.stop("a")
    await members.start("a", Prices, **SETTINGS)
    await backlog.check_order()
    assert bool(losses) == has_failed
