"""Members live and die as processes do: each test is a whole simulation with one kind of trouble."""

from pathlib import Path

import pytest

from oarlock.errors import CorruptLog
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.plan import LEADER, DiskQuality, Fault, FaultKind, Parameters, Plan
from oarlock.sim.simulation import Report, Simulation
from oarlock.storage import DataDir, recovery

pytestmark = pytest.mark.slow

ALL = ("n1", "n2", "n3")
PARAMETERS = Parameters(
    clients=2,
    keys=2,
    think_seconds=0.02,
    request_timeout=1.0,
    safety_seconds=3.0,
    election_timeout=0.15,
    heartbeat_interval=0.03,
    disk=DiskQuality(seconds=0.0005),
    segment_bytes=8 * 1024,
    snapshot_entries=40,
    trailing_entries=5,
)


def run(*faults: Fault, seed: int = 1, passes: bool = True) -> tuple[Report, list[str]]:
    lines: list[str] = []
    plan = Plan(seed=seed, parameters=PARAMETERS, faults=faults)
    report = Simulation(plan, log=EventLog(sink=lines.append)).run()
    assert report.failure is None or not passes, report.failure
    return report, lines


def saying(lines: list[str], *words: str) -> list[str]:
    return [line for line in lines if all(word in line for word in words)]


@pytest.mark.slow
def test_a_killed_process_keeps_its_store() -> None:
    _, lines = run(Fault(1.0, "kill", ALL, 0.2, 0.5))
    assert len(saying(lines, "stop", "killed")) >= 3
    assert len(saying(lines, "start", "process 2")) == 3
    assert not saying(lines, "discarded")


@pytest.mark.slow
def test_a_store_that_a_power_cut_has_torn_is_discarded() -> None:
    _, lines = run(Fault(1.0, "power", ALL, 0.2, 0.5))
    assert len(saying(lines, "the store lost")) == 3
    assert len(saying(lines, "discarded")) == 3


@pytest.mark.slow
def test_a_store_that_was_closed_cleanly_survives_a_power_cut() -> None:
    _, lines = run(Fault(1.0, "kill", ("n1",), 0.9, 0.1), Fault(1.6, "power", ("n1",), 0.3, 0.5))
    assert saying(lines, " n1 ", "clean shutdown")
    assert not saying(lines, "the store lost")
    assert not saying(lines, "discarded")
    assert saying(lines, " n1 ", "start", "process 2")


@pytest.mark.slow
def test_a_leader_transfers_its_leadership_before_it_stops() -> None:
    _, lines = run(Fault(1.0, "kill", (LEADER,), 0.5, 0.1))
    (stopped,) = saying(lines, "clean shutdown")
    led = saying(lines, "role", "leader of term")
    assert len(led) == 2
    assert lines.index(led[1]) < lines.index(stopped)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["kill", "power"])
def test_a_process_may_be_killed_at_every_operation_of_its_start(kind: str) -> None:
    """Each run covers ten of the fuses 0 to 29."""
    cut: set[int] = set()
    for first in range(0, 30, 10):
        amounts = [0.6 + 0.4 * (fuse + 0.5) / 45 for fuse in range(first, first + 10)]
        faults = (
            Fault(0.5 + 0.25 * number, kind, (f"n{number % 3 + 1}",), 0.05, amount)  # type: ignore[arg-type]
            for number, amount in enumerate(amounts)
        )
        _, lines = run(*faults)
        cut |= {
            int(line.split("killed at file operation ")[1].split()[0])
            for line in saying(lines, "killed at file op")
        }
    assert cut >= set(range(20)), "a start has fewer operations after a kill than after a power cut"


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("kind", "sign"),
    [("rot", "rots at offset"), ("lose_data", "loses everything"), ("old_copy", "is rolled back")],
)
def test_members_without_sound_data_return_as_new_ones(kind: FaultKind, sign: str) -> None:
    faults = [Fault(0.8 + 0.3 * number, kind, (f"n{number % 3 + 1}",), 0.1, 0.5) for number in range(7)]
    report, lines = run(*faults)
    assert report.passed
    lost, kept = saying(lines, "disk", sign), saying(lines, "restoring the latest data")
    returned = saying(lines, "start", "returns as")
    assert len(lost) == len(returned) + len(kept)
    assert returned


@pytest.mark.slow
def test_an_old_copy_that_nobody_can_notice_is_taken_back() -> None:
    """The other two forget what they have heard from n1, because they restart."""
    _, lines = run(Fault(1.0, "old_copy", ("n1",), 0.5, 0.5), Fault(1.49, "kill", ("n2", "n3"), 0.01, 0.5))
    assert saying(lines, " n1 ", "no reachable peer can detect the stale data")
    assert not saying(lines, "returns as")


@pytest.mark.slow
def test_a_member_with_little_space_continues() -> None:
    _, lines = run(*(Fault(0.5, "small_disk", (name,), 2.0, 0.3) for name in ALL))
    assert len(saying(lines, "reply")) > 50


@pytest.mark.slow
def test_a_member_that_ignores_damage_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    """A broken record is mistaken for a torn write, whatever follows it."""
    monkeypatch.setattr(recovery, "_check_end", lambda *arguments: None)
    monkeypatch.setattr(recovery, "is_torn", lambda *arguments: True)
    # Without the power cut the store would say which entries the log has to hold.
    faults = Fault(1.0, "rot", ("n2",), 0.3, 0.9), Fault(1.05, "power", ("n2",), 0.1)
    reports = (run(*faults, seed=seed, passes=False)[0] for seed in range(1, 6))
    assert any("data is stale" in (report.failure or "") for report in reports)


@pytest.mark.slow
def test_refusing_to_start_because_of_an_undamaged_file_is_a_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    opened = DataDir.open

    def refuse(path: Path, **arguments: object) -> DataDir:
        if path.name == "n2" and "rots" in "".join(lines):
            raise CorruptLog("n2/IDENTITY", 0, "an error without damage")
        return opened(path, **arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(DataDir, "open", refuse)
    lines: list[str] = []
    plan = Plan(seed=1, parameters=PARAMETERS, faults=(Fault(1.0, "rot", ("n2",), 0.1, 0.5),))
    report = Simulation(plan, log=EventLog(sink=lines.append)).run()
    assert report.failure is not None
    assert report.failure.startswith("n2: something else is damaged, but CorruptLog: n2/IDENTITY")


@pytest.mark.slow
def test_a_store_that_is_kept_after_a_power_cut_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    real = DataDir.open

    def same_boot(path: Path, **arguments: object) -> DataDir:
        return real(path, **{**arguments, "boot_id": "always the same"})  # type: ignore[arg-type]

    monkeypatch.setattr(DataDir, "open", same_boot)
    report, _ = run(Fault(1.5, "power", ("n1",), 0.1, 0.5), passes=False)
    assert report.failure is not None


@pytest.mark.slow
def test_a_failed_sync_ends_the_process_and_it_recovers() -> None:
    _, lines = run(Fault(1.0, "sync_error", ("n2",), 0.0, 0.5))
    assert saying(lines, " n2 ", "stop", "the disk failed")
    assert saying(lines, " n2 ", "start", "process 2")


@pytest.mark.slow
def test_a_member_without_disk_space_stops_taking_part_but_keeps_running(
    caplog: pytest.LogCaptureFixture,
) -> None:
    _, lines = run(Fault(0.6, "full_disk", ("n1", "n2"), 2.0, 0.5))
    said = [record.message for record in caplog.records]
    for member in ("n1", "n2"):
        assert any(f"/{member}/" in line and "pausing until space is freed" in line for line in said)
        assert any(f"/{member}/" in line and "disk space is available again" in line for line in said)
    assert not saying(lines, "start", "process 2")


@pytest.mark.slow
def test_a_leader_whose_disk_stalls_loses_its_leadership() -> None:
    _, lines = run(Fault(1.0, "slow_disk", (LEADER,), 1.5, 0.9))
    led = saying(lines, "role", "leader of term")
    assert len(led) >= 2
    assert led[0].split()[1] != led[1].split()[1]
