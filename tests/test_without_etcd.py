"""The library works without the extra `etcd`, and whatever needs the extra names it."""

import os
import re
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from oarlock.host.extras import ETCD

TESTS = Path(__file__).parent
HIDE = f"""
import sys

class Hider:
    def find_spec(self, name, *_):
        if name in {ETCD}:
            raise ModuleNotFoundError(f"No module named {{name!r}}", name=name)

sys.meta_path.insert(0, Hider())
"""


@pytest.mark.slow
def test_the_modules_that_are_checked_are_those_of_the_extra() -> None:
    project = tomllib.loads((TESTS.parent / "pyproject.toml").read_text())["project"]
    extra = {re.split("[<>=!]", each)[0] for each in project["optional-dependencies"]["etcd"]}
    providers = packages_distributions()
    found = [extra.intersection(map(str.lower, providers[name.partition(".")[0]])) for name in ETCD]
    assert sorted(name for (name,) in found) == sorted(extra)


@pytest.mark.processes
def test_the_library_and_its_commands_work_without_the_extra(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(HIDE)  # It also reaches the processes that the program starts.
    program = f"import runpy; runpy.run_path({str(TESTS / 'without_etcd.py')!r}, run_name='__main__')"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
