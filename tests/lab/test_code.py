"""The code that the lab shows for an event is the code of today's core, and contains the deciding rule."""

import sys
from pathlib import Path

import pytest

import oarlock
from oarlock.lab.advance import advance
from oarlock.lab.code import play_traced
from oarlock.lab.examples import EXAMPLES
from oarlock.lab.rules import RULES
from oarlock.lab.run import Run
from oarlock.lab.worker import play_without
from tests.lab.storms import storm


def executed(run: Run, words: str) -> tuple[str, str]:
    """Return the rule's heading, and the highlighted lines of the open listings, for the last such event."""
    *_, position = (at for at, event in enumerate(run["events"]) if event[1] == "story" and words in event[3])
    decision = run["code"]["events"][str(position)]
    functions = run["code"]["functions"]
    calls = [call for call in decision["calls"] if call["decides"]]
    lines = [functions[call["function"]]["source"][line] for call in calls for line in call["lines"]]
    return decision["rule"][0], "\n".join(lines)


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "words", "heading"),
    [
        ("vote_granted_twice", "already voted", "Figure 2, RequestVote"),
        ("no_log_check_in_votes", "less up to date", "§ 9.6"),
        ("no_log_check_in_votes", "n3 votes for n2", "Figure 2, RequestVote"),
        ("minority_commits", "n1 advances", "Figure 2, leaders"),
        ("old_term_committed_by_counting", "n5 advances", "Figure 2, leaders"),
        ("previous_term_not_checked", "rejects AppendEntries", "Figure 2, AppendEntries"),
        ("no_check_quorum", "no majority responded", "§ 6.2"),
    ],
)
def test_an_event_shows_the_line_that_implements_its_rule(rule: str, words: str, heading: str) -> None:
    example = EXAMPLES[rule]
    shown, lines = executed(advance(example.commands, min(example.until, 6.5), code_since=0), words)
    assert heading in shown
    assert RULES[rule].old in lines


@pytest.mark.slow
def test_every_decision_has_code_that_matches_the_source_files() -> None:
    run = advance(storm(5, 8), 8, 5, code_since=0)
    assert run["digest"] == advance(storm(5, 8), 8, 5)["digest"], "tracing must not change a run"
    decisions = [
        str(position)
        for position, event in enumerate(run["events"])
        if event[1] == "story" and event[4] and "not committed" not in event[3]
    ]
    assert [*run["code"]["events"]] == decisions
    assert all(any(call["decides"] for call in each["calls"]) for each in run["code"]["events"].values())
    assert len(run["code"]["functions"]) > 15
    for function in run["code"]["functions"].values():
        lines = (Path(oarlock.__file__).parent.parent / function["file"]).read_text().splitlines()
        there = lines[function["line"] - 1 :][: len(function["source"])]
        assert [line.strip() for line in there] == [line.strip() for line in function["source"]]


def test_tracing_one_moment_gives_the_same_code_as_tracing_the_whole_run() -> None:
    commands, tracer = [(0, "cluster 3"), (0.05, "time_out 1")], sys.gettrace()
    whole = play_traced(commands, 1, 1, 0)
    for position, decision in whole["code"]["events"].items():
        time = whole["events"][int(position)][0]
        assert play_traced(commands, time, 1, time)["code"]["events"][position] == decision
    assert sys.gettrace() is tracer


@pytest.mark.processes
def test_a_rule_can_be_disabled_without_a_subprocess_and_is_restored() -> None:
    """This is how the browser does it. The listing then shows the patched code."""
    example, rule = EXAMPLES["vote_granted_twice"], RULES["vote_granted_twice"]
    commands = [*example.commands, (0, f"without {rule.name}")]
    before = advance(example.commands, 1)["digest"]
    run = play_without(commands, 1, 1, 0)
    assert run["digest"] == advance(commands, 1)["digest"] != before
    assert rule.new in executed(run, "n2 votes for")[1]
    assert advance(example.commands, 1)["digest"] == before
