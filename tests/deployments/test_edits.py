"""Deployments of an edited or new command, without a version and without a build."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Queue
from oarlock.library.consistency import repair, replica_check, replica_rules
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.library.member import snapshot_timing
from oarlock.runtime.divergence import Verdict
from tests.deployments.banks import Bank, NewParameter
from tests.library.fleet import Counter, Fleet, fleet_in
from tests.polling import PATIENCE, comes_true, until, until_started

pytestmark = pytest.mark.slow

KEPT = 3
WARNING = "declares no new version"


class Doubled(Counter):
    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += 2 * amount
        return self.value


@pytest.fixture
async def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Fleet]:
    for name in ("INTERVAL", "STATE_INTERVAL", "_STATE_SHARE"):
        monkeypatch.setattr(replica_check, name, 0.1)
    # With such short intervals, a pause of this process would let a suspicion expire before any comparison.
    monkeypatch.setattr(replica_check, "_VERDICT_ROUNDS", 10_000)
    monkeypatch.setattr(repair, "KEPT_MAX", KEPT)
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    async with fleet_in(tmp_path) as fleet:
        fleet.options["build"] = False
        yield fleet


async def found(fleet: Fleet, names: str, machine: Any = Counter) -> None:
    fleet.initial, fleet.machine = names, machine
    await fleet.start(names)
    await until_started(fleet.running.values())


async def deploy(fleet: Fleet, names: str, machine: Any) -> None:
    fleet.machine = machine
    for name in names:
        await fleet.stop(name)
        await fleet.start(name)


async def values(fleet: Fleet) -> list[int]:
    return [await fleet[name].query(Counter.read) for name in sorted(fleet.running)]


async def common_value(fleet: Fleet) -> int:
    """Wait until all members are healthy and have one value, and return it."""

    async def claims() -> int:
        first, *others = await values(fleet)
        assert {*others} == {first}
        assert all(member.health() for member in fleet.running.values())
        return first

    return await comes_true(claims, oarlock.Busy)


def is_suspect(member: oarlock.Replica) -> bool:
    difference = member.status().difference
    return difference is not None and difference.wrong


def stop_comparing(patch: pytest.MonkeyPatch) -> None:
    """Stand for a deployment that is faster than the comparisons."""
    patch.setattr(ReplicaCheck, "_request_if_due", lambda self: None)
    patch.setattr(ReplicaCheck, "_compare_results", lambda self, waiting=True: None)


# ---- One state in the end


def quarantined(data_dir: Path) -> list[Path]:
    return sorted(data_dir.glob("contradicted/*.backup"), key=lambda path: int(path.stem))


@pytest.mark.parametrize("is_rolled_back", [False, True])
async def test_a_member_that_has_used_up_its_repairs_resumes_when_the_deployment_ends(
    fleet: Fleet, tmp_path: Path, is_rolled_back: bool
) -> None:
    await found(fleet, "abc")
    await deploy(fleet, "a", Doubled)

    async def exhaust() -> int:
        value = await fleet["b"].submit(Counter.add, 1)
        assert "already holds" in fleet["a"].status().machine.halted
        return value

    value = await comes_true(exhaust)
    kept = quarantined(tmp_path / "a")
    if is_rolled_back:
        await fleet.stop("a")
        fleet.running["a"] = fleet.make("a")
        await fleet["a"].start()
        value = await comes_true(exhaust)
        assert quarantined(tmp_path / "a") == kept, "a restart alone allows no further repairs"
        await deploy(fleet, "a", Counter)
        assert await common_value(fleet) == value
    else:
        await deploy(fleet, "b", Doubled)
        await fleet["b"].submit(Counter.add, 1)
        await deploy(fleet, "c", Doubled)
        assert await common_value(fleet) in (value + 1, value + 2)
    assert quarantined(tmp_path / "a")[:KEPT] == kept


class Priced(Counter):
    def rates(self) -> dict[str, int]:
        return {"unit": 1}

    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += getattr(self, "rates")()["unit"] * amount  # noqa: B009
        return self.value


class Repriced(Priced):
    """An edit that the checksums of the commands miss."""

    def rates(self) -> dict[str, int]:
        return {"unit": 2}


async def split(fleet: Fleet, old: type, new: type) -> None:
    """Leave each member with another value. The first with the new code is b."""
    await found(fleet, "abc", old)
    for name in "bca":
        await fleet[name].submit(Counter.add, 1)
        await values(fleet)
        await deploy(fleet, name, new)
    assert await values(fleet) == [3, 5, 4]


@pytest.mark.parametrize(("old", "new", "restarts"), [(Priced, Repriced, ""), (Counter, Doubled, "acb")])
async def test_three_states_become_that_of_the_first_member_with_the_edit(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, old: type, new: type, restarts: str
) -> None:
    with monkeypatch.context() as patch:
        stop_comparing(patch)
        await split(fleet, old, new)
        await deploy(fleet, restarts, new)
    assert await common_value(fleet) == 5
    await until(lambda: not any(tmp_path.glob("*/checksums/DEPLOYMENT")))


async def test_a_rollback_without_a_majority_ends_with_the_state_of_the_member_that_never_changed(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        stop_comparing(patch)
        await found(fleet, "abc")
        for name in "ab":
            await deploy(fleet, name, Doubled)
            await fleet[name].submit(Counter.add, 1)
            await values(fleet)
        await deploy(fleet, "ab", Counter)
        assert await values(fleet) == [4, 3, 2]
    assert await common_value(fleet) == 2


async def test_members_serve_until_the_source_can_offer_a_snapshot_and_then_follow(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    monkeypatch.setattr(repair, "_ADOPTION_SECONDS", 1.0)
    with monkeypatch.context() as patch:
        stop_comparing(patch)
        await split(fleet, Counter, Doubled)
    refusals = []
    with monkeypatch.context() as patch:
        patch.setattr(Repair, "_may_provide", lambda self: refusals.append(self))
        await until(lambda: len(refusals) > 10 and caplog.text.count("has offered no snapshot") >= 2)
        assert caplog.text.count("which has run the new code longer") == 2
    assert await common_value(fleet) == 5
    assert len(quarantined(tmp_path / "a")) == 1


async def test_members_follow_however_often_the_quarantine_has_failed(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    monkeypatch.setattr(replica_check, "_ADOPTION_PAUSE_MAX", 0.1)
    with monkeypatch.context() as patch:
        stop_comparing(patch)
        await split(fleet, Counter, Doubled)
    obstacles = [tmp_path / name / "contradicted" for name in "ac"]
    for each in obstacles:
        each.touch()
    await until(lambda: caplog.text.count("because quarantine failed") > 12)
    for each in obstacles:
        each.unlink()
    assert await common_value(fleet) == 5


class Gauged(Doubled):
    @oarlock.command
    def exceeds(self, limit: int) -> bool:
        return self.value > limit


async def make_b_suspect(fleet: Fleet, limit: int = 4) -> None:
    """Have a result of b outvoted. Only its value may exceed `limit`."""

    async def outvote() -> None:
        assert await fleet["b"].submit(Gauged.exceeds, limit)
        assert is_suspect(fleet["b"])

    await comes_true(outvote, oarlock.WrongVersion)


async def test_a_suspect_member_is_cleared_if_its_state_ends_the_deployment(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with monkeypatch.context() as states:
        states.setattr(ReplicaCheck, "_request_if_due", lambda self: None)
        with monkeypatch.context() as patch:
            stop_comparing(patch)
            await split(fleet, Counter, Gauged)
        await make_b_suspect(fleet)
    assert await common_value(fleet) == 5
    assert not quarantined(tmp_path / "b")


async def test_a_deployment_ends_with_one_state_if_the_suspicion_of_the_eldest_expires(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with monkeypatch.context() as states:
        states.setattr(ReplicaCheck, "_request_if_due", lambda self: None)
        with monkeypatch.context() as patch:
            stop_comparing(patch)
            await split(fleet, Counter, Gauged)
        await make_b_suspect(fleet)
        states.setattr(ReplicaCheck, "_has_expired", lambda self, suspicion: True)
        await until(lambda: quarantined(tmp_path / "b"))
    assert await common_value(fleet) in (3, 4)


async def stall_the_end_of_a_deployment(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    """Make b's state the one that a and c have to take, and keep them from taking it."""
    monkeypatch.setattr(replica_check, "_ADOPTION_PAUSE_MAX", 0.1)
    with monkeypatch.context() as patch:
        stop_comparing(patch)
        await split(fleet, Counter, Gauged)
        for name in "ac":
            (tmp_path / name / "contradicted").touch()
    await until(lambda: caplog.text.count("because quarantine failed") > 4)
    # No further comparison of the states could clear b.
    monkeypatch.setattr(ReplicaCheck, "_request_if_due", lambda self: None)


async def test_results_do_not_outvote_the_state_that_ends_the_deployment(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    await stall_the_end_of_a_deployment(fleet, monkeypatch, caplog, tmp_path)
    verdicts, judge_results = [], replica_rules.judge_results

    def judge_and_record(*arguments: Any) -> Any:
        if found := judge_results(*arguments):
            verdicts.append(found.verdict)
        return found

    monkeypatch.setattr(replica_rules, "judge_results", judge_and_record)

    async def outvote() -> None:
        assert await fleet["b"].submit(Gauged.exceeds, 4)
        assert Verdict.WRONG in verdicts

    await comes_true(outvote, oarlock.WrongVersion)
    assert not is_suspect(fleet["b"])


async def test_results_outvote_a_member_again_if_no_comparison_confirms_its_state(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    monkeypatch.setattr(replica_check, "_VERDICT_ROUNDS", 4)
    monkeypatch.setattr(ReplicaCheck, "_conclude", lambda self, suspicion: None)  # A suspicion stays visible.
    await stall_the_end_of_a_deployment(fleet, monkeypatch, caplog, tmp_path)
    await make_b_suspect(fleet)


async def test_results_outvote_a_member_again_once_the_others_have_taken_its_state(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with monkeypatch.context() as patch:
        stop_comparing(patch)
        await split(fleet, Counter, Gauged)
    assert await common_value(fleet) == 5
    await until(lambda: not any(tmp_path.glob("*/checksums/DEPLOYMENT")))
    monkeypatch.setattr(ReplicaCheck, "_add_state", lambda self, member, state: None)
    fleet["b"].machine.value = 6
    await make_b_suspect(fleet, limit=5)


class Erratic(Counter):
    @oarlock.command(unsafe_skip_determinism_check=True)
    def add(self, amount: int) -> None:
        self.value = int.from_bytes(os.urandom(7))


async def test_a_settled_deployment_explains_no_later_difference(fleet: Fleet, tmp_path: Path) -> None:
    await found(fleet, "abc")
    await deploy(fleet, "abc", Erratic)
    await until(lambda: not any(tmp_path.glob("*/checksums/DEPLOYMENT")))
    await fleet["a"].submit(Erratic.add, 1)
    await until(lambda: all(member.status().difference for member in fleet.running.values()))
    assert len({*await values(fleet)}) == 3


# ---- New members


@pytest.mark.parametrize("has_older_snapshot", [False, True])
async def test_new_members_do_not_replay_the_log_with_edited_code(
    fleet: Fleet, has_older_snapshot: bool
) -> None:
    await found(fleet, "a", Priced)
    await fleet["a"].submit(Counter.add, 60)
    if has_older_snapshot:
        await deploy(fleet, "a", Priced)
    await fleet["a"].submit(Counter.add, 40)
    fleet.machine = Repriced
    await fleet.start("bc")
    await fleet.until_voters("abc")
    assert await values(fleet) == [100] * 3
    assert not any(member.status().difference for member in fleet.running.values())


@pytest.mark.parametrize(("error", "times"), [(OSError("once"), 1), (oarlock.OarlockError("halted"), 3)])
async def test_a_new_member_waits_for_a_snapshot_that_fails_at_first(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, error: Exception, times: int
) -> None:
    errors = [error] * times

    def check(self: CheckedMachine) -> None:
        if errors:
            raise errors.pop()

    await found(fleet, "a")
    await fleet["a"].submit(Counter.add, 100)
    stop_comparing(monkeypatch)
    monkeypatch.setattr(CheckedMachine, "_check_capturable", check)
    fleet.machine = Doubled
    await fleet.start("b")
    assert (await values(fleet), errors) == ([100] * 2, [])


class Renamed(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


async def test_a_new_member_that_cannot_read_the_snapshot_names_the_declaration(fleet: Fleet) -> None:
    await found(fleet, "a")
    await fleet["a"].submit(Counter.add, 100)
    fleet.machine = Renamed
    with pytest.raises(oarlock.OarlockError, match="__oarlock_was__"):
        await fleet.start("b")


class Unsaved(Counter):
    def snapshot(self) -> int:
        if self.value:
            raise ValueError("cannot be saved")
        return self.value

    def restore(self, value: int) -> None:
        self.value = value


class Forgetful(Counter):
    def snapshot(self) -> int:
        return 0

    def restore(self, value: int) -> None:
        pass


@pytest.mark.parametrize("machine", [Unsaved, Forgetful])
async def test_a_new_member_gets_the_log_if_snapshots_fail_or_omit_something(
    fleet: Fleet, caplog: pytest.LogCaptureFixture, machine: type
) -> None:
    await found(fleet, "a", machine)
    await fleet["a"].submit(Counter.add, 100)
    await fleet.start("b")
    assert await values(fleet) == [100] * 2
    assert fleet["a"].status().snapshot.index == 0
    assert "a new member has to replay the log" in caplog.text


# ---- The warning


async def test_a_member_that_starts_with_an_edited_command_names_it_and_both_safe_ways(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    await found(fleet, "abc")
    await fleet["a"].submit(Counter.add, 1)
    await deploy(fleet, "a", Doubled)
    await until_started(fleet.running.values())
    [warning] = [each for each in caplog.messages if WARNING in each]
    assert "Doubled.add has changed" in warning
    assert "build=" in warning
    assert "version=2" in warning


async def test_a_new_host_compares_its_commands_with_those_of_the_members(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    await found(fleet, "a")
    fleet.machine = Doubled
    await fleet.start("b")
    await until(lambda: "Doubled.add differs from that on a" in caplog.text)
    assert caplog.text.count(WARNING) == 1


async def test_an_edit_that_a_build_protects_gives_no_warning(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    for machine, total in ((Counter, 1), (Doubled, 3)):
        fleet.machine = machine
        await fleet.start("a", build=machine.__name__)
        assert await fleet["a"].submit(Counter.add, 1) == total
        await fleet.stop("a")
    assert WARNING not in caplog.text


class Declared(Doubled, version=2):
    pass


class Extended(Counter):
    @oarlock.command
    def reset(self) -> None:
        self.value = 0


@pytest.mark.parametrize("machine", [Counter, Declared, Extended])
async def test_other_starts_give_no_warning(
    fleet: Fleet, caplog: pytest.LogCaptureFixture, machine: type
) -> None:
    await found(fleet, "a")
    await fleet["a"].submit(Counter.add, 1)
    await deploy(fleet, "a", machine)
    assert WARNING not in caplog.text


# ---- Work that goes on


class Office(oarlock.StateMachine):
    letters: Queue[str]
    stamps: int = 0

    def __init__(self) -> None:
        self.letters = Queue[str]()


class Stamping(Office):
    @oarlock.command
    def stamp(self) -> int:
        self.stamps += 1
        return self.stamps


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["leadership", "lock", "queue"])
async def test_a_job_that_calls_a_new_command_succeeds_once_the_deployment_is_complete(
    fleet: Fleet, kind: str
) -> None:
    await found(fleet, "abc", Office)
    await fleet.stop("a")
    fleet.machine = Stamping
    await fleet.start("a", priority=10)
    replica, refusals = fleet["a"], []

    async def job(holder: Any) -> None:
        try:
            await replica.submit(Stamping.stamp)
        except oarlock.WrongVersion as error:
            refusals.append(error)
            raise

    if kind == "queue":
        letters = replica.part(replica.machine.letters)
        await letters.submit(Queue.put, "letter")
        runner = letters.take(attempts=2, retry_delay=0)
    else:
        runner = replica.leadership() if kind == "leadership" else replica.lock("stamps")
    running = asyncio.create_task(runner.run(job))
    try:
        await until(lambda: len(refusals) >= 2 or running.done())
        await deploy(fleet, "bc", Stamping)
        await until(lambda: replica.machine.stamps or running.done())
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running
    assert replica.machine.stamps


class Retiring(Extended, retired={"reset": 1}):
    pass


async def test_a_job_that_calls_a_retired_command_does_not_wait_for_ever(fleet: Fleet) -> None:
    await found(fleet, "a", Retiring)
    with pytest.raises(oarlock.WrongVersion, match="retired"):
        async with asyncio.timeout(PATIENCE):
            await fleet["a"].lock("once").run(lambda held: fleet["a"].submit(Retiring.reset))


async def test_wait_for_leader_waits_while_a_member_that_was_rolled_back_heals(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    await found(fleet, "abc", NewParameter)
    await fleet.stop("a")
    await fleet["b"].submit(NewParameter.deposit, "ann", 10, 3)
    await fleet.stop("bc")  # Thus `start` returns before the member learns of that entry.
    fleet.machine = Bank
    fleet.running["a"] = replica = fleet.make("a")
    await replica.start()
    with monkeypatch.context() as patch:
        patch.setattr(Repair, "_may_provide", lambda self: False)
        waiting = asyncio.create_task(replica.wait_for_leader())
        fleet.machine = NewParameter
        await fleet.start("bc")
        await until(lambda: replica.status().machine.halted)
        with pytest.raises(oarlock.Stopped, match="applies nothing"):
            await replica.wait_for_leader(0.1)
    await waiting
    assert await replica.query(Bank.balances) == {"ann": 7}
