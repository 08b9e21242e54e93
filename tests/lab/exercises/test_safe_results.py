"""An unsafe answer fails with an input that shows it, whether or not a run goes wrong. A safe one passes."""

import inspect

import pytest

from oarlock.lab.exercises import answers, report, scenarios
from oarlock.lab.exercises import check as checking
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.check import check, check_small_inputs
from oarlock.lab.exercises.learner import Learner
from oarlock.lab.exercises.verdict import FILE, Verdict
from tests.lab.exercises.solutions import RIGHT, TRUNCATES_EARLIER_TERMS, file_with

CHECKS_FIRST_ENTRY = """
first = prev_index + 1
if entries and first < len(log) and log[first] != entries[0]:
    del log[first:]
return log + entries[len(log) - first :]
"""
FINDS_TERM_ANYWHERE = "return log[snapshot_index + 1 :] if snapshot_term in log else []"
_MEDIAN = "index = sorted(match_indexes)[(len(match_indexes) - 1) // 2]\n"


@pytest.fixture
def no_random_runs(monkeypatch):
    monkeypatch.setattr(checking, "SUSPICIOUS_RUNS", 0)


@pytest.mark.slow
@pytest.mark.usefixtures("no_random_runs")
@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("repair_log", TRUNCATES_EARLIER_TERMS),
        ("repair_log", CHECKS_FIRST_ENTRY),
        ("entries_after_snapshot", FINDS_TERM_ANYWHERE),
    ],
    ids=["truncates earlier terms", "checks the first entry", "finds the term anywhere"],
)
def test_an_answer_that_is_rarely_unsafe_fails_with_its_input(name, body):
    source = file_with(**{name: body})
    verdict = check(source, name, shrink=False)
    assert verdict.status == "failed"
    assert verdict.flaw.kind == "unsafe"
    namespace = {}
    exec(source, namespace)
    assert repr(eval(verdict.flaw.call.text, namespace)) == verdict.flaw.call.result
    assert repr(eval(verdict.flaw.call.text, vars(answers).copy())) != verdict.flaw.call.result


@pytest.mark.parametrize(
    ("name", "body", "reason"),
    [
        ("handle_term", 'return "reject" if message_term < current_term else "process"', "still obeys"),
        ("election_timeout", "return 1 + chance", "healthy leader"),
        ("majority", "return min(size // 2 + 1, 5)", "member in common"),
        ("log_matches", "return prev_index < len(log) and prev_term in log", "lacks the leader's entry"),
        ("repair_log", "return log + entries", "ends with entries"),
        (
            "new_commit_index",
            _MEDIAN + "return max(commit_index, index) if log[index] == log[-1] else commit_index",
            "earlier term",
        ),
        ("resets_timer", "return message_term >= current_term", "candidate that cannot win"),
        ("resets_timer", "return accepted", "leader is alive"),
        ("resets_timer", 'return accepted or request == "AppendEntries"', "deposed leader"),
        ("clears_vote", 'return new_term > current_term or role == "candidate"', "second time"),
        ("follower_commit_index", "return leader_commit", "does not show"),
        ("progress_after_reply", "return match_index, next_index", "never tries an earlier entry"),
    ],
)
def test_small_inputs_show_why_an_answer_is_not_allowed(name, body, reason):
    verdict = check_small_inputs(Learner(file_with(**{name: body})), name)
    assert reason in verdict.flaw.reason


@pytest.mark.slow
@pytest.mark.parametrize("name", EXERCISES)
def test_right_answers_are_safe_for_all_small_inputs(name):
    # The first right answer of each exercise goes through the whole check in `test_command`.
    for source in (inspect.getsource(answers), *(file_with(**{name: body}) for body in RIGHT[name][1:])):
        assert check_small_inputs(Learner(source), name) is None


@pytest.mark.slow
@pytest.mark.usefixtures("no_random_runs")
@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("grant_vote", "return voted_for is None and up_to_date"),
        (
            "new_commit_index",
            _MEDIAN + "return max(commit_index, min(match_indexes), index * (log[index] == current_term))",
        ),
        ("progress_after_reply", RIGHT["progress_after_reply"][1]),
    ],
    ids=["refuses a repeated request", "commits what all have", "ignores stale replies"],
)
def test_a_safe_answer_that_is_not_ours_passes_without_a_warning(name, body):
    verdict = check(file_with(**{name: body}), name)
    assert (verdict.status, verdict.call, verdict.flaw) == ("passed", None, None)
    assert verdict.runs == len(scenarios.AIMED[name])


@pytest.mark.usefixtures("no_random_runs")
def test_a_result_that_is_unsafe_only_for_an_input_of_a_run_fails(monkeypatch):
    monkeypatch.setitem(checking.SMALL_CALLS, "clears_vote", list)
    monkeypatch.setitem(scenarios.AIMED, "clears_vote", scenarios.AIMED["resets_timer"][:1])
    verdict = check(file_with(clears_vote="return True"), "clears_vote")
    assert (verdict.status, verdict.violated, verdict.flaw.kind) == ("failed", None, "unsafe")


def test_a_failure_without_a_run_shows_the_input_and_names_no_property():
    source = file_with(clears_vote="return True")
    verdict = check_small_inputs(Learner(source), "clears_vote")
    assert report.summary(verdict).endswith("FAILED: unsafe result")
    text = report.details([Verdict(FILE, "passed"), verdict], "my_raft.py", source)
    assert "clears_vote(role='follower', current_term=1, new_term=1)\n    returned True" in text
    assert "This result is unsafe. The member can now vote a second time" in text
    assert "Violated" not in text
