"""A class of objects gets a build without asking for one, and needs no operator for it."""

import asyncio
import logging
from types import SimpleNamespace
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.member import snapshot_timing
from oarlock.machine.built_in.tenure import AUTOMATIC
from tests.library.deployment import test_deployment
from tests.library.deployment.test_long_logs import crash
from tests.polling import PATIENCE, comes_true, until, until_started

pytestmark = pytest.mark.slow
shops = test_deployment.shops
settings = SimpleNamespace(fee=0)


class Till(oarlock.StateMachine):
    balance: int = 0

    @oarlock.command
    def deposit(self, amount: int) -> int:
        self.balance += amount - settings.fee
        return self.balance


def bank(fee: int = 0, host: str = "", files: str = "") -> Any:
    class Bank(oarlock.StateMachine):
        balance: int = 0

        @oarlock.command
        def deposit(self, amount: int) -> int:
            logging.getLogger("bank").debug("%s takes a deposit", host)
            self.balance += amount - fee
            return self.balance

        @oarlock.query
        def read(self) -> int:
            return self.balance

    Bank.__qualname__ += files  # The classes are in one file, so only this tells their sources apart.
    return Bank


def fragile_bank(host: str, *, is_corrected: bool) -> Any:
    class Fragile(bank(host=host)):  # type: ignore[misc]
        def snapshot(self) -> int:
            if self.balance > 100 and not is_corrected:
                raise ValueError("too much money")
            return self.balance

        def restore(self, balance: int) -> None:
            self.balance = balance

    return Fragile


def bank_without_snapshots(host: str) -> Any:
    class Plain(oarlock.StateMachine):
        def __init__(self) -> None:
            self.balance = 0

        @oarlock.command
        def deposit(self, amount: int) -> int:
            logging.getLogger("bank").debug("%s takes a deposit", host)
            self.balance += amount
            return self.balance

        @oarlock.command
        def clear(self) -> None:
            self.balance = 0

    Plain.__qualname__ += host
    return Plain


@pytest.fixture(autouse=True)
def no_snapshots_in_pauses(monkeypatch):
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)


async def deposit(replica: Any, amount: int = 100) -> int:
    return await replica.submit(type(replica.machine).deposit, amount)


def build_of(replica: Any) -> Any:
    return replica.status().machine.build


async def until_all_execute(shops: Any, in_force: str) -> None:
    def executes(build: Any) -> bool:
        return not build.stands_by and build.in_force == in_force

    await until(lambda: all(executes(build_of(each)) for each in shops.running.values()))


@pytest.mark.promise
async def test_an_edit_takes_effect_on_all_members_at_once(shops) -> None:
    await shops.start("abc", bank(), build=None)
    await shops.deploy("a", bank(fee=1), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [100, 200, 300]
    assert build_of(shops["a"]).difference == "the command deposit"
    with pytest.raises(oarlock.Busy, match=r"balance is out of date .* differs in the command deposit"):
        await until(lambda: shops["a"].machine.balance != 0)  # It may not have heard of the commits yet.
    await shops.deploy("b", bank(fee=1), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [399, 498, 597]
    await shops["a"].wait_for_leader()

    async def has_the_state() -> None:
        assert shops["a"].machine.balance == 597

    await comes_true(has_the_state, oarlock.Busy)  # It forwards its calls until it has loaded the snapshot.


def bank_with_holds(fee: int) -> Any:
    class Holding(bank(fee)):  # type: ignore[misc]
        holds: Dict[str, int]

        def __init__(self) -> None:
            self.holds = Dict[str, int]()

        @oarlock.command
        def hold(self, ttl: float) -> None:
            self.holds.set("oar", 1, ttl)

        @oarlock.query
        def is_held(self) -> bool:
            return "oar" in self.holds

    return Holding


async def test_a_member_with_a_battery_stands_by_while_a_key_expires(shops, monkeypatch) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 0.01)  # Each pause counts the battery's items.
    await shops.start("abc", bank_with_holds(0), build=None)
    await shops["b"].submit(type(shops["b"].machine).hold, 1000)
    await shops.deploy("a", edited := bank_with_holds(1), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [100, 200, 300]
    await shops["a"].submit(edited.hold, 0.1)
    async for is_held in shops["a"].watch(edited.is_held):
        if not is_held:
            break
    await until(shops["a"].health)
    await shops.deploy("b", edited, build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [399, 498, 597]


async def until_by_files(shops: Any, is_by_files: bool = True) -> None:
    await until(lambda: all(bool(build_of(each).uncovered) == is_by_files for each in shops.running.values()))
    await until_all_execute(shops, AUTOMATIC)


async def test_source_files_protect_an_edit_while_a_value_differs_between_hosts(shops) -> None:
    await shops.start("abc", bank(), build=None)
    for name in "abc":
        await shops.deploy(name, bank(host=name, files="1"), build=None)
    await until_by_files(shops)
    await until(lambda: "The hosts differ in the command deposit" in build_of(shops["a"]).uncovered)
    assert "not the settings" in build_of(shops["a"]).uncovered

    await shops.deploy("a", bank(fee=1, host="a", files="2"), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [100, 200, 300]
    assert build_of(shops["a"]).difference == "the source files"
    for name in "bc":
        await shops.deploy(name, bank(fee=1, host=name, files="2"), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [399, 498, 597]

    # Once a majority shares a build again, that covers a change of the fee in unedited files.
    await shops.deploy("abc", bank(fee=1, files="3"), build=None)
    await until_by_files(shops, False)
    await shops.deploy("a", bank(fee=2, files="3"), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [696, 795, 894]


async def test_a_remote_client_learns_that_calls_wait_for_the_previous_code(shops) -> None:
    await shops.start("abc", bank(), build=None)
    await shops.stop("b")
    await shops.deploy("a", edited := bank(fee=1), build=None)
    async with oarlock.connect(edited, shops.urls["a"], request_timeout=PATIENCE) as client:
        assert await client.submit(edited.deposit, 100) == 100
        await crash(shops, "c")
        await shops.start("b", edited, build=None, waits=False)
        await until(
            lambda: all("has to run once more" in each.health().reason for each in shops.running.values())
        )
        # It is not started, because that fails in the same way once the members have noticed their problem.
        later = oarlock.connect(edited, [shops.urls[name] for name in "abc"])
        try:
            calls = [
                call
                for each in (shops["a"].within(2), client.within(2), later.within(2))
                for call in (each.submit(edited.deposit, 100), each.query(edited.read))
            ]
            errors = await asyncio.gather(*calls, return_exceptions=True)
        finally:
            await later.close()
    assert [each for each in errors if "the previous code has to run once more" not in str(each)] == []


async def test_all_members_execute_while_each_has_another_build_and_other_files(shops) -> None:
    await shops.start("abc", bank(), build=None)
    for name in "abc":
        await shops.deploy(name, bank(host=name, files=name), build=None)
        await deposit(shops[name])
    await until_all_execute(shops, "")
    assert "no majority" in build_of(shops["a"]).unprotected
    await until(lambda: [each.machine.balance for each in shops.running.values()] == [300] * 3)
    await shops.deploy("ab", bank(), build=None)
    await until(lambda: build_of(shops["c"]).stands_by)
    assert await deposit(shops["c"]) == 400


async def test_builds_are_given_up_and_adopted_again(shops) -> None:
    await shops.start("abc", bank(), build=None)
    await deposit(shops["a"])
    await shops.deploy("ab", bank(), build=False)
    await until_all_execute(shops, "")
    assert [await deposit(shops[name]) for name in "abc"] == [200, 300, 400]
    await shops.deploy("ab", bank(), build=None)
    await until_all_execute(shops, AUTOMATIC)
    assert await deposit(shops["c"]) == 500


@pytest.mark.parametrize("names", ["a", "abc"])
async def test_a_corrected_command_runs_the_entry_that_no_member_has_executed(shops, names) -> None:
    await shops.start(names, bank(), build=None)
    await until_started(shops.running.values())  # The next entry has to be the deposit.
    runtimes = [each._access.started() for each in shops.running.values()]
    await asyncio.gather(*(each.snapshot() for each in shops.running.values()))
    unpauses = [each.pause_applying() for each in runtimes]
    last = runtimes[0].raft.log.last_index
    pending = asyncio.ensure_future(deposit(shops["a"]))
    await until(lambda: all(each.commit_index > last for each in runtimes))
    asyncio.get_running_loop().call_soon(lambda: [each() for each in unpauses])
    await crash(shops, names)
    await asyncio.gather(pending, return_exceptions=True)
    await shops.start(names, bank(fee=1), build=None)
    assert await deposit(shops["a"]) == 198


async def test_an_edited_command_is_not_run_again_if_a_silent_member_may_have_answered(shops) -> None:
    await shops.start("abc", bank(), build=None)
    await shops.stop("b")
    await shops.deploy("a", bank(fee=1), build=None)
    assert await deposit(shops["c"]) == 100
    await crash(shops, "c")
    await shops.start("b", bank(fee=1), build=None, waits=False)
    await until(lambda: "the previous code has to run once more" in shops["b"].health().reason)
    await shops.start("c", bank(), build=None)
    await until(lambda: all(each.health() for each in shops.running.values()))
    assert await deposit(shops["b"]) == 199


async def test_a_replay_with_another_global_setting_takes_no_answer_back(shops, monkeypatch) -> None:
    await shops.start("a", Till, build=None)
    assert await deposit(shops["a"]) == 100
    await crash(shops, "a")
    with monkeypatch.context() as patch:
        patch.setattr(settings, "fee", 1)
        await shops.start("a", Till, build=None, waits=False)
        await until(lambda: "has another result" in shops["a"].health().reason)
        await shops.stop("a")
    await shops.start("a", Till, build=None)
    assert await deposit(shops["a"]) == 200


async def test_a_deployment_corrects_a_class_whose_snapshots_fail(shops) -> None:
    await shops.start("abc", fragile_bank("old", is_corrected=False), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [100, 200, 300]
    await until_all_execute(shops, "")
    await shops.deploy("abc", fragile_bank("new", is_corrected=True), build=None)
    await until_all_execute(shops, AUTOMATIC)
    assert [await deposit(shops[name]) for name in "abc"] == [400, 500, 600]
    await shops["c"].snapshot()


async def test_without_snapshots_an_edited_command_is_refused_until_all_members_have_it(shops) -> None:
    await shops.start("abc", bank_without_snapshots("old"), build=None)
    assert await deposit(shops["a"]) == 100
    await shops.deploy("a", bank_without_snapshots("new"), build=None)
    for name in "ab":
        await until(lambda: not shops[name]._access.frontend.admission._peers.uniform)  # noqa: B023
        with pytest.raises(oarlock.WrongVersion, match="its code for that command differs"):
            await deposit(shops[name])
    await shops["b"].submit(type(shops["b"].machine).clear)
    await shops.deploy("bc", bank_without_snapshots("new"), build=None)
    assert await deposit(shops["c"]) == 100
