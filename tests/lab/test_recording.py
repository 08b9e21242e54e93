"""Recordings of simulations: what the page plays is what the simulated members did."""

import json
import re
from functools import cache
from pathlib import Path

import pytest

from oarlock.cli import run as oarlock
from oarlock.lab.recording import Recording, command_text, without_first
from oarlock.lab.run import Run, State, state_at
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.plan import draw
from tests.raft.mutation import broken
from tests.sim.mutations import PLANTED
from tests.sim.planting import stored

SEED = 2884
"""A simulation that is short, and in which members stop and links are cut."""


@cache
def record(seed: int) -> tuple[Run, str, int]:
    """A recording, with the digest of the simulation and the number of its committed entries."""
    plan = draw(seed)
    recording = Recording(plan)
    outcome = run_plan(plan, EventLog(sink=recording.line), recording.observe)
    assert outcome.report is not None
    return recording.run(outcome.report.digest), outcome.report.digest, outcome.report.committed


@pytest.fixture(scope="module")
def recorded() -> Run:
    return record(SEED)[0]


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", [SEED, 239])
def test_a_recording_ends_as_the_simulation_and_does_not_change_it(seed: int) -> None:
    run, digest, committed = record(seed)
    plain = run_plan(draw(seed)).report
    assert plain is not None
    assert digest == plain.digest
    state = state_at(run, run["until"])
    running = [member for member, fields in state.members.items() if fields["role"] != "stopped"]
    initial, grows = draw(seed).parameters.members, any(each.kind == "add_self" for each in draw(seed).faults)
    assert len(running) > initial if grows else len(running) == initial
    for member in running:
        assert state.members[member]["commit"] == committed
        log = state.logs[member]
        shared = log.keys() & state.logs[running[0]].keys()
        assert len(shared) > 20
        assert all(log[index] == state.logs[running[0]][index] for index in shared if index <= committed)


@pytest.mark.slow
def test_messages_arrive_after_they_were_sent_or_are_lost(recorded: Run) -> None:
    sends = {event[2]: event for event in recorded["events"] if event[1] == "send"}
    lost = [event[2] for event in recorded["events"] if event[1] == "lost"]
    assert all(event[5] > event[0] for event in sends.values())
    assert 0 < len(lost) < len(sends) / 5
    assert set(lost) <= sends.keys()
    times = [event[0] for event in recorded["events"]]
    assert times == sorted(times)


def test_a_failure_is_the_last_event_and_shows_the_members_as_they_were() -> None:
    planted = next(each for each in PLANTED if each.name == "acknowledged_before_durable")
    plan = stored(planted)
    recording = Recording(plan)
    with broken(planted.mutation):
        outcome = run_plan(plan, EventLog(sink=recording.line), recording.observe)
    run = recording.run("")
    promise, text = run["events"][-1][2:]
    assert outcome.failure == f"{promise}: {text}"
    assert promise == "durability"
    member = int(text.split()[0][1:])
    state = state_at(run, run["events"][-1][0])
    assert state.members[member]["stored"] < max(state.logs[member])
    assert "leader" in [fields["role"] for fields in state.members.values()]


def test_links_that_are_cut_are_restored_at_the_end(recorded: Run) -> None:
    assert "cut" in [event[4] for event in recorded["events"] if event[1] == "link"]
    assert state_at(recorded, recorded["until"]).links == {}


def test_a_run_without_its_beginning_leads_to_the_same_state(recorded: Run) -> None:
    events = recorded["events"]
    for cut in (1, len(events) // 2, len(events) - 1):
        shortened = without_first(events, cut)
        assert f"{cut:,} events" in shortened[0][3]
        whole, rest = State(), State()
        for event in events:
            whole.take(event)
        for event in shortened:
            rest.take(event)
        assert rest.members == whole.members
        assert rest.logs == whole.logs
        assert rest.links == whole.links


@pytest.mark.slow
def test_the_command_line_writes_a_page_of_the_wanted_seconds(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    page = tmp_path / "run.html"
    assert oarlock(["sim", "replay", str(SEED), "--html", str(page), "--from", "1", "--until", "2"]) == 0
    assert f"page: {page}" in capfd.readouterr().out
    found = re.search(r'id="run">(.*?)</script>', page.read_text())
    assert found is not None
    run = json.loads(found[1])
    assert run["title"] == f"Simulation {SEED}"
    assert run["until"] == 2
    assert 0.9 < run["events"][0][0] <= run["events"][-1][0] <= 2
    assert oarlock(["sim", "replay", str(SEED), "--html", str(tmp_path / "no" / "run.html")]) == 2
    assert "No such file or directory" in capfd.readouterr().err


def test_commands_of_any_state_machine_have_a_text() -> None:
    tag = bytes(16)
    assert command_text(tag + b"\x01\x0a\x01a\x12\x01b") == "a=b"
    assert command_text(tag + b"\xffhello\x00world") == "hello world"
    assert command_text(b"") == ""
