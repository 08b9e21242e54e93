"""`oarlock sim figures`: tables, JSON and plots, which depend only on the seed."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.conftest import Oarlock

SMALL = ("sim", "figures", "--figure", "9.9", "--runs", "20", "--jobs", "1")


@pytest.mark.slow
def test_the_table_shows_the_published_numbers(oarlock: Oarlock) -> None:
    code, out, err = oarlock(*SMALL)
    assert (code, err) == (0, "")
    lines = out.splitlines()
    assert lines[0] == "Figure 9.9: WAN: five servers, one way 30–40 ms, timeouts 300–600 ms"
    assert lines[2].split()[:4] == ["0", "down", "published", "430.0"]


@pytest.mark.slow
def test_json(oarlock: Oarlock) -> None:
    code, out, _ = oarlock(*SMALL, "-w", "json", "--seed", "3")
    assert code == 0
    found = json.loads(out)
    assert found["seed"] == 3
    assert [figure["figure"] for figure in found["figures"]] == ["9.9"]
    assert [series["like_for_like"]["runs"] for series in found["figures"][0]["series"]] == [20, 20, 20]


@pytest.mark.processes
def test_equal_seeds_give_equal_output_whatever_the_hash_seed(tmp_path: Path) -> None:
    seen = set()
    for hash_seed in ("1", "2"):
        command = [sys.executable, "-m", "oarlock.cli", *SMALL, "--plots", str(tmp_path / hash_seed)]
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = subprocess.run(command, capture_output=True, timeout=200, env=environment, check=True)
        seen.add((done.stdout, (tmp_path / hash_seed / "9.9.svg").read_bytes()))
    assert len(seen) == 1


@pytest.mark.slow
def test_the_directory_for_plots_is_created(oarlock: Oarlock, tmp_path: Path) -> None:
    code, _, _ = oarlock(*SMALL, "--figure", "9.8b", "--plots", str(tmp_path / "a" / "b"))
    assert code == 0
    assert sorted(path.name for path in (tmp_path / "a" / "b").iterdir()) == ["9.8b.svg", "9.9.svg"]


@pytest.mark.parametrize(
    ("arguments", "word"),
    [(("--figure", "9.1"), "9.8a"), (("--runs", "-1"), "--runs"), (("--jobs", "x"), "--jobs")],
)
def test_wrong_usage_is_one_line(oarlock: Oarlock, arguments: tuple[str, ...], word: str) -> None:
    code, out, err = oarlock("sim", "figures", *arguments)
    assert (code, out) == (2, "")
    assert word in err
    assert len(err.splitlines()) == 1


def test_an_unusable_directory_is_reported_before_the_elections(oarlock: Oarlock, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    code, out, err = oarlock("sim", "figures", "--plots", str(tmp_path / "file" / "plots"))
    assert (code, out) == (2, "")
    assert err == f"oarlock: --plots {tmp_path / 'file' / 'plots'}: Not a directory\n"
