"""Members of the previous release run beside today's, with builds, while every member is called.

No call fails, and no answer is taken back. Each build has its own price, so the ledger also shows a member
that has executed another build's commands instead of loading a snapshot.
"""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.machine.built_in.tenure import AUTOMATIC
from oarlock.server.processes import PortReservation
from tests.library.deployment.test_ledger import NEW, OLD, Servers
from tests.older_release import PEER_RELEASES, environment_of
from tests.polling import PATIENCE

pytestmark = pytest.mark.peers

Release = dict[str, str]
TODAY: Release = {}
BUILDS = {"old": (1, OLD), "new": (1, NEW), "cents": (2, NEW)}
"""The version and the price of each build."""


class MixedServers(Servers):
    machine: str
    arguments: Mapping[str, object] = {}
    """Replaces arguments of `Replica`, for the members that start from now on."""

    def start(self, name: str, build: str | None, records: int = 0) -> None:
        options = {"name": name, "data_dir": name, "build": build, "request_timeout": PATIENCE}
        options |= self.arguments
        options["initial_cluster"] = {each: self.urls[each] for each in "abc"}
        (self.directory / f"{name}.status").write_text('{"problem": "not started"}')
        program = Path(__file__).with_name("release_member.py")
        command = [sys.executable, program, self.machine, *map(str, BUILDS[build]), json.dumps(options)]
        with (self.directory / f"{name}.log").open("a") as log:
            self.running[name] = subprocess.Popen(
                command, cwd=self.directory, env=os.environ | self.environment, stderr=log
            )

    def on(self, release: Release) -> MixedServers:
        """Choose the release of the members that start from now on."""
        self.environment = release
        return self

    def until_all(self, **expected: object) -> None:
        for name in self.running:
            self.until(name, problem="", **expected)

    def false_alarms(self) -> list[str]:
        logs = "".join(path.read_text() for path in self.directory.glob("*.log"))
        alarms = re.findall(r".*(?:differ|added or edited|Traceback).*", logs)
        # A member that stands by is expected to name the edit.
        return [each for each in alarms if not each.endswith("in the command charge")]


@pytest.fixture(params=PEER_RELEASES)
def previous(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Release:
    return environment_of(request.param, tmp_path_factory)


@pytest.fixture
def unstarted(tmp_path: Path) -> Iterator[MixedServers]:
    with closing(PortReservation()) as ports:
        servers = MixedServers(tmp_path, ports)
        yield servers
        for process in servers.running.values():
            process.kill()
            process.wait()


@pytest.fixture(params=["InObjects", "InTables"])
def servers(request: pytest.FixtureRequest, unstarted: MixedServers, previous: Release) -> MixedServers:
    """Three members of the previous release, with the build "old"."""
    unstarted.machine = request.param
    unstarted.on(previous).found("old")
    unstarted.until_all(in_force="old", source=previous["PYTHONPATH"])
    return unstarted


@pytest.mark.lengthy
def test_with_default_arguments_a_cluster_is_upgraded_edited_and_rolled_back(
    unstarted: MixedServers, previous: Release
) -> None:
    servers = unstarted
    servers.machine, servers.arguments = "InObjects", {"build": None}
    servers.on(previous).found("old")
    servers.on(TODAY).deploy("abc", "old")
    servers.until_all(in_force=AUTOMATIC)
    servers.deploy("abc", "new")
    assert servers.prices() == [OLD, NEW]
    servers.on(previous).deploy("abc", "new")
    servers.until_all(source=previous["PYTHONPATH"])
    assert servers.prices() == [OLD, NEW]
    assert not servers.false_alarms()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("build", ["old", "cents"])
def test_with_default_arguments_a_database_gets_a_build_and_is_rolled_back(
    unstarted: MixedServers, previous: Release, build: str
) -> None:
    servers, (version, price) = unstarted, BUILDS[build]
    servers.machine, servers.arguments = "InTables", {"build": None}
    servers.on(previous).found("old")
    servers.on(TODAY).deploy("abc", build)
    servers.until_all(in_force=f"(version {version})", version=version)
    servers.until_served()
    servers.on(previous).deploy("abc", build)
    servers.until_all(source=previous["PYTHONPATH"])
    servers.until("a", in_force="")
    assert servers.prices() == [*dict.fromkeys((OLD, price))]
    assert not servers.false_alarms()


@pytest.mark.lengthy
def test_both_releases_run_under_one_build_name(servers: MixedServers, previous: Release) -> None:
    # Each release opens the other's snapshot after a clean stop, and its log after a crash.
    steps = (
        ("a", TODAY, signal.SIGTERM),
        ("b", TODAY, signal.SIGKILL),
        ("a", previous, signal.SIGKILL),
        ("b", previous, signal.SIGTERM),
    )
    for name, release, number in steps:
        servers.on(release).deploy(name, "old", number)
        servers.until_all(in_force="old")
        servers.until_served()
    assert servers.prices(after_kills=True) == [OLD]
    assert not servers.false_alarms()


@pytest.mark.lengthy
def test_a_new_build_brings_todays_release_and_is_rolled_back(
    servers: MixedServers, previous: Release
) -> None:
    servers.on(TODAY).deploy("a", "new")
    assert servers.prices() == [OLD]
    servers.deploy("b", "new")
    servers.until_all(in_force="new")
    assert servers.prices() == [OLD, NEW]
    servers.on(previous).deploy("b", "old")
    servers.until_all(in_force="old")
    assert servers.prices() == [OLD, NEW, OLD]
    assert not servers.false_alarms()


@pytest.mark.lengthy
def test_each_release_fetches_the_state_from_the_other(servers: MixedServers, previous: Release) -> None:
    # A killed member leaves no snapshot, so only the last member of the outgoing build has the state.
    servers.on(TODAY).deploy("ab", "new", signal.SIGKILL)
    servers.until_all(in_force="new")
    servers.until_served()
    servers.on(previous).deploy("b", "old", signal.SIGKILL)
    servers.until_all(in_force="old")
    assert servers.prices(after_kills=True) == [OLD, NEW, OLD]
    assert not servers.false_alarms()


@pytest.mark.lengthy
def test_a_new_build_brings_todays_release_and_an_upgrade(servers: MixedServers) -> None:
    servers.on(TODAY).deploy("ab", "cents")
    servers.until_all()
    servers.until_served()
    servers.deploy("c", "cents")
    servers.until_all(in_force="cents", version=2)
    assert servers.prices() == [OLD, NEW]
    assert not servers.false_alarms()


@pytest.mark.lengthy
def test_both_releases_run_the_upgrade_of_one_build(servers: MixedServers, previous: Release) -> None:
    servers.on(TODAY).deploy("a", "cents")
    servers.on(previous).deploy("bc", "cents")
    servers.until_all(in_force="cents", version=2)
    # Each release opens the snapshot that the other has written after the upgrade.
    servers.on(previous).deploy("a", "cents")
    servers.on(TODAY).deploy("b", "cents")
    assert servers.prices() == [OLD, NEW]
    assert not servers.false_alarms()
