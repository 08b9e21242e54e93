"""Members under load get another real version of SQLite, and a ledger outside has what they acknowledged."""

import json
import os
import queue
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.older_release import RELEASE_0_8, RELEASE_0_11, environment_of
from tests.polling import PATIENCE, insist

pytestmark = pytest.mark.peers

OLD, NEW = "3.40.0", "3.46.1"
COMMANDS = "rounded summed returned whole"
KEPT = "continuing with the database"


def wait_until(condition: Callable[[], object]) -> None:
    def claim() -> None:
        assert condition()

    insist(claim)


def library(version: str) -> str:
    if (path := shutil.which(f"libsqlite-{version}")) is None:
        pytest.skip(f"needs SQLite {version}, which .ci/install-programs installs")
    return path


class Process:
    """A running `shop_member`."""

    def __init__(self, options: dict, environment: dict[str, str], log: Path, ledger: dict) -> None:
        self._log, self._ledger, self._answers = log, ledger, queue.Queue()
        program = [sys.executable, Path(__file__).with_name("shop_member.py"), json.dumps(options)]
        with log.open("w") as errors:
            self.popen = subprocess.Popen(
                program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, env=environment
            )
        self._reading = threading.Thread(target=self._read)
        self._reading.start()

    def _read(self) -> None:
        for line in self.popen.stdout:
            kind, *rest = json.loads(line)
            if kind == "order":
                self._ledger[rest[0]] = rest[1]
            else:
                self._answers.put(rest[0])
        self._answers.put("ended")

    @property
    def log(self) -> str:
        return self._log.read_text()

    def answer(self):
        return self._answers.get(timeout=PATIENCE)

    def ask(self, request: str):
        self.popen.stdin.write(f"{request}\n".encode())
        self.popen.stdin.flush()
        return self.answer()

    def totals(self) -> dict[str, float]:
        found = []
        wait_until(lambda: found.append(self.ask("totals")) or found[-1] is not None)
        return found[-1]

    def wait(self) -> int:
        code = self.popen.wait(PATIENCE)
        self._reading.join()
        self.popen.stdin.close()
        self.popen.stdout.close()
        return code


class Shops:
    """The processes of one cluster, and what they have acknowledged."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory, self.names = directory, "abc"
        self.urls = {name: f"http://{HOST}:{ports.take()}" for name in "abcABC"}
        self.ledger: dict[str, float] = {}
        self.running: dict[str, Process] = {}
        self.all: list[Process] = []

    def launch(self, name: str, version: str, environment: dict | None = None, **options) -> Process:
        options = {
            "name": name,
            "data_dir": str(self.directory / name),
            "initial_cluster": {each: self.urls[each] for each in self.names},
            "monitor": self.urls[name.upper()],
        } | options
        environment = os.environ | {"LD_PRELOAD": library(version)} | (environment or {})
        self.all.append(Process(options, environment, self.directory / f"{len(self.all)}.log", self.ledger))
        self.running[name] = self.all[-1]
        return self.all[-1]

    def start(self, names: str, version: str, environment: dict | None = None) -> None:
        for process in [self.launch(each, version, environment) for each in names]:
            assert process.answer() == version, process.log
        wait_until(lambda: all(self.running[each].ask("healthy") for each in names))

    def load(self, names: str, commands: str = COMMANDS) -> None:
        for each in names:
            self.running[each].ask(f"load {commands}")
        self.wait_for_orders()

    def wait_for_orders(self) -> None:
        count = len(self.ledger) + 100
        wait_until(lambda: len(self.ledger) >= count)

    def stop(self, names: str) -> None:
        for each in names:
            self.running[each].popen.terminate()
        for each in names:
            assert self.running[each].wait() == 0, self.running[each].log

    def kill(self, names: str) -> None:
        for each in names:
            self.running[each].popen.kill()
        for each in names:
            self.running[each].wait()

    def check_totals(self) -> None:
        acknowledged = self.ledger.copy()
        for process in self.running.values():
            totals = process.totals()
            assert {key: totals.get(key) for key in acknowledged} == acknowledged
            assert "quarantined" not in process.log, process.log

    def check_ledger(self) -> None:
        self.check_totals()
        for process in self.running.values():
            for word in ("ERROR", "another SQLite"):
                assert word not in process.log, process.log


@pytest.fixture
def shops(tmp_path: Path) -> Iterator[Shops]:
    with closing(PortReservation()) as ports:
        shops = Shops(tmp_path, ports)
        yield shops
        for each in shops.all:
            each.popen.kill()
            each.wait()


@pytest.mark.lengthy
@pytest.mark.parametrize("groups", [["abc"], ["a", "b", "c"]], ids=["at once", "in turn"])
def test_stopping_all_members_under_load_changes_no_value(shops: Shops, groups: list[str]) -> None:
    shops.start("abc", OLD)
    for version in (NEW, OLD):
        shops.load("abc")
        for group in groups:
            shops.stop(group)
        shops.start("ab", version)  # The member that has stopped last comes last.
        shops.start("c", version)
        shops.check_ledger()


@pytest.mark.lengthy
def test_a_sole_member_keeps_its_values_through_a_failed_start_and_a_move(shops: Shops) -> None:
    shops.names = "a"
    shops.start("a", OLD)
    shops.load("a")
    shops.stop("a")
    with socket.create_server((HOST, 0)) as taken:
        failing = shops.launch("a", NEW, serve=f"http://{HOST}:{taken.getsockname()[1]}")
        assert (failing.answer(), failing.wait()) == ("ended", 1)
    shops.start("a", NEW)
    shops.check_ledger()

    shops.load("a")
    shops.stop("a")
    (moved := shops.directory / "moved").mkdir()
    subprocess.run(["cp", "-r", shops.directory / "a", moved], check=True)
    shops.directory = moved
    shops.start("a", OLD)
    shops.check_ledger()


@pytest.mark.lengthy
def test_a_rolling_change_under_load_and_with_a_crash_changes_no_value(shops: Shops) -> None:
    shops.start("abc", OLD)
    shops.load("abc")
    shops.stop("a")
    shops.wait_for_orders()
    shops.start("a", NEW)
    mixture = f"different versions of SQLite: a has SQLite {NEW}, b has SQLite {OLD}, c has SQLite {OLD}"
    wait_until(lambda: all(mixture in each.log for each in shops.running.values()))
    doctor = [sys.executable, "-m", "oarlock", "doctor", "--endpoints", ",".join(map(shops.urls.get, "ABC"))]
    said = " ".join(subprocess.run(doctor, capture_output=True, text=True).stdout.split())
    assert said.count(mixture) == 1

    for name, end in (("b", shops.kill), ("c", shops.stop)):
        shops.wait_for_orders()  # Those with bound values go on.
        end(name)
        shops.start(name, NEW)
        shops.load(name)
    for each in shops.running.values():
        each.ask("rest")
    shops.load("a", "rounded summed")
    shops.check_totals()


@pytest.mark.lengthy
def test_a_member_that_returns_with_the_old_version_takes_a_snapshot(shops: Shops) -> None:
    shops.start("abc", OLD)
    shops.stop("abc")
    shops.start("ab", NEW)
    shops.load("a", "rounded")
    shops.start("c", OLD)
    shops.check_totals()


@pytest.mark.lengthy
def test_large_writes_of_bound_values_halt_no_member_of_a_mixed_cluster(shops: Shops) -> None:
    shops.start("abc", OLD)
    shops.check_totals()  # A healthy member may not have applied the initial rows yet.
    shops.stop("c")
    shops.start("c", NEW)
    shops.load("c", "whole " * 20 + "large")
    shops.running["c"].ask("rest")
    shops.check_ledger()


@pytest.mark.lengthy
def test_members_that_have_all_crashed_do_not_wait_for_each_other(shops: Shops) -> None:
    shops.start("abc", OLD)
    shops.load("a", "counted")
    shops.kill("abc")
    shops.start("abc", NEW)
    shops.check_totals()


def test_a_member_takes_the_state_of_a_leader_of_the_previous_release(shops: Shops, tmp_path_factory) -> None:
    shops.start("abc", OLD, environment_of(RELEASE_0_11, tmp_path_factory))
    shops.stop("c")
    shops.load("a", "rounded")
    shops.running["a"].ask("rest")
    shops.start("c", NEW)
    shops.check_totals()


def crash(shops: Shops, commands: str) -> None:
    shops.names = "a"
    shops.start("a", OLD)
    shops.load("a", commands)
    shops.kill("a")


def test_a_replay_after_a_crash_warns_and_accepts_equal_rows(shops: Shops) -> None:
    crash(shops, "whole")
    shops.start("a", NEW)
    process = shops.running["a"]
    assert process.totals().items() >= shops.ledger.items()
    assert "were logged with another SQLite" in process.log
    assert "ERROR" not in process.log


def test_a_replay_that_returns_other_rows_is_refused_until_the_old_sqlite_has_stopped(shops: Shops) -> None:
    crash(shops, "returned")
    refusing = shops.launch("a", NEW)
    wait_until(lambda: "has another outcome here" in refusing.log)
    refusing.popen.terminate()
    refusing.wait()
    shops.start("a", OLD)
    shops.running["a"].totals()
    shops.stop("a")
    shops.start("a", NEW)
    shops.check_ledger()


def test_the_data_of_0_8_opens_and_its_copy_is_kept_from_then_on(shops: Shops, tmp_path_factory) -> None:
    def has_one_copy() -> None:  # A new cluster has two while it replaces its initial rows.
        assert len([*shops.directory.glob("a/sqlite/*/state.db")]) == 1

    shops.names = "a"
    for environment in (environment_of(RELEASE_0_8, tmp_path_factory), None):
        shops.start("a", OLD, environment)
        insist(has_one_copy)
        assert KEPT not in shops.running["a"].log
        shops.check_ledger()
        shops.load("a")
        shops.stop("a")
    shops.start("a", OLD)
    assert KEPT in shops.running["a"].log
    shops.check_ledger()
