"""Transfers and clean stops are no loss for the commands that wait, so those keep their order."""

import asyncio
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library import exactly_once
from oarlock.runtime import proposals
from tests.harness.members import Members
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


@pytest.mark.sampled(1)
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


@pytest.mark.sampled(1)
@pytest.mark.parametrize("place", ["remote", "member"])
async def test_a_rolling_restart_counts_only_against_the_command_that_it_interrupts(
    members: Members, tmp_path: Path, losses: list[int], place: str
) -> None:
    await members.start("abc", Prices, **SETTINGS)
    if place == "remote":
        caller = await members.connect("abc", Prices, **PATIENT).__aenter__()
    else:
        caller = members.running["c"]
    backlog = Backlog(caller, tmp_path)
    await backlog.until_run(1)
    for name in "abc" if place == "remote" else "aba":
        if (leader := await leader_of(members)) != name:
            await members.running[leader].transfer_leadership(name)
        await until(partial(runs_a_command, members.running[name]))
        backlog.add_price()
        await members.stop(name)
        backlog.add_price()
        await members.start(name, Prices, **SETTINGS)
    await backlog.check_order()
    # Each number occurs once, because only one call counts. On a busy machine, an election may add a loss.
    assert max(losses) >= PAUSED_AT
    assert losses.count(max(losses)) == 1


def runs_a_command(member: Any) -> bool:
    return member._access.frontend.runtime.sequencer.running_command is not None


@pytest.mark.parametrize("has_failed", [False, True])
async def test_a_client_counts_a_loss_for_a_waiting_call_only_if_its_member_has_failed_before_it_stops(
    members: Members, tmp_path: Path, losses: list[int], has_failed: bool
) -> None:
    member = await members.start("a", Prices, **SETTINGS)
    backlog = Backlog(await members.connect("a", Prices, **PATIENT).__aenter__(), tmp_path)
    await backlog.until_run(1)
    backlog.add_price()
    runtime = member._access.frontend.runtime
    await until(lambda: len(runtime.sequencer._held) >= 2)
    if has_failed:
        runtime.fail(MemoryError())
        await until(lambda: losses)
    await members.stop("a")
    await members.start("a", Prices, **SETTINGS)
    await backlog.check_order()
    assert losses.count(1) == (2 if has_failed else 1)
