"""Histories are judged, and an order of the log that contradicts real time is found."""

import pytest

from oarlock.linearizability import REGISTER
from oarlock.sim.checks.history import Call, HistoryVerdict, LoggedOperation, find_reversed, judge_history


def placed(called: float, returned: float | None, index: int, writes: bool = True) -> LoggedOperation:
    return LoggedOperation(called, returned, index, writes, f"the operation called at {called:g}")


@pytest.mark.parametrize(
    "operations",
    [
        [],
        [placed(1, 2, 5), placed(3, 4, 6), placed(5, 6, 6, writes=False)],
        [placed(1, 4, 6), placed(2, 3, 5)],  # concurrent
        [placed(1, 2, 5), placed(2, 3, 4)],  # one returns when the other is called
        [placed(1, None, 9), placed(3, 4, 6)],  # executed later, although it was not answered
    ],
)
def test_an_order_that_fits_real_time_is_accepted(operations: list[LoggedOperation]) -> None:
    assert find_reversed(operations) is None


@pytest.mark.parametrize(
    "operations",
    [
        [placed(1, 2, 6), placed(3, 4, 5)],
        [placed(1, 2, 6), placed(3, None, 5)],
        [placed(1, 2, 6, writes=False), placed(3, 4, 6)],  # the read had seen a command before it was called
        [placed(1, 2, 6), placed(1, 3, 4), placed(4, 5, 5, writes=False)],
    ],
)
def test_an_operation_called_later_must_come_later_in_the_log(operations: list[LoggedOperation]) -> None:
    found = find_reversed(operations)
    assert found is not None
    assert found[0] == operations[-1]


def test_only_requests_that_may_have_been_executed_are_judged() -> None:
    def call(number: int, returned: float | None, failed: bool = False) -> Call:
        return Call(f"c{number}", "r", "write", (number,), 1.0, returned, None, failed)

    read = Call("c4", "r", "read", (), 5.0, 6.0, 1)
    assert judge_history([call(1, 2.0), call(2, None), read], REGISTER) == HistoryVerdict()
    read.result = 2
    assert judge_history([call(1, 2.0), call(2, None), read], REGISTER) == HistoryVerdict()
    problem = judge_history([call(1, 2.0), call(2, None, failed=True), read], REGISTER).problem
    assert problem is not None
    assert problem.startswith("linearizability: violation")
