"""The engine runs without the products that stand on it."""

import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.transport import parse_peer_url
from tests.polling import PATIENCE
from tests.unused import unused_url

PROGRAM = Path(__file__).with_name("bytes_cluster.py")
RUN_AND_LIST_MODULES = """
import runpy, sys

del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
print(*sys.modules)
"""
ENGINE = {"node", "raft", "runtime", "storage", "transport", "wire"}
HELPERS = {"_exports", "crc32c", "decoders", "errors", "host", "lost_commands", "slots", "tls", "unbound"}


@pytest.mark.processes
def test_three_members_replicate_bytes_with_only_the_engine_and_the_port(tmp_path: Path) -> None:
    ports = [str(parse_peer_url(unused_url()).port) for _ in range(3)]
    command = [sys.executable, "-c", RUN_AND_LIST_MODULES, str(PROGRAM), str(tmp_path), *ports]
    *story, modules = subprocess.check_output(command, text=True, timeout=3 * PATIENCE).splitlines()

    assert story == ["line 1", "a new leader", "a snapshot", "equal"]
    assert sorted(each.name for each in tmp_path.iterdir()) == ["m1", "m2", "m3"]
    loaded = [each.removeprefix("oarlock.") for each in modules.split() if each.startswith("oarlock.")]
    others = {each for each in loaded if each.partition(".")[0] not in ENGINE | HELPERS}
    assert others == {"machine", "machine.ports"}
    assert "sqlite3" not in modules.split()
