"""What a single member does to be right, or to say that it is not."""

import asyncio
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.consistency import watchdog
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_files import ChecksumFiles, RecordedChecksums, read_checksums
from oarlock.library.consistency.replay_check import ReplayCheck, state_sums
from oarlock.library.member import snapshot_timing
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call
from oarlock.monitoring.doctor import diagnose
from oarlock.server.processes import HOST, PortReservation
from tests.crash_images import copy_running
from tests.deployments import banks
from tests.deployments.banks import Accounts, Bank
from tests.polling import PATIENCE, eventually, until
from tests.shared_member import has_ended

Make = Callable[..., oarlock.Replica[Any]]


@pytest.fixture
def url() -> Iterator[str]:
    with closing(PortReservation()) as ports:
        yield f"http://{HOST}:{ports.take()}"


@pytest.fixture
def member(tmp_path: Path, url: str) -> Make:
    def make(machine: Any, directory: str = "a", **options: Any) -> oarlock.Replica[Any]:
        peers = {"a": url}
        options = {
            "election_timeout": 0.1,
            "heartbeat_interval": 0.02,
            "request_timeout": PATIENCE,
            **options,
        }
        return oarlock.Replica(
            machine, name="a", data_dir=tmp_path / directory, initial_cluster=peers, **options
        )

    return make


async def crash_image(replica: oarlock.Replica[Any], directory: Path) -> None:
    """Copy the directory `a` to `crashed`, as SIGKILL would leave it."""
    await (await replica.session()).close()  # the log now says that earlier entries are committed
    copy_running(directory / "a", directory / "crashed")


class Quiet(Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> None:
        self._add(who, amount)


class QuietWithFee(Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> None:
        self._add(who, amount - 1)


@pytest.mark.slow
async def test_a_replay_that_only_changes_the_state_is_refused(
    member: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    async with member(Quiet()) as replica:
        await replica.submit(Quiet.deposit, "ann", 100)
        index, owner = replica.status().applied_index, int(replica.status().id, 16)
        await until(lambda: max(read_checksums(tmp_path / "a/checksums", owner).states, default=0) >= index)
        await crash_image(replica, tmp_path)
    with pytest.raises(
        oarlock.IncompatibleCode, match=r"\(deposit\) leave another state.* remove .*checksums"
    ):
        await member(QuietWithFee(), "crashed").start()
    shutil.rmtree(tmp_path / "crashed/checksums")
    for directory, balance in (("a", 100), ("crashed", 99)):
        async with member(QuietWithFee(), directory) as replica:
            assert await replica.query(Accounts.balances) == {"ann": balance}


@pytest.mark.parametrize("kind", ["state", "results"])
def test_no_snapshot_is_taken_before_the_replay_is_verified(kind: str) -> None:
    deposit = encode_call(Quiet.deposit, ("ann", 100), {}, Quiet())
    recorded, before = RecordedChecksums(), MachineAdapter(Quiet())
    before.apply([Command(1, 1, deposit), Command(2, 1, deposit)], 2)
    if kind == "state":
        recorded.states[2] = state_sums(before)
    else:
        recorded.add_results(1, before.fingerprints.between(1, 2))
    replayed = CheckedMachine(MachineAdapter(Quiet()), None)
    replayed.expect(ReplayCheck(replayed.adapter, recorded))
    replayed.apply([Command(1, 1, deposit)], 1)
    with pytest.raises(oarlock.OarlockError, match="only verified at index 2"):
        replayed.capture()
    replayed.apply([Command(2, 1, deposit)], 2)
    replayed.capture().close()


@pytest.mark.slow
def test_new_code_can_be_tried_on_a_copy(member: Make, tmp_path: Path) -> None:
    async def use() -> None:
        async with member(Bank()) as replica:
            for amount in (10, 70, 80):
                await replica.submit(Bank.deposit, "ann", amount)

    asyncio.run(use())
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    with pytest.raises(oarlock.IncompatibleCode, match=r"deposit at index \d+ .*: deposit\('ann', 70\)$"):
        oarlock.replay(banks.Limited(), tmp_path / "a")
    done = oarlock.replay(machine := banks.Limited2(), tmp_path / "a")
    # Besides the deposits, the log has the feature level, the build and the pause at the stop.
    assert (done.commands, done.compared, done.version, machine.money) == (6, 6, 2, {"ann": 160})
    [snapshot] = tmp_path.glob("a/snapshots/*.snap")
    assert oarlock.replay(banks.Limited(), snapshot).commands == 0
    with pytest.raises(oarlock.IncompatibleCode, match="which Club does not have"):
        oarlock.replay(banks.Club(), snapshot)
    assert {path: path.read_bytes() for path in before} == before


def test_torn_or_foreign_checksums_are_ignored_and_covered_ones_deleted(tmp_path: Path) -> None:
    for first in (1, 3):
        with closing(files := ChecksumFiles(tmp_path, 7, read_checksums(tmp_path, 7).last)):
            files.add_results(1, b"aaaabbbbccccdddd"[: 4 * (first + 1)])
            files.add_results(first + 2, b"torn")
        os.truncate(newest := max(tmp_path.iterdir()), newest.stat().st_size - 1)
    assert list(read_checksums(tmp_path, 7).results) == [(1, b"aaaabbbbccccdddd")]
    assert not read_checksums(tmp_path, 8).results
    files.tidy(1)
    assert len(list(tmp_path.iterdir())) == 2
    files.tidy(2)
    assert list(read_checksums(tmp_path, 7).results) == [(3, b"ccccdddd")]


class Halving(Bank):
    @oarlock.command
    def halve(self, who: str) -> None:
        self.money[who] /= 2


async def test_a_snapshot_that_cannot_be_read_does_not_replace_the_log(member: Make) -> None:
    often = oarlock.SnapshotPolicy(entries=5, ratio=0, trailing_entries=0)
    async with member(Halving(), snapshots=often) as replica:
        await replica.submit(Bank.deposit, "ann", 5)
        await replica.submit(Halving.halve, "ann")
        for _ in range(5):
            await replica.submit(Bank.deposit, "bob", 1)
        await until(lambda: "cannot write a snapshot" in str(diagnose({"a": replica.status()})))
    async with member(machine := Halving()) as replica:
        await replica.wait_for_leader()
        assert machine.money == {"ann": 2.5, "bob": 5}


class Digging(Bank):
    @oarlock.command
    def dig(self) -> None:
        self.dig()


async def test_the_log_names_the_way_past_an_entry_that_stops_the_member(
    member: Make, caplog: pytest.LogCaptureFixture
) -> None:
    async with member(Digging()) as replica:
        await replica.submit(Bank.deposit, "ann", 5)
        with pytest.raises(oarlock.Stopped):
            await replica.submit(Digging.dig)
    assert "The command dig at index" in caplog.text

    class Skipping(Digging, skip=[caplog.text.split('skip=["')[1].split('"')[0]]):
        pass

    async with member(Skipping()) as replica:
        assert await replica.submit(Bank.deposit, "ann", 1) == 6


async def test_a_slow_command_is_reported_with_its_stack(
    member: Make, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "SLOW_SECONDS", 0.05)

    class Slow(Bank):
        @oarlock.command
        def dawdle(self) -> None:
            for _ in range(int(100 * PATIENCE)):
                if "has run for" not in caplog.text:
                    threading.Event().wait(0.01)

    async with member(Slow()) as replica:
        await replica.submit(Slow.dawdle)
        index = replica._adapter.last_run["dawdle"]
    assert f"the command 'dawdle' at index {index} has run for" in caplog.text
    assert "in dawdle" in caplog.text


async def test_a_slow_upgrade_is_reported_without_the_advice_to_skip_it(
    member: Make, caplog, monkeypatch
) -> None:
    monkeypatch.setattr(watchdog, "SLOW_SECONDS", 0.05)

    class Slow(Bank, version=2):
        @oarlock.upgrade(to=2)
        def dawdle(self) -> None:
            for _ in range(int(100 * PATIENCE)):
                if "an upgrade has run for" not in caplog.text:
                    threading.Event().wait(0.01)

    async with member(Slow()) as replica:
        await replica.wait_for_leader(PATIENCE)
    assert "in dawdle" in caplog.text
    assert "'machine/switch' at index" not in caplog.text


async def test_no_caller_can_log_what_the_member_cannot_apply(member: Make) -> None:
    class Overriding(Bank):
        @oarlock.command
        def deposit(self, who: int, amount: int) -> int:
            return 0

    async with member(Overriding()) as replica, await replica.session() as session:
        for caller in (replica, session):
            with pytest.raises(oarlock.UsageError, match="argument who"):
                await caller.submit(Bank.deposit, "ann", 5)
        assert replica.health()


async def test_a_new_cluster_can_use_its_version_at_once(member: Make) -> None:
    async with member(banks.NewCommand2()) as replica:
        assert await replica.submit(banks.NewCommand2.bonus, "ann") == 1000
        samples = {
            each.name: each.value for metric in replica.collector().collect() for each in metric.samples
        }
        assert samples["oarlock_machine_version"] == samples["oarlock_machine_code_version"] == 2


LATE = """
import asyncio, sys, threading
import oarlock
from oarlock.batteries import Counter

async def serve():
    peers = {"a": sys.argv[2]}
    async with oarlock.Replica(Counter(), name="a", data_dir=sys.argv[1], initial_cluster=peers) as r:
        started.set()
        threading.main_thread().join()
        await asyncio.sleep(0.6)  # for one look at the orders
        print(await r.within(30).submit(Counter.add, "oar"))

started = threading.Event()
threading.Thread(target=lambda: asyncio.run(serve())).start()
started.wait()
"""


@pytest.mark.processes
def test_a_member_in_another_thread_outlives_the_main_thread(tmp_path: Path, url: str) -> None:
    done = subprocess.run([sys.executable, "-c", LATE, tmp_path, url], capture_output=True, text=True)
    assert done.stdout == "1\n", done.stderr


WORKER = """
import sys
from app import App
from oarlock.sync import Replica

if __name__ == "__main__":
    replica = Replica(App(), name="a", data_dir=sys.argv[1], initial_cluster={"a": sys.argv[2]}, shared=True)
    with replica:
        for line in sys.stdin:
            print(replica.within(30).query(App.release), flush=True)
"""
APP = "import oarlock\nclass App(oarlock.StateMachine):\n  @oarlock.query\n  def release(self): return {}\n"


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("places", [("code", "code"), ("first", "second")])
def test_a_shared_member_restarts_with_the_code_of_new_workers(
    tmp_path: Path, url: str, places: tuple[str, str]
) -> None:
    def ask(worker: Any) -> int:
        print(file=worker.stdin, flush=True)
        return int(worker.stdout.readline())

    def start(release: int) -> subprocess.Popen[str]:
        (directory := tmp_path / places[release]).mkdir(exist_ok=True)
        # Python reuses cached bytecode if the source has the same size and was written in the same second.
        (directory / "app.py").write_text(APP.format(release) + "\n" * release)
        (directory / "worker.py").write_text(WORKER)
        command = [sys.executable, "-B", directory / "worker.py", tmp_path / "a", url]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    with start(0) as old:
        assert ask(old) == 0
        with start(1) as new:
            assert ask(new) == (places[0] == places[1])
            old.communicate()
            asyncio.run(until(lambda: ask(new) == 1))
    asyncio.run(eventually(lambda: has_ended(tmp_path / "a")))
