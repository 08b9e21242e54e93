"""The engine runs production cores, and the recorder captures exactly what they do."""

import json
from collections import deque
from random import Random

import pytest

import oarlock.lab.world as world_module
from oarlock.lab.advance import advance
from oarlock.lab.clients import command_text
from oarlock.lab.commands import parse_all
from oarlock.lab.engine import Engine
from oarlock.lab.member import Member
from oarlock.lab.recorder import entry_text, fields
from oarlock.lab.run import State, state_at
from tests.lab.storms import storm
from tests.settings import scaled


def told(state: State, member: int) -> dict:
    """What the run says about a member, its log included."""
    return {**state.members[member], "log": state.logs[member]}


def actual(member: Member) -> dict:
    """The same, from the core itself or from the disk."""
    disk, raft = member.disk, member.raft
    if raft is None:
        entries, term = disk.entries, [disk.state.term, disk.state.voted_for]
        known = {"role": "stopped", "term": term[0], "vote": term[1], "durable": term}
        known |= {"stored": disk.base.index + len(entries), "base": disk.base.index, "data": disk.data}
    else:
        entries = raft.log.slice(raft.log.first_index, raft.log.last_index)
        known = {**fields(raft), "data": member.data, "slow_disk": member.slow_disk}
    log = {e.index: [e.term, e.kind.name.lower(), entry_text(e, command_text)] for e in entries}
    return {**known, "log": log}


SEEDS = scaled((0, 2, 3, 4, 13, 19), nightly=range(20))
"""The default seeds include every cluster size and option."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_state_read_from_a_run_equals_that_of_the_cores(seed: int) -> None:
    commands = storm(seed)
    run = advance(commands, 30, seed)
    assert [event for event in run["events"] if event[1] == "broken"] == [], "all rules are enabled"
    engine = Engine(seed, parse_all(commands))
    state, events, rng = State(), deque(run["events"]), Random(seed)
    for moment in sorted(round(rng.uniform(0, 30), 3) for _ in range(50)):
        engine.run(moment)
        while events and events[0][0] <= moment:
            state.take(events.popleft())
        state.time = moment
        assert sorted(state.members) == sorted(engine.members)
        for member in engine.members.values():
            expected = actual(member)
            assert {name: told(state, member.id)[name] for name in expected} == expected, (moment, member.id)
        assert sorted(state.in_flight) == sorted(engine.network.in_flight)


@pytest.mark.slow
def test_no_property_is_violated_with_all_rules_enabled() -> None:
    done, seeds = 0, range(100, scaled(105, nightly=120))
    for seed in seeds:
        events = advance(storm(seed), 40, seed)["events"]
        assert [event for event in events if event[1] == "broken"] == [], f"seed {seed}"
        done += sum(event[1] == "client" and event[3]["outcome"] == "done" for event in events)
    assert done > len(seeds), "the faults leave the clients nothing"


@pytest.mark.slow
def test_the_same_commands_and_seed_give_the_same_run() -> None:
    one, other = (advance(storm(3), 20, 7) for _ in range(2))
    assert json.dumps(one) == json.dumps(other)
    assert advance(storm(3), 20, 8)["digest"] != one["digest"]


@pytest.mark.slow
def test_a_longer_run_begins_with_the_shorter_one() -> None:
    short, long = (advance(storm(4), until, 1)["events"] for until in (10, 20))
    assert long[: len(short)] == short
    assert advance(storm(4), 20, 1, since=10)["events"] == long[len(short) :]


def test_a_dropped_message_leaves_the_delays_of_all_others_as_they_were() -> None:
    commands = [[0, "cluster 3"], [2, "put x 1"]]
    whole = advance(commands, 2.2)["events"]
    sent = next(
        event for event in whole if event[1] == "send" and event[0] >= 2 and event[6] == "AppendEntries"
    )
    run = advance([*commands, [sent[0], f"drop {sent[2]}"]], 2.2)["events"]
    assert [sent[0], "lost", sent[2], "you dropped it"] in run
    others = [event for event in whole if event[1] == "send" and sent[0] <= event[0] < sent[5]]
    assert others == [event for event in run if event[1] == "send" and sent[0] <= event[0] < sent[5]]


@pytest.mark.parametrize(("how", "left"), [("crash", [1, 2, 3]), ("power_cut", [1, 2])])
def test_a_power_cut_loses_what_a_crash_leaves_on_the_disk(how: str, left: list[int]) -> None:
    """The entry is being written when the member stops."""
    commands = [[0, "cluster 3"], [0.05, "time_out 1"], [1, "slow_disk 2 0.5"], [1.1, "put x 1"]]
    state = state_at(advance([*commands, [1.3, f"{how} 2"]], 2), 1.3)
    assert state.members[2]["role"] == "stopped"
    assert [*state.logs[2]] == left


def test_a_slow_link_and_a_stopped_member_are_told_apart_from_a_cut_one() -> None:
    commands = [[0, "cluster 3"], [0.05, "time_out 1"], [1, "slow 1 2 0.4"], [1, "cut 1 3"], [2, "crash 2"]]
    run = advance(commands, 4)
    late = [event for event in run["events"] if event[1] == "send" and event[5] - event[0] > 0.4]
    assert {(event[3], event[4]) for event in late} == {(1, 2), (2, 1)}
    assert {event[3] for event in run["events"] if event[1] == "lost"} == {"the link is cut", "n2 is stopped"}
    assert state_at(run, 1.5).links == {(1, 2): "slow", (1, 3): "cut"}


@pytest.mark.parametrize(
    ("fault", "unreachable"),
    [("cut 2", [2]), ("cut 1", [1]), ("split 1 2 | 3 4 5", [3, 4, 5]), ("cut 1 2", [])],
)
def test_a_new_member_bridges_no_partition(fault: str, unreachable: list[int]) -> None:
    run = advance([[0, "cluster 5"], [0.05, "time_out 1"], [0.5, fault], [0.6, "add 6"]], 0.7)
    state = state_at(run, 0.7)
    assert 6 in state.members
    assert [one for one, other in state.links if other == 6] == unreachable


def test_a_run_ends_at_its_limit_of_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(world_module, "EVENTS_MAX", 500)
    run = advance([[0, "cluster 5"]], 600)
    assert 500 <= len(run["events"]) < 520
    assert run["until"] < 10
    assert "limit" in run["ended"]


def test_members_take_snapshots_at_the_same_time_and_without_a_leader() -> None:
    commands = [[0, "cluster 3"], [0.05, "time_out 1"], [1, "put x 1"], [2, "crash 1"]]
    run = advance([*commands, [2.1, "snapshot 2"], [2.1, "snapshot 3"], [2.3, "snapshot 3"]], 2.3)
    members = state_at(run, 2.3).members
    assert [(each["snapshot"], each["base"]) for each in members.values()] == [(0, 0), (3, 3), (3, 3)]
    assert run["events"][-1][3] == "Nothing happens: n3 has applied no entry that needs a snapshot."


def test_the_commit_index_of_a_stopped_member_includes_its_snapshot() -> None:
    commands = [[0, "cluster 3"], [0.05, "time_out 1"], [1, "put x 1"], [2, "snapshot 2"], [2, "crash 2"]]
    member = state_at(advance(commands, 2), 2).members[2]
    assert (member["role"], member["snapshot"], member["commit"]) == ("stopped", 3, 3)


def test_a_member_that_may_not_join_is_not_started() -> None:
    commands = [[0, "cluster 3"], [0.05, "time_out 1"], [1, "add 4"], [1.01, "add 5"]]
    assert [*state_at(advance(commands, 3), 3).members] == [1, 2, 3, 4]
    assert [*state_at(advance([*commands, [2, "add 5"]], 3), 3).members[1]["voters"]] == [1, 2, 3, 4, 5]


def test_what_makes_no_sense_now_is_said_and_changes_nothing() -> None:
    commands = [[0, "cluster 3"], [0.05, "time_out 1"]]
    nonsense = ["crash 7", "restart 2", "transfer 1", "add 2", "time_out 1", "remove 5", "replace 2 | 3"]
    nonsense += ["snapshot 2 0.1"] * 2
    run = advance([*commands, *([1, text] for text in nonsense)], 1)
    stories = [event[3] for event in run["events"] if event[1] == "story" and event[0] == 1]
    assert stories == [
        "Nothing happens: there is no member n7.",
        "Nothing happens: n2 is already running.",
        "transfer 1: refused. 1 is already the leader.",
        "add 2: refused. 2 is already a member.",
        "Nothing happens: n1 has no election timer.",
        "Nothing happens: there is no member n5.",
        "replace 2 | 3: refused. 2 is not a learner.",
        "Nothing happens: n2 is already taking a snapshot.",
    ]
