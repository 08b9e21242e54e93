"""The small files that earlier releases have written to a data directory."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.node.suspect_data import (
    stored_peers,
)
from oarlock.storage import RealFiles
from oarlock.storage.datadir import PeersFileContent
from tests.older_release import RELEASE_0_2, environment_of

WRITE_PEERS = """
import sys
from pathlib import Path
from oarlock.storage import RealFiles
from oarlock.storage.datadir import PeersFileContent, write_file
files, directory = RealFiles(), Path(sys.argv[1])
write_file(files, directory, "PEERS", PeersFileContent(("http://b:2380",), "a"))
"""


@pytest.mark.peers
def test_the_file_of_0_2_has_no_settled_addresses(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    files, urls = RealFiles(), ("http://b:2380",)
    environment = {**os.environ, **environment_of(RELEASE_0_2, tmp_path_factory)}
    subprocess.run((sys.executable, "-c", WRITE_PEERS, tmp_path), env=environment, check=True, timeout=60)
    assert stored_peers(tmp_path, files) == PeersFileContent(urls, "a", settled=None)
