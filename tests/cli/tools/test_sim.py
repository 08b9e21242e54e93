"""`oarlock sim run`, `replay` and `shrink`."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.sim.campaigns import pool
from oarlock.sim.campaigns.failure import load, save
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.engine.event_log import LEGEND
from oarlock.sim.plan import Plan, draw
from tests.cli.conftest import Oarlock
from tests.polling import insist
from tests.sim.sample_plans import HOPELESS, QUIET

pytestmark = pytest.mark.slow

SHORT = next(seed for seed in range(1000) if draw(seed).parameters.safety_seconds <= 4)
"""A seed whose run is short."""


@pytest.fixture(scope="module")
def failure(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A stored failure."""
    path = tmp_path_factory.mktemp("sim") / "seed-7.json"
    save(run_plan(HOPELESS), path)
    return path


@pytest.fixture
def drawn(monkeypatch: pytest.MonkeyPatch) -> dict[int, Plan]:
    """Plans by seed, to be filled in by a test; all other seeds lead to a short run without faults."""
    plans: dict[int, Plan] = {}
    monkeypatch.setattr(pool, "draw", lambda seed: plans.get(seed, QUIET))
    return plans


@pytest.mark.slow
def test_passing_seeds_are_counted_and_leave_no_files(
    oarlock: Oarlock, drawn: dict[int, Plan], tmp_path: Path
) -> None:
    directory = tmp_path / "failures"
    code, out, _ = oarlock("sim", "run", "--seeds", "1:6", "--jobs", "2", "--failures", str(directory))
    assert code == 0
    assert out.startswith("5 of 5 seeds: 5 passed, 0 failed, 0 undecided; ")
    assert re.search(r"\d+ seeds a minute, \d+\.\d simulated seconds a second", out)
    assert not directory.exists()


@pytest.mark.slow
def test_a_failure_is_stored_and_its_replay_command_printed(
    oarlock: Oarlock, drawn: dict[int, Plan], tmp_path: Path
) -> None:
    drawn[3] = HOPELESS
    arguments = ("sim", "run", "--seeds", "1:6", "--jobs", "1", "--failures", str(tmp_path))
    code, out, _ = oarlock(*arguments, "--keep-going")
    assert code == 1
    assert "seed 7 fails: liveness phase" in out
    assert "5 of 5 seeds: 4 passed, 1 failed, 0 undecided" in out
    path = tmp_path / "seed-7.json"
    assert f"oarlock sim replay {path} --log" in out
    assert load(path).plan == HOPELESS
    code, out, _ = oarlock(*arguments)
    assert code == 1
    assert "3 of 5 seeds: 2 passed, 1 failed" in out


@pytest.mark.slow
def test_a_single_seed_is_described_before_it_runs(oarlock: Oarlock) -> None:
    code, out, _ = oarlock("sim", "run", "--seeds", str(SHORT))
    assert code == 0
    plan = draw(SHORT)
    assert out.startswith(f"seed {SHORT}\n")
    assert re.search(rf"^  members +{plan.parameters.members}$", out, re.MULTILINE)
    assert re.search(rf"^  faults +{len(plan.faults)}$", out, re.MULTILINE)


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["run", "--seeds", "5:5"], "'5:5' contains no seeds"),
        (["run", "--seeds", "x"], "'x' is not a range of seeds; write it like 17, 17:117 or 17:"),
        (["run", "--seeds", "5:"], "the seed range is unbounded: add --count or --seconds"),
        (["run", "--workload", "safeguards"], "unknown workload 'safeguards'; use one of"),
        (["run", "--workload", "tetris"], "unknown workload 'tetris'; use one of"),
        (["run", "--seeds", "1:3", "--members", "99"], "no seed matches --workload and --members"),
        (["run", "--jobs", "0"], "0 is not in the range"),
        (["replay", "nowhere.json"], "nowhere.json: No such file or directory"),
        (["shrink", "-1"], "No such option"),
    ],
)
def test_wrong_usage_is_one_line(oarlock: Oarlock, arguments: list[str], problem: str) -> None:
    code, _, err = oarlock("sim", *arguments)
    assert code == 2
    assert problem in err
    assert err.count("\n") == 1


@pytest.mark.slow
def test_ctrl_c_ends_a_campaign_and_prints_its_progress(tmp_path: Path) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "oarlock.cli", "sim", "run", "--seeds", "1:100000", "--jobs", "2"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=tmp_path,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )

    def has_workers() -> None:
        assert list(tmp_path.glob("oarlock-sim-*/worker-*")) or process.poll() is not None

    with process:
        insist(has_workers)
        assert process.poll() is None
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=200)
    assert process.returncode == 130
    assert out.startswith("interrupted: unfinished seeds are not counted\n")
    assert "of 99,999 seeds: " in out
    assert "Traceback" not in err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_stored_failure_is_replayed_exactly(oarlock: Oarlock, failure: Path) -> None:
    code, out, _ = oarlock("sim", "replay", str(failure))
    assert code == 1
    assert re.search(r"^digest [0-9a-f]{32} \(as stored\)$", out, re.MULTILINE)
    assert "\nfails: liveness phase, " in out


@pytest.mark.slow
def test_a_replay_that_differs_from_the_stored_run_is_reported(
    oarlock: Oarlock, failure: Path, tmp_path: Path
) -> None:
    digest = load(failure).digest
    other = tmp_path / "other.json"
    other.write_text(failure.read_text().replace(digest, "0" * 32))
    code, out, _ = oarlock("sim", "replay", str(other))
    assert code == 1
    assert f"digest {digest} (not as stored: {'0' * 32})" in out


@pytest.mark.slow
def test_the_log_can_be_filtered_by_time_and_member(oarlock: Oarlock, failure: Path) -> None:
    code, out, _ = oarlock("sim", "replay", str(failure), "--log")
    assert code == 1
    assert re.search(r"^ +0\.\d+ n1 +start +process 1$", out, re.MULTILINE)
    assert re.search(r"^ +\d+\.\d+ n3 +role ", out, re.MULTILINE)
    assert " send " not in out
    times = ("--from", "0.4", "--until", "1.2")
    _, out, _ = oarlock("sim", "replay", str(failure), "--chatty", "--who", "n2", *times)
    lines = re.findall(r"^ +(\d+\.\d{6}) (\S+) +(\S+)", out, re.MULTILINE)
    assert lines
    assert all(0.4 <= float(time) <= 1.2 for time, _, _ in lines)
    assert {who for _, who, _ in lines} <= {"n1", "n2", "n3", "-"}
    assert "as stored" in out, "chatty lines are not part of the digest"


@pytest.mark.slow
def test_the_legend_explains_the_log(oarlock: Oarlock, failure: Path) -> None:
    _, out, _ = oarlock("sim", "replay", str(failure), "--legend", "--until", "0.1")
    for kind in LEGEND:
        assert re.search(rf"^{kind} ", out, re.MULTILINE)


@pytest.mark.lengthy
def test_a_shrunk_failure_is_smaller_and_still_fails(oarlock: Oarlock, failure: Path) -> None:
    code, out, err = oarlock("sim", "shrink", str(failure), "--jobs", "2", "--seconds", "200s")
    assert code == 0
    small = failure.with_name("seed-7-small.json")
    assert f"oarlock sim replay {small} --log" in out
    assert load(small).plan.faults == ()
    assert load(small).plan.parameters.members < 3
    assert re.search(r"\d+ s, +\d+ runs: 0 faults", err)
    code, out, _ = oarlock("sim", "replay", str(small))
    assert (code, "(as stored)" in out) == (1, True)


@pytest.mark.slow
def test_a_passing_run_cannot_be_shrunk(oarlock: Oarlock, tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    save(run_plan(QUIET), path)
    code, _, err = oarlock("sim", "shrink", str(path))
    assert (code, err) == (2, "oarlock: seed 1 passes: there is nothing to shrink\n")


@pytest.mark.parametrize("command", ["run", "replay", "shrink", "figures"])
def test_every_command_of_the_group_has_help(oarlock: Oarlock, command: str) -> None:
    _, out, _ = oarlock("sim", "--help")
    assert f"\n  {command} " in out
    code, out, err = oarlock("sim", command, "--help")
    assert (code, err) == (0, "")
    assert out.startswith(f"Usage: oarlock sim {command}")
