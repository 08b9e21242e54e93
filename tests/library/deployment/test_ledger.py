"""Deployments of real processes, which only `health()` steers, take no answer back and fail no call.

With `-s`, each test prints its longest wait. `RECORDS` sets the size of the state.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal, NamedTuple

import pytest
from click.testing import CliRunner

from oarlock.cli.replica.commands import replica_command
from oarlock.server.processes import HOST, PortReservation
from tests.older_release import PEER_RELEASES, environment_of
from tests.polling import PATIENCE, insist

pytestmark = pytest.mark.processes

RECORDS = int(os.environ.get("RECORDS", "1000"))
OLD, NEW = 1, 1_000_000


class Row(NamedTuple):
    method: str
    began: float
    ended: float
    answer: Any
    error: str


class Servers:
    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory = directory
        self.urls = {name: f"http://{HOST}:{ports.take()}" for name in "abcdef"}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.environment: dict[str, str] = {}
        self.finds_peers = False
        self.since = 0.0

    def start(self, name: str, build: str | Literal[False] | None, records: int = 0) -> None:
        options: dict[str, Any] = {"name": name, "data_dir": name, "request_timeout": PATIENCE}
        if self.finds_peers:
            join = [self.urls[each] for each in "abc"]
            options |= {"join": join, "peer_url": self.urls[name], "bootstrap_expect": 3}
        elif name in "abc":
            options["initial_cluster"] = {each: self.urls[each] for each in "abc"}
        else:  # The later ones join through a member that stands by.
            join = [self.urls["a" if name == "d" else "d"]]
            options |= {"join": join, "peer_url": self.urls[name], "add_self": True, "max_voters": 6}
        if build is not None:
            options["build"] = build
        (self.directory / f"{name}.status").write_text('{"problem": "not started"}')
        program = Path(__file__).with_name("ledger_member.py")
        arguments = program, NEW if build == "new" else OLD, records, json.dumps(options)
        with (self.directory / f"{name}.log").open("a") as log:
            self.running[name] = subprocess.Popen(
                [sys.executable, *map(str, arguments)],
                cwd=self.directory,
                env=os.environ | self.environment,
                stderr=log,
            )

    def found(self, build: str | None) -> None:
        for name in "abc":
            self.start(name, build, RECORDS if name == "a" else 0)
        self.until_served()
        self.since = time.monotonic()

    def stop(self, names: str, number: int = signal.SIGTERM) -> None:
        for name in names:
            self.running[name].send_signal(number)
        for name in names:
            assert self.running[name].wait(2 * PATIENCE) == (-number if number == signal.SIGKILL else 0)
            del self.running[name]

    def status(self, name: str) -> Any:
        return json.loads((self.directory / f"{name}.status").read_text())

    def until(self, name: str, **expected: object) -> None:
        def claims() -> None:
            assert self.status(name).items() >= expected.items()

        insist(claims)

    def deploy(self, names: str, build: str | Literal[False] | None, number: int = signal.SIGTERM) -> None:
        for name in names:
            if name in self.running:
                self.stop(name, number)
            self.start(name, build)
            self.until(name, problem="")

    def rows(self, name: str = "*") -> list[Row]:
        paths = self.directory.glob(f"{name}.ledger")
        return [Row(*json.loads(line)) for path in paths for line in path.read_text().split("\n")[:-1]]

    def until_served(self) -> None:
        now = time.monotonic()

        def claims() -> None:
            for name in self.running:
                assert sum(row.began > now and row.method == "charge" for row in self.rows(name)) >= 5, name

        insist(claims)

    def prices(self, *, after_kills: bool = False) -> list[int]:
        """Check the ledger, and return the prices in the order in which they were charged."""
        self.until_served()
        ended = time.monotonic()
        self.until_served()  # Every charge that has been executed so far is then in a ledger.
        rows = self.rows()
        assert not [row for row in rows if row.error]
        last = max(row.answer[0] for row in rows if row.ended < ended)
        counts = sorted(row.answer[0] for row in rows if row.method == "charge" and row.answer[0] <= last)
        assert counts == (sorted({*counts}) if after_kills else [*range(1, last + 1)])
        seen = 0.0
        for row in sorted(rows, key=lambda row: (row.answer[0], row.began)):
            seen = max(seen, row.began)
            assert row.ended > seen, "a later call has seen an earlier state"
        prices = [OLD]
        for (count, total), (later, more) in pairwise(sorted({(0, 0), *(tuple(row.answer) for row in rows)})):
            new, old = divmod(more - total, NEW)
            assert 0 <= new <= new + old == later - count, "an answer is contradicted"
            if new if prices[-1] == OLD else old:
                prices.append(OLD + NEW - prices[-1])
        wait = max(row.ended - row.began for row in rows if row.began > self.since)
        print(f"{len(rows)} calls with {RECORDS} records, of which the longest took {wait:.2f} s")
        return prices


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with closing(PortReservation()) as ports:
        servers = Servers(tmp_path, ports)
        yield servers
        for process in servers.running.values():
            process.kill()
            process.wait()


@pytest.mark.lengthy
def test_a_canary_a_rolling_edit_and_their_rollbacks(servers: Servers) -> None:
    servers.found("old")
    steps = (
        ("a", "new", [OLD]),
        ("a", "old", [OLD]),
        ("abc", "new", [OLD, NEW]),
        ("cba", "old", [OLD, NEW, OLD]),
    )
    for names, build, prices in steps:
        servers.since = time.monotonic()
        servers.deploy(names, build)
        assert servers.prices() == prices
    assert not [name for name in "abc" if "differ" in (servers.directory / f"{name}.log").read_text()]


@pytest.mark.lengthy
@pytest.mark.parametrize("finds_peers", [False, True], ids=["add_self", "bootstrap_expect"])
def test_blue_green(servers: Servers, finds_peers: bool) -> None:
    servers.finds_peers = finds_peers
    servers.found("old")
    servers.deploy("def", "new")
    assert servers.prices() == [OLD]
    for name in "abc":
        servers.stop(name, signal.SIGUSR1)
        for other in servers.running:
            servers.until(other, problem="")
    assert servers.prices() == [OLD, NEW]


def until_stuck(servers: Servers, needed: str) -> None:
    def claims() -> None:
        for name in servers.running:
            assert f"the build '{needed}' has to run once more" in servers.status(name)["problem"]

    insist(claims)


@pytest.mark.lengthy
def test_after_kill_9_of_all_the_old_build_runs_once_more_or_an_operator_accepts(servers: Servers) -> None:
    servers.found("old")
    servers.stop("abc", signal.SIGKILL)
    for name in "abc":
        servers.start(name, "new")
    until_stuck(servers, "old")
    servers.deploy("c", "old")
    assert servers.prices(after_kills=True) == [OLD, NEW]

    servers.stop("ab", signal.SIGKILL)
    servers.start("a", "fixed")
    servers.start("b", "fixed")
    until_stuck(servers, "new")
    command = ["accept-build", str(servers.directory / "a")]
    preview = CliRunner().invoke(replica_command, command)
    assert preview.exit_code
    assert "will contradict answers" in preview.output
    until_stuck(servers, "new")
    assert CliRunner().invoke(replica_command, [*command, "--yes"]).exit_code == 0
    servers.until_served()
    # The accepted build charges the old price, so the surplus is constant if there is one state.
    assert len({total - count for count, total in (servers.rows(name)[-1].answer for name in "abc")}) == 1


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_a_cluster_of_the_previous_release_adopts_builds_and_gives_them_up(
    servers: Servers, release: str, tmp_path_factory
) -> None:
    earlier = servers.environment = environment_of(release, tmp_path_factory)
    servers.found(None)
    servers.environment = {}
    servers.deploy("ab", "old")
    servers.environment = earlier
    servers.deploy("b", None)  # Until the last member has a build, any can go back.
    servers.environment = {}
    servers.deploy("bc", "old")
    servers.until("a", in_force="old")
    servers.deploy("ab", "new")
    assert servers.prices() == [OLD, NEW]
    servers.deploy("cba", False)
    assert servers.prices() == [OLD, NEW, OLD]
    assert not any(servers.status(name)["in_force"] for name in "abc")
