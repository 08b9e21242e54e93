"""The format of the store does not depend on the environment."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import sys
from pathlib import Path
from oarlock.server.kv.file.lmdb_env import open_at

print(open_at(Path(sys.argv[1])).lib_version()[:2])
"""


@pytest.mark.processes
def test_a_store_uses_lmdb_0_9_even_if_another_engine_is_the_default(tmp_path: Path) -> None:
    environment = {**os.environ, "LMDB_DEFAULT_LIB_VERSION": "1"}
    shown = subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path], env=environment, text=True)
    assert shown == "(0, 9)\n"
