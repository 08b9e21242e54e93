"""The cluster's clock never decreases, and continues from the last timestamp (dissertation 6.3)."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.raft import Config, Raft
from oarlock.raft.cluster_clock import ClusterClock
from oarlock.raft.types import HardState
from tests.raft.alone import acknowledge, elected, established, sent
from tests.raft.stage import Stage


def test_the_clock_counts_milliseconds_from_the_last_timestamp() -> None:
    clock = ClusterClock(1000, 50.0)
    assert clock.read(50.0) == 1000
    assert clock.read(50.25) == 1250
    clock.note_timestamp(5000, 51.0)
    assert clock.read(52.0) == 6000


def test_an_old_timestamp_changes_nothing() -> None:
    clock = ClusterClock(1000, 50.0)
    clock.note_timestamp(999, 60.0)
    assert clock.read(51.0) == 2000


def test_time_without_a_leader_does_not_count() -> None:
    clock = ClusterClock(1000, 50.0)
    clock.led_at = 50.25
    clock.resume(90.0)
    assert clock.read(90.0) == 1250
    clock.resume(90.5)  # a second call only counts the time since the first
    assert clock.read(91.0) == 1750


def test_the_time_before_a_member_takes_part_does_not_count() -> None:
    raft = Raft(Config(id=1), HardState(), (), random=random.Random(1), now=10.0)
    raft.hold_back()
    raft.begin(70.0)
    assert raft.clock.read(70.5) == 500


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    st.lists(
        st.tuples(st.sampled_from(["read", "appended", "resume"]), st.floats(-5, 60), st.integers(0, 10_000))
    )
)
def test_the_clock_never_goes_below_a_timestamp_whatever_the_members_own_clock_does(
    steps: list[tuple[str, float, int]],
) -> None:
    clock = ClusterClock(0, 0.0)
    highest = 0
    for verb, now, time in steps:
        if verb == "appended":
            clock.note_timestamp(time, now)
            highest = max(highest, time)
        elif verb == "resume":
            clock.resume(now)
        assert clock.read(now) >= highest


def test_6_3_a_leader_timestamps_each_entry_with_the_elapsed_time() -> None:
    raft = established()
    before = raft.log.entry(raft.log.last_index).time
    raft.propose([b"a"], raft.now + 0.5)
    assert raft.log.entry(raft.log.last_index).time == before + 500
    sent(raft)
    acknowledge(raft, 2)


def test_6_3_frequent_timestamps_do_not_slow_the_clock_down() -> None:
    raft = established()
    started, before = raft.now, raft.clock.read(raft.now)
    for step in range(1, 401):
        raft.propose([b"a"], started + step / 1600)
    assert raft.log.entry(raft.log.last_index).time - before == pytest.approx(250, abs=1)


def test_6_3_a_new_leader_continues_from_the_last_timestamp_in_its_log() -> None:
    stage = Stage()
    for leader in (1, 2, 3, 1):
        stage.elect(leader)
        stage.propose(leader, "a")
        stage.deliver()
        stage.run(random.Random(leader).uniform(0.1, 2.0))
    times = [entry.time for entry in stage[1].log.slice(1, stage[1].log.last_index)]
    assert times == sorted(times)
    assert times[-1] > times[0]
    assert stage[1].log.slice(1, 9) == stage[3].log.slice(1, 9)


def test_after_an_outage_the_clock_continues_from_when_the_last_leader_was_heard() -> None:
    stage = Stage()
    stage.elect(1)
    stage.run(5.0)
    before = stage[1].clock.read(stage.now)
    for member in (1, 2, 3):
        stage.isolate(member)
    stage.run(60.0)
    stage.heal()
    stage.run(3.0)
    (leader,) = [member for member in (1, 2, 3) if stage[member].leading is not None]
    stage.propose(leader, "a")
    assert before <= stage[leader].log.entry(stage[leader].log.last_index).time <= before + 3000


def test_a_paused_leader_does_not_count_the_pause() -> None:
    raft = established()
    before = raft.clock.read(raft.now)
    raft.propose([b"a"], raft.now + 10)
    assert raft.log.entry(raft.log.last_index).time == before


def test_a_paused_leader_without_followers_does_not_count_the_pause() -> None:
    raft = elected(size=1)
    before = raft.clock.read(raft.now)
    raft.timeout(raft.now + 10)
    assert before <= raft.clock.read(raft.now) <= before + 1000


def test_the_timestamps_of_truncated_entries_do_not_count() -> None:
    stage = Stage()
    stage.elect(1)
    stage.isolate(1)
    stage.now += 0.9
    stage.propose(1, "a")
    stage.elect(2)
    stage.heal()
    stage.run(0.5)
    assert stage[1].clock.read(stage.now) <= stage[2].clock.read(stage.now)


def idle_stage(seconds: float, **config: float) -> Stage:
    stage = Stage(3, **config)
    stage.elect(1)
    stage.run(seconds)
    return stage


def lag(stage: Stage) -> float:
    """Return by how many seconds the leader's cluster clock is behind the real time."""
    return stage.now - stage[stage.leader()].clock.read(stage.now) / 1000


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "killed"])
def test_a_rolling_restart_keeps_the_time_since_the_last_entry(clean: bool) -> None:
    stage = idle_stage(60)
    before = lag(stage)
    for member in (3, 2, 1):
        if clean and member == 1:
            stage.transfer(1)
            stage.deliver()
        stage.crash(member)
        stage.run(3.0)
        stage.restart(member)
        stage.run(0.5)
    assert 0 <= lag(stage) - before <= (0.21 if clean else 3.0)


def test_a_restarted_candidate_learns_the_time_from_its_voters_without_the_outage() -> None:
    stage = idle_stage(60)
    before = stage[1].clock.read(stage.now)
    stage.crash(1)
    stage.now += 30
    stage.restart(1)
    stage.elect(1)
    assert before - 210 <= stage[1].clock.time <= before


def test_a_heartbeat_from_before_the_last_entry_does_not_set_the_clock() -> None:
    stage = idle_stage(5)
    stage.timeout(1)
    late, stage.queue = stage.queue, []
    stage.now += 0.9  # a pause, after which the leader continues from before its heartbeat
    stage.propose(1, "a lease")
    stage.deliver()
    assert late[0].time > stage[2].clock.time
    stage.step(late[0])
    assert stage[2].clock.read(stage.now) == stage[2].clock.time


def test_a_voter_that_lacks_the_last_entry_does_not_set_the_clock() -> None:
    stage = idle_stage(5)
    stage.timeout(1)
    stage.deliver()
    stage.now += 0.9
    stage.propose(1, "a lease")
    stage.deliver(1, 2)
    stage.drop()
    stage.crash(1)
    granted = stage[2].clock.time
    assert stage[3].clock.last_led > granted
    stage.elect(2)
    assert stage[2].clock.time == granted


@pytest.mark.slow
@pytest.mark.parametrize(("idle", "loss", "entries"), [(50, 1, 50), (600, 6, 290)])
def test_a_restart_of_all_members_loses_little_time_for_few_entries(
    idle: int, loss: int, entries: int
) -> None:
    stage = idle_stage(idle, clock_interval=1.0)
    before = stage[1].clock.read(stage.now)
    assert stage[1].log.last_index <= 2 + entries
    for member in (1, 2, 3):
        stage.crash(member)
        stage.restart(member)
    stage.elect(2)
    assert before - 1000 * loss - 210 <= stage[2].clock.time <= before


@pytest.mark.slow
def test_a_command_makes_an_idle_leader_log_the_time_often_again() -> None:
    stage = idle_stage(300, clock_interval=1.0)
    stage.propose(1, "a")
    index = stage[1].log.last_index
    stage.run(1.3)
    assert stage[1].log.last_index == index + 1
