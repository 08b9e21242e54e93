"""Three members of a former release are stopped under load, and start on today's with all their data."""

import signal
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import PortReservation
from tests import older_release
from tests.library.deployment.test_ledger import NEW, OLD, Servers
from tests.library.deployment.test_releases import TODAY, MixedServers

pytestmark = pytest.mark.peers


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("release", "machine", "build"),
    [
        pytest.param(older_release.RELEASE_0_4, None, None, id="0.4"),
        pytest.param(older_release.RELEASE_0_5, None, None, id="0.5"),
        pytest.param(older_release.RELEASE_0_6, None, None, id="0.6"),
        pytest.param(older_release.RELEASE_0_7, "InObjects", "old", id="0.7-objects"),
        pytest.param(older_release.RELEASE_0_7, "InTables", "old", id="0.7-sqlite"),
        pytest.param(older_release.RELEASE_0_8, "InTables", "old", id="0.8-sqlite"),
        pytest.param(older_release.RELEASE_0_9, "InObjects", "old", id="0.9-objects"),
    ],
)
def test_the_data_opens_and_a_new_build_takes_over(
    release: str, machine: str | None, build: str | None, tmp_path: Path, tmp_path_factory
) -> None:
    with closing(PortReservation()) as ports:
        servers = (MixedServers if machine else Servers)(tmp_path, ports)
        servers.machine = machine
        try:
            servers.environment = older_release.environment_of(release, tmp_path_factory)
            servers.found(build)
            servers.stop("a")  # It leaves a snapshot, and the others only their logs.
            servers.until_served()
            servers.stop("bc", signal.SIGKILL)

            servers.environment = TODAY
            for name in "abc":
                servers.start(name, "old")
            for name in "abc":
                servers.until(name, problem="", in_force="old")
            assert servers.prices(after_kills=True) == [OLD]
            servers.deploy("ab", "new")
            assert servers.prices(after_kills=True) == [OLD, NEW]
        finally:
            for process in servers.running.values():
                process.kill()
                process.wait()
