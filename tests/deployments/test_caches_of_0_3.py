"""Data that 0.3 has written for a class with a setting, and with a cache that refers to its state."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.deployments import orders
from tests.older_release import environment_of
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes


@pytest.mark.peers
def test_orders_in_the_snapshot_and_in_the_log_survive_and_the_setting_stays_state(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    def run(release: dict[str, str], *arguments: str) -> str:
        command = sys.executable, "-P", orders.__file__, str(tmp_path), url, *arguments
        done = subprocess.run(
            command, env=os.environ | release, capture_output=True, text=True, timeout=PATIENCE
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    old = environment_of("10075acc", tmp_path_factory)
    with closing(PortReservation()) as ports:
        url = f"http://{HOST}:{ports.take()}"
        assert run(old, "EUR", "oar", "stop") == "EUR oar"
        assert run(old, "EUR", "boat", "replay") == "EUR oar"  # The order has gone to the cache's own list.
        assert run({}, "EUR", "sail", "stop") == "EUR oar boat sail"
        assert run({}, "NOK", "mast", "stop") == "EUR oar boat sail mast"
