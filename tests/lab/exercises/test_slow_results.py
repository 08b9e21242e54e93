"""An answer that is safe fails all the same if it makes the cluster wait without need."""

import pytest

from oarlock.lab.exercises import check as checking
from oarlock.lab.exercises import report, scenarios
from oarlock.lab.exercises.check import check, check_small_inputs
from oarlock.lab.exercises.learner import Learner
from oarlock.lab.exercises.trial import PROGRESS
from oarlock.lab.exercises.verdict import FILE, Verdict
from tests.lab.exercises.solutions import file_with

pytestmark = pytest.mark.slow

TRIES_THE_LAST_ENTRY = """
last = len(log) - 1
copies = sum(match >= last for match in match_indexes)
return last if log[last] == current_term and copies >= majority(len(match_indexes)) else commit_index
"""
_RIGHT_COMMIT = """
index = sorted(match_indexes)[(len(match_indexes) - 1) // 2]
right = max(commit_index, index) if log[index] == current_term else commit_index
"""
_IF_REJECTED = "if not success:\n    return match_index, max(1, next_index - 1)\n"
_STORED = "stored = max(match_index, prev_index + len(entries))\n"

SLOW = {
    "adopts only the next term": (
        "handle_term",
        'return {0: "process", 1: "adopt"}.get(message_term - current_term, "reject")',
    ),
    "waits six times the minimum": ("election_timeout", "return minimum * (6 + chance)"),
    "often waits very long": ("election_timeout", "return minimum * (1 + 20 * chance**8)"),
    "varies by a tenth": ("election_timeout", "return minimum * (1 + chance / 10)"),
    "votes only for some": (
        "grant_vote",
        "return up_to_date and voted_for in (None, candidate) and candidate < 3",
    ),
    "distrusts a much later term": (
        "is_up_to_date",
        "return voter_term + 5 > candidate_term and "
        "(candidate_term, candidate_index) >= (voter_term, voter_index)",
    ),
    "demands two thirds": ("majority", "return max(size // 2 + 1, size * 2 // 3)"),
    "refuses the placeholder": (
        "log_matches",
        "return 0 < prev_index < len(log) and log[prev_index] == prev_term",
    ),
    "tries only the last entry": ("new_commit_index", TRIES_THE_LAST_ENTRY),
    "commits ten entries at a time": (
        "new_commit_index",
        _RIGHT_COMMIT + "return min(right, commit_index + 10)",
    ),
    "wants one more old voter": (
        "joint_quorum",
        "return 2 * len(agreeing & new) > len(new) and "
        "len(agreeing & old) >= min(len(old), len(old) // 2 + 2)",
    ),
    "keeps a leader's vote": ("clears_vote", 'return new_term > current_term and role != "leader"'),
    "ignores the entries": ("follower_commit_index", "return min(leader_commit, prev_index)"),
    "commits only on heartbeats": (
        "follower_commit_index",
        "return 0 if entries else min(leader_commit, prev_index)",
    ),
    "counts a copy one reply late": (
        "progress_after_reply",
        _IF_REJECTED + _STORED + "return max(match_index, prev_index), stored + 1",
    ),
    "starts over after a rejection": (
        "progress_after_reply",
        _STORED + "return (stored, stored + 1) if success else (match_index, 1)",
    ),
    "repeats the last entry": (
        "progress_after_reply",
        _IF_REJECTED + _STORED + "return stored, max(1, stored)",
    ),
    "starts over after a stale reply": (
        "progress_after_reply",
        "if prev_index != next_index - 1:\n    return match_index, 1\n"
        + _IF_REJECTED
        + _STORED
        + "return stored, stored + 1",
    ),
    "skips to the end of the log": (
        "progress_after_reply",
        _IF_REJECTED + _STORED + "return stored, len(log)",
    ),
}


@pytest.mark.parametrize("mistake", SLOW)
def test_small_inputs_show_that_an_answer_is_slow(mistake):
    name, body = SLOW[mistake]
    assert check_small_inputs(Learner(file_with(**{name: body})), name).flaw.kind == "slow"


@pytest.mark.parametrize(
    "body",
    [
        "return minimum * (1 + chance / 4)",
        "return minimum * (1 + 4 * chance)",
        "import math\nreturn minimum * (1 - math.log(1 - chance))",
    ],
)
def test_a_timer_may_be_narrow_or_wide_or_have_a_long_tail(body):
    assert check(file_with(election_timeout=body), "election_timeout").status == "passed"


def test_an_unsafe_result_is_shown_rather_than_a_slow_one():
    source = file_with(majority="return min(size, 3)")  # It is slow for three members, and unsafe for six.
    assert check_small_inputs(Learner(source), "majority").flaw.kind == "unsafe"


def test_a_commit_rule_that_waits_for_a_pause_fails_in_a_run_with_steady_writes():
    source = file_with(new_commit_index=TRIES_THE_LAST_ENTRY)
    verdict = check(source, "new_commit_index", shrink=False)
    assert (verdict.violated, verdict.flaw.kind) == (PROGRESS, "slow")
    assert verdict.text.startswith("Nothing has failed, but after 0.6 seconds, the leader")
    text = report.details([Verdict(FILE, "passed"), verdict], "my_raft.py", source)
    assert "does not commit it." in text
    assert "next entry of that term" not in text


def test_a_run_notices_a_follower_that_falls_behind_steady_writes(monkeypatch):
    monkeypatch.setattr(checking.safe_results, "follower_commit_index", lambda *_: None)
    monkeypatch.setitem(scenarios.AIMED, "follower_commit_index", (scenarios._STEADY_WRITES,))
    source = file_with(follower_commit_index="return min(leader_commit, prev_index, 2)")
    verdict = check(source, "follower_commit_index", shrink=False)
    assert verdict.text.startswith("Nothing has failed, but after 0.9 seconds")
