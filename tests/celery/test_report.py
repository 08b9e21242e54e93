"""Celery's commands hide a client's file in the settings, whichever broker the app has."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.polling import PATIENCE

PROJECT = Path(__file__).parents[2] / "pyproject.toml"
APP = """
import celery

app = celery.Celery(broker="memory://")
app.conf.oarlock_cluster = 'token = "5ec7e7"'
"""


def declare_plugins(directory: Path) -> None:
    """Do what installing the project does, because an editable installation may be older than its file."""
    plugins = tomllib.loads(PROJECT.read_text())["project"]["entry-points"].get("celery.commands", {})
    (metadata := directory / "plugins-1.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: plugins\nVersion: 1\n")
    lines = [f"{name} = {target}\n" for name, target in plugins.items()]
    (metadata / "entry_points.txt").write_text("".join(["[celery.commands]\n", *lines]))


@pytest.mark.processes
def test_a_report_hides_the_token_although_the_broker_is_another_one(tmp_path: Path) -> None:
    declare_plugins(tmp_path)
    (tmp_path / "shop.py").write_text(APP)
    command = [sys.executable, "-m", "celery", "-A", "shop", "report"]
    report = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=PATIENCE)
    assert "oarlock_cluster: '********'" in report
    assert "5ec7e7" not in report
