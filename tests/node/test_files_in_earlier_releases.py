"""What earlier releases make of the small files in a data directory."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.node.quarantine import move_to_quarantine
from oarlock.node.suspect_data import (
    PEERS,
    SuspectData,
    clear_suspicion,
    store_suspicion,
    stored_peers,
    stored_suspicion,
)
from oarlock.storage import DataDir, RealFiles
from oarlock.storage.datadir import PeersFileContent, write_file
from tests.older_release import BUILDS_OF_0_1, RELEASE_0_2, environment_of, extract

IDENTIFY = """
import sys
from pathlib import Path
from oarlock.storage import DataDir
print(DataDir.identity(Path(sys.argv[1])))
"""
REWRITE_PEERS = """
import sys
from pathlib import Path
from oarlock.storage import RealFiles
from oarlock.storage.datadir import PeersFileContent, read_file, write_file
files, directory = RealFiles(), Path(sys.argv[1])
write_file(files, directory, "PEERS", read_file(files, directory / "PEERS", PeersFileContent))
"""


@pytest.mark.peers
def test_release_0_2_ignores_settled_addresses_and_its_own_file_has_none(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    files, urls = RealFiles(), ("http://b:2380",)
    write_file(files, tmp_path, PEERS, PeersFileContent(urls, "a", ("b=http://b:2380",)))
    environment = {**os.environ, **environment_of(RELEASE_0_2, tmp_path_factory)}
    subprocess.run((sys.executable, "-c", REWRITE_PEERS, tmp_path), env=environment, check=True, timeout=60)
    assert stored_peers(tmp_path, files) == PeersFileContent(urls, "a", settled=None)


@pytest.mark.peers
def test_an_older_release_refuses_data_that_must_not_be_used(tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(extract(tmp_path, BUILDS_OF_0_1[0]))}
    directory = tmp_path / "data"

    def identify() -> str:
        command = (sys.executable, "-c", IDENTIFY, str(directory))
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
        return done.stdout + done.stderr

    DataDir.open(directory, cluster_id=0xC, member_id=0xA).close(clean=True)
    assert "member_id='a'" in identify()
    store_suspicion(RealFiles(), directory, SuspectData("stale"))
    assert "use the newer version of Oarlock" in identify()
    assert stored_suspicion(directory) == SuspectData("stale")
    clear_suspicion(RealFiles(), directory)
    assert "member_id='a'" in identify()

    move_to_quarantine(RealFiles(), directory, SuspectData("stale"), 0)
    DataDir.open(directory, cluster_id=0xC, member_id=0xB).close(clean=True)
    assert "member_id='b'" in identify()

    opened = DataDir.open(directory, cluster_id=0xC, member_id=0xB)
    opened.mark_extended()  # as a `Replica` does
    opened.close(clean=True)
    store_suspicion(RealFiles(), directory, SuspectData("stale"))
    clear_suspicion(RealFiles(), directory)
    assert "use the newer version of Oarlock" in identify()
