from pathlib import Path
from typing import Any

import msgspec
import pytest

from oarlock.errors import UsageError
from oarlock.sim.campaigns.failure import FailureFileError, kind, load, save
from oarlock.sim.campaigns.worker import Outcome, run_plan
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.plan import draw
from tests.sim.sample_plans import HOPELESS, QUIET


@pytest.fixture(scope="module")
def hopeless() -> Outcome:
    return run_plan(HOPELESS)


def stored(hopeless: Outcome, path: Path, **changes: Any) -> Path:
    """Store a failure file with fields that were changed by hand, named by their paths."""
    save(hopeless, path)
    data = msgspec.json.decode(path.read_bytes())
    for name, value in changes.items():
        *above, last = name.split("__")
        place = data
        for step in above:
            place = place[step]
        place[last] = value
    path.write_bytes(msgspec.json.encode(data))
    return path


@pytest.mark.slow
def test_a_failure_is_stored_with_its_plan_and_the_end_of_its_log(hopeless: Outcome, tmp_path: Path) -> None:
    path = tmp_path / "new" / "seed-7.json"
    save(hopeless, path)
    failure = load(path)
    assert failure.plan == HOPELESS
    assert failure.failure == hopeless.failure
    assert failure.phase == "liveness"
    assert hopeless.report is not None
    assert failure.digest == hopeless.report.digest
    assert "python" in failure.versions
    assert "lmdb" in failure.versions
    log = path.with_suffix(".log").read_text().splitlines()
    assert log[-1].endswith(f"check    {hopeless.failure}")
    assert log[0].startswith("# plan ")
    assert not path.with_suffix(".html").exists()


def test_a_failure_file_saved_by_an_editor_can_be_read(hopeless: Outcome, tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    save(hopeless, path)
    stored = load(path)
    path.write_text(path.read_text(), encoding="utf-8-sig", newline="\r\n")
    assert load(path) == stored


def test_a_page_is_stored_next_to_its_failure(hopeless: Outcome, tmp_path: Path) -> None:
    assert hopeless.report is not None
    report = msgspec.structs.replace(hopeless.report, page="<p>é</p>")
    save(msgspec.structs.replace(hopeless, report=report), tmp_path / "a.json")
    assert (tmp_path / "a.html").read_text() == "<p>é</p>"


def test_a_stored_plan_runs_as_it_did(hopeless: Outcome, tmp_path: Path) -> None:
    save(hopeless, tmp_path / "a.json")
    again = run_plan(load(tmp_path / "a.json").plan, EventLog(chatty=True))
    assert again.report is not None
    assert hopeless.report is not None
    assert again.report.digest == hopeless.report.digest
    assert again.failure == hopeless.failure


@pytest.mark.slow
def test_every_drawn_plan_can_be_stored(hopeless: Outcome, tmp_path: Path) -> None:
    for seed in range(200):
        plan = draw(seed)
        outcome = Outcome(plan=plan, failure="something")
        save(outcome, tmp_path / "a.json")
        assert load(tmp_path / "a.json").plan == plan


def test_an_error_while_storing_a_failure_names_the_path(hopeless: Outcome, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UsageError, match="cannot store the failure"):
        save(hopeless, tmp_path / "file" / "a.json")


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"oarlock_failure": 2}, "a failure of format 2; this version reads format 1"),
        ({"plan__format": 99}, "a plan of format 99"),
        ({"plan__seed": "x"}, r"Expected `int`, got `str` - at `\$.plan.seed`"),
        ({"plan__parameters__members": 0}, r"Expected `int` >= 1 - at `\$.plan.parameters.members`"),
        ({"plan__parameters__members": 10**9}, r"Expected `int` <= 1000 - at `\$.plan.parameters.members`"),
        ({"plan__parameters__workload": "tetris"}, "unknown workload 'tetris'"),
        ({"plan__parameters__think_seconds": 0.0}, r"`float` >= .* - at `\$.plan.parameters.think_seconds`"),
        ({"plan__parameters__safety_seconds": 1e30}, r"at `\$.plan.parameters.safety_seconds`"),
        ({"plan__parameters__link__loss": -1.0}, r"at `\$.plan.parameters.link.loss`"),
        ({"plan__faults": [{"at": 1, "kind": "meteorite"}]}, "Invalid enum value 'meteorite'"),
        ({"plan__faults": [{"at": -1, "kind": "kill"}]}, r"at `\$.plan.faults\[0\].at`"),
        ({"plan__faults": [{"at": 1, "kind": "kill"}] * 20_000}, r"length <= 10000 - at `\$.plan.faults`"),
    ],
)
def test_a_file_that_cannot_be_run_is_refused_with_one_line(
    hopeless: Outcome, tmp_path: Path, changes: dict[str, Any], problem: str
) -> None:
    path = stored(hopeless, tmp_path / "a.json", **changes)
    with pytest.raises(FailureFileError, match=problem) as refused:
        load(path)
    assert str(refused.value).startswith(f"{path}: ")
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    "data",
    [b"", b"{", b"[]", b"17", b'{"plan": {}}', b"\xff\xfe", b'{"oarlock_failure": 1}', b"[" * 100_000],
)
def test_a_file_that_is_not_a_failure_is_refused(tmp_path: Path, data: bytes) -> None:
    path = tmp_path / "a.json"
    path.write_bytes(data)
    with pytest.raises(FailureFileError, match="not a failure of the simulator"):
        load(path)


def test_a_huge_file_is_not_read(tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    with path.open("wb") as file:
        file.truncate(1 << 40)
    with pytest.raises(FailureFileError, match="larger than 4 MiB"):
        load(path)


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(FailureFileError, match=r"nowhere\.json: No such file"):
        load(tmp_path / "nowhere.json")
    with pytest.raises(FailureFileError, match="Is a directory"):
        load(tmp_path)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (
            "election safety: n1 and n2 both lead term 5",
            "election safety: n3 and n1 both lead term 17",
        ),
        (
            "the cluster has not recovered: n1 down; 20 s after everything was healed",
            "the cluster has not recovered: n1 leader of term 3; n2 broken; 40 s after everything was healed",
        ),
        (
            "n3: InvariantViolated: the commit index never falls: 17 after 18",
            "n1: InvariantViolated: the commit index never falls: 2 after 9",
        ),
        ("state machines differ at index 23: n1 has (1, 2)", "state machines differ at index 7: n3 has None"),
        ("key 'k1' is not linearizable", "key 'k4' is not linearizable"),
        (
            "2 clients are still waiting for an answer 20 s after",
            "1 clients are still waiting for an answer 40 s after",
        ),
    ],
)
def test_failures_of_one_kind_differ_only_in_numbers_and_names(one: str, other: str) -> None:
    assert kind(one) == kind(other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("election safety: n1 and n2 both lead term 5", "leader completeness: n1 leads term 5 without"),
        ("n3: InvariantViolated: the log has gaps", "n3: InvariantViolated: the commit index fell"),
        ("n3: KeyError: 5", "n3: ValueError: 5"),
        ("a client: Task exception: x", "the simulator itself: KeyError: x"),
    ],
)
def test_different_failures_have_different_kinds(one: str, other: str) -> None:
    assert kind(one) != kind(other)


def test_the_outcome_of_a_pass_has_no_log_lines() -> None:
    outcome = run_plan(QUIET)
    assert outcome.passed, outcome.failure
    assert outcome.lines == ()
