"""A build comes into force only once it has loaded the state, and its upgrades have worked."""

import asyncio
import sys
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.builds.tracker import BuildTracker
from oarlock.library.deployment import deployment
from oarlock.library.deployment.rehearsal import Rehearsal
from oarlock.library.deployment.switch import Switch
from oarlock.library.member import snapshot_timing
from oarlock.monitoring.doctor import diagnose
from tests.crash_images import copy_running
from tests.library.deployment import test_deployment
from tests.library.deployment.test_long_logs import crash
from tests.polling import until

# On virtual time, an upgrade can fail before a new member has judged its own readiness.
pytestmark = [pytest.mark.slow, pytest.mark.real_time]
shops = test_deployment.shops


class Euros(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def pay(self, euros: int) -> None:
        self.total += euros

    @oarlock.query
    def read(self) -> float:
        return float(self.total)


class Cents(Euros, version=2):
    @oarlock.command
    def pay(self, euros: int) -> None:
        self.total += 100 * euros

    @oarlock.query
    def read(self) -> float:
        return self.total / 100

    @oarlock.upgrade(to=2)
    def to_cents(self) -> None:
        self.total *= 100
        self.validate()

    def validate(self) -> None:
        pass


class Broken(Cents):
    def validate(self) -> None:
        if self.total == 100:
            raise ValueError("exactly one euro")


class Exiting(Cents):
    def validate(self) -> None:
        sys.exit("exactly one euro")


class Unreadable(Euros):
    total: str = ""


class Extended(Euros):
    @oarlock.command
    def clear(self) -> None:
        self.total = 0


class Doubling(Euros):
    @oarlock.command
    def pay(self, euros: int) -> None:
        self.total += 2 * euros


@pytest.fixture(autouse=True)
def no_snapshots_in_pauses(monkeypatch):
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)


async def pay(replica: Any, euros: int = 1) -> float:
    await replica.submit(type(replica.machine).pay, euros)
    return await replica.query(type(replica.machine).read)


async def found(shops, names: str = "abc", **options) -> None:
    await shops.start(names, Euros, **options)
    await asyncio.gather(*(each.snapshot() for each in shops.running.values()))
    await pay(shops["a"])
    await asyncio.gather(*(each.wait_for_leader() for each in shops.running.values()))


async def until_problem(replica: Any, text: str) -> None:
    await until(lambda: text in replica.health().reason)


def tracker_of(replica: Any) -> Any:
    return replica._access._components.machine.tracker


def tenure_of(replica: Any) -> Any:
    return tracker_of(replica).latest


async def test_no_query_meets_a_state_that_is_not_migrated(shops) -> None:
    await found(shops)
    await shops.deploy("a", Cents)
    with pytest.raises(oarlock.Busy):
        shops["a"].peek(Cents.read)
    deploying = asyncio.create_task(shops.deploy("b", Cents))
    while not deploying.done():
        assert await asyncio.gather(shops["a"].query(Cents.read), shops["c"].query(Euros.read)) == [1, 1]
    await deploying
    assert [await pay(shops[name]) for name in "abc"] == [2, 3, 4]


@pytest.mark.parametrize("kind", [Broken, Exiting])
async def test_a_failed_upgrade_stalls_the_deployment_after_one_pause(shops, kind, caplog) -> None:
    await found(shops)
    await shops.deploy("a", kind)
    before = tenure_of(shops["c"]).number
    await shops.deploy("b", kind, waits=False)
    await until_problem(shops["b"], "exactly one euro")
    assert [await pay(shops[name], 0) for name in "abc" * 10] == [1] * 30
    assert (tenure_of(shops["c"]).number, tenure_of(shops["c"]).build) == (before + 2, "Euros")
    assert [bool(shops[name].health()) for name in "abc"] == [True, False, True]
    assert "exactly one euro" in str(diagnose({name: each.status() for name, each in shops.running.items()}))
    assert "in validate" in caplog.text


async def test_a_build_is_tried_again_once_the_data_is_corrected_and_its_members_restart(shops) -> None:
    await found(shops)
    await shops.deploy("ab", Broken, waits=False)
    await until_problem(shops["b"], "exactly one euro")
    await pay(shops["c"])
    await shops.deploy("ab", Broken, waits=False)
    await until(lambda: shops["b"].status().machine.version == 2)
    assert await pay(shops["c"]) == 3


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("names", "kind"), [("a", Euros), ("a", Cents), ("abc", Euros), ("abc", Cents)])
async def test_a_rolling_deployment_follows_a_failure_on_all_members(shops, names, kind) -> None:
    await found(shops, names)
    await shops.stop(names)
    await shops.start(names, Broken, waits=False)
    for each in shops.running.values():
        await until_problem(each, "exactly one euro")
    # All members report the first failure, but each has yet to try the upgrade itself.
    await until(lambda: all(tracker_of(each).failed_upgrade for each in shops.running.values()))
    await shops.deploy(names, kind)
    assert await pay(shops["a"]) == 2


@pytest.mark.parametrize("kind", [Euros, Cents])
async def test_any_build_follows_a_crash_before_the_upgrade_is_logged(shops, monkeypatch, kind) -> None:
    await found(shops, "a")
    images, data_dir = [], shops.directory / "a"

    def copying_first(method):
        async def step(*arguments):
            images.append(shops.directory / str(len(images)))
            copy_running(data_dir, images[-1])
            return await method(*arguments)

        return step

    await shops.stop("a")
    with monkeypatch.context() as patched:
        patched.setattr(Switch, "_submit", copying_first(Switch._submit))
        patched.setattr(Rehearsal, "run", copying_first(Rehearsal.run))
        await shops.start("a", Cents, build="interrupted")
    assert len(images) >= 3
    for image in images:
        await shops.deploy("a", kind, data_dir=image)
        assert await pay(shops["a"]) == 2


@pytest.mark.processes
async def test_a_workers_first_command_names_the_failed_upgrade(shops) -> None:
    await found(shops, "a")
    await shops.deploy("a", Broken, shared=True, waits=False)
    await until(lambda: "exactly one euro" in shops["a"].status().machine.build.outage)
    with pytest.raises(oarlock.RequestTimeout, match="exactly one euro"):
        await shops["a"].within(1).submit(Broken.pay, 1)


async def test_members_that_cannot_load_the_state_vote_and_forward(shops) -> None:
    await found(shops)
    for name in "ab":
        await shops.deploy(name, Unreadable, waits=False)
        await until_problem(shops[name], "cannot load the state")
    assert [await pay(shops[name]) for name in "abc"] == [2, 3, 4]
    await shops.deploy("ab", Cents)
    assert await pay(shops["c"]) == 5


async def test_an_old_member_keeps_forwarding_after_it_has_fetched_a_migrated_state(
    shops, monkeypatch
) -> None:
    await found(shops)
    await shops.deploy("ab", Cents)
    monkeypatch.setattr(deployment, "BACKLOG_BYTES_MAX", 2000)
    old = shops["c"]
    while not old._access._components.machine.tracker.unreadable:
        await pay(old, 0)
    await shops.stop("a")
    assert await pay(old) == 2
    await until(old.health)


async def test_a_sole_member_that_is_too_old_says_so(shops) -> None:
    await found(shops, "a")
    await shops.deploy("a", Cents)
    await crash(shops, "a")
    await shops.start("a", Euros, waits=False)
    await until_problem(shops["a"], "the state was migrated to version 2")
    await shops.deploy("a", Cents)
    with pytest.raises(oarlock.IncompatibleCode, match="cannot be downgraded"):
        await shops.deploy("a", Euros)


async def test_an_operators_upgrade_waits_for_the_call_and_changes_nothing_if_it_fails(shops) -> None:
    await found(shops, auto_upgrade=False)
    await shops.deploy("abc", Broken, auto_upgrade=False)
    with pytest.raises(oarlock.WrongVersion, match="exactly one euro"):
        await shops["a"].upgrade()
    assert {(each.status().machine.version, each.machine.total) for each in shops.running.values()} == {
        (1, 1)
    }
    await pay(shops["a"])
    assert await shops["a"].upgrade() == 2
    assert await shops["b"].query(Cents.read) == 101


class Journal(Euros):
    def snapshot(self) -> dict[str, Any]:
        return {"total": self.total}

    def restore(self, state: dict[str, Any]) -> None:
        self.total = state["total"]


class AuditedJournal(Journal, version=2):
    """Its `restore` leaves the new attributes alone if the snapshot lacks them."""

    def __init__(self) -> None:
        self.notes, self.counts, self.large = [], Dict[int, int](), [0] * 20_000

    def snapshot(self) -> dict[str, Any]:
        return {"total": self.total, "notes": self.notes, "counts": self.counts.snapshot()}

    def restore(self, state: dict[str, Any]) -> None:
        self.total = state["total"]
        if "notes" in state:
            self.notes = state["notes"]
            self.counts.restore(state["counts"])

    @oarlock.upgrade(to=2)
    def audit(self) -> None:
        self.notes.append("audited")
        self.large[0] += 1
        self.counts.set(len(self.counts.copy()), 1)


async def test_a_rehearsal_leaves_no_trace_in_what_an_old_snapshot_lacks(shops) -> None:
    await shops.start("a", Journal)
    await shops.deploy("a", AuditedJournal)
    assert (shops["a"].machine.notes, shops["a"].machine.counts.copy()) == (["audited"], {0: 1})
    assert shops["a"].machine.large[0] == 1


@pytest.mark.parametrize("names", ["a", "abc"])
async def test_a_harmless_edit_under_one_name_restarts_after_a_crash(shops, names) -> None:
    await found(shops, names)
    await crash(shops, names)
    await shops.start(names, Extended, build="Euros")
    assert await pay(shops["a"]) == 2


async def test_a_sole_member_refuses_to_replay_its_log_with_an_edited_command(shops) -> None:
    await found(shops, "a")
    await crash(shops, "a")
    with pytest.raises(oarlock.IncompatibleCode, match="pay"):
        await shops.start("a", Doubling, build="Euros")


async def test_an_edited_command_does_not_execute_what_a_lost_member_has_answered(shops) -> None:
    await found(shops)
    await shops.deploy("a", Doubling, build="Euros")
    await shops.stop("b")
    assert await pay(shops["c"]) == 2
    await crash(shops, "c")
    await shops.start("b", Doubling, build="Euros", waits=False)
    await until(lambda: shops["b"]._access._components.machine.tracker.inherited_at)
    await until_problem(shops["b"], "has to run once more, with the source files")
    await shops.start("c", Euros)
    await until(shops["b"].health)
    assert await pay(shops["b"]) == 4


async def test_a_build_that_is_too_old_for_the_first_version_votes_and_forwards(shops, monkeypatch) -> None:
    adopt_builds = Switch._adopt_builds

    async def adopt_after_the_first_version(switch: Switch) -> None:
        if switch._adapter.version == 2:
            await adopt_builds(switch)

    monkeypatch.setattr(Switch, "_adopt_builds", adopt_after_the_first_version)
    monkeypatch.setattr(BuildTracker, "may_snapshot", False)  # The old build has to meet the entry itself.
    await shops.start("abc", Cents)
    await pay(shops["c"])
    await crash(shops, "c")
    await shops.start("c", Euros, waits=False)
    await until_problem(shops["c"], "the state was migrated to version 2")
    await shops.stop("a")
    assert await pay(shops["c"]) == 2
    await shops.deploy("c", Cents)
    assert await pay(shops["c"]) == 3
