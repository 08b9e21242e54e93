"""The verdicts on attempts, which jobs and consumers share."""

import pytest

from oarlock import Reject, Retry, WrongVersion
from oarlock.library.recipes.verdicts import Verdict, judge, judge_unreadable


@pytest.mark.parametrize(
    ("error", "attempt", "attempts", "outcome", "delay"),
    [
        (KeyError(), 2, 3, "retry", 4.0),
        (KeyError(), 3, 3, "bury", None),
        ("a text", 4, 3, "bury", None),
        (KeyError(), 1000, None, "retry", 4.0),
        (Reject(), 1, 3, "bury", None),
        (Retry(), 1, 3, "retry", 4.0),
        (Retry(delay=0), 1, 3, "retry", 0.0),
        (Retry(delay=9), 3, 3, "bury", None),
    ],
)
def test_a_failed_attempt_is_retried_unless_it_is_rejected_or_the_last(
    error, attempt, attempts, outcome, delay
):
    assert judge(error, attempt, attempts, 4.0) == Verdict(outcome, delay, error)


def test_only_work_that_is_certainly_complete_ends_a_lost_job():
    assert judge(None, 3, 3) == Verdict("done", even_if_lost=True)
    assert judge(None, 3, 3, may_be_incomplete=True) == Verdict("done", even_if_lost=False)


def test_an_unreadable_item_is_logged_and_retried_with_a_doubling_delay(caplog):
    text = "this worker cannot read the item: no Mail"
    assert judge_unreadable(ValueError("no Mail"), 7, 3, 5, 0.5) == Verdict("retry", 2.0, text)
    assert caplog.messages == [f"attempt 3 of job 7 has failed, because {text}"]


@pytest.mark.parametrize("error", [WrongVersion("new"), ExceptionGroup("", [WrongVersion("new")])])
def test_a_wrong_version_costs_no_attempt_and_is_not_retried_at_once(error):
    assert judge(error, 3, 3, 0.0) == Verdict("refund", 1.0)
    assert judge(error, 3, 3, 4.0) == Verdict("refund", 4.0)
    assert judge(ExceptionGroup("", [error, KeyError()]), 3, 3).outcome == "bury"


def test_a_call_that_no_deployment_will_allow_costs_an_attempt():
    assert judge(WrongVersion("retired", is_outdated=True), 3, 3).outcome == "bury"
