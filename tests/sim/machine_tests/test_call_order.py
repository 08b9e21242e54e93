"""Answers that do not fit the order of the log are found, and others are accepted."""

from collections.abc import Callable
from typing import Any

import pytest

from oarlock.machine import Command
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values.calls import encode_call
from oarlock.sim.machine_tests.call_order import Request, Response, check_order
from oarlock.sim.machine_tests.execution_history import ExecutionHistory, Finding
from oarlock.sim.machine_tests.replica_under_test import ReplicaUnderTest
from tests.sim.storm_machines import Counter


def trial(ledger: ExecutionHistory | None = None) -> ReplicaUnderTest:
    return ReplicaUnderTest(Counter, replica="n1", number=1, modules=(), ledger=ledger)


class Run:
    """A log of additions, at the indexes 2, 4, 6 … with the tags 1, 2, 3 …"""

    def __init__(self, *amounts: int) -> None:
        self.ledger = ExecutionHistory("Counter")
        machine = trial(self.ledger)
        for tag, amount in enumerate(amounts, 1):
            data = encode_call(Counter.add, (amount,), {})
            machine.apply([Command(2 * tag, 1, data, tag)], 2 * tag)
        self.commands: list[Request] = []
        self.queries: list[Request] = []

    def add(self, tag: int, called: float, returned: float, result: Any) -> Run:
        self.commands.append(asked(Counter.add, called, returned, result, tag))
        return self

    def read(self, called: float, returned: float, result: Any) -> Run:
        self.queries.append(asked(Counter.read, called, returned, result, 0))
        return self

    def check(self) -> None:
        check_order(trial(), self.ledger, self.commands, self.queries)


def asked(method: Callable[..., Any], called: float, returned: float, result: Any, tag: int) -> Request:
    return Request(method, (), called, returned, Response(result, "n1", tag))


def test_an_ordinary_run_passes() -> None:
    run = Run(5, 2, 1)
    run.read(0, 1, 0).add(1, 1, 3, 5).add(2, 2, 4, 7).read(2, 5, 5).read(2.5, 3.5, 7).add(3, 6, 7, 8).read(
        8, 9, 8
    )
    run.check()


def test_an_unanswered_command_may_or_may_not_take_effect() -> None:
    Run(5, 2).add(1, 1, 2, 5).read(3, 4, 5).check()
    Run(5, 2).add(1, 1, 2, 5).read(3, 4, 7).check()


def test_a_wrong_result_of_a_command_is_found() -> None:
    with pytest.raises(
        Finding, match=r"received a different result than command 2, add\(2\), at log index 4 returned"
    ):
        Run(5, 2).add(1, 1, 2, 5).add(2, 3, 4, 8).check()


def test_a_command_that_precedes_one_that_returned_before_its_call_is_found() -> None:
    with pytest.raises(
        Finding, match=r"command 1, add\(5\).* was called after command 2, add\(2\).* had ret"
    ):
        Run(5, 2).add(2, 1, 2, 7).add(1, 3, 4, 5).check()


def test_a_stale_read_is_found() -> None:
    with pytest.raises(Finding, match=r"the query read\(\) was answered on n1 with 5") as caught:
        Run(5, 2).add(1, 1, 2, 5).add(2, 1, 2, 7).read(3, 4, 5).check()
    assert caught.value.details == [
        "called after command 2, add(2), at log index 4, and answered before anything after command 2, "
        "add(2), at log index 4",
        "at that moment, the query returns 7",
    ]


def test_a_read_of_the_future_is_found() -> None:
    with pytest.raises(Finding, match="answered on n1 with 5"):
        Run(5).read(1, 2, 5).add(1, 3, 4, 5).check()


def test_a_value_that_never_existed_is_found() -> None:
    with pytest.raises(Finding, match="answered on n1 with 6"):
        Run(5, 2).add(1, 1, 9, 5).add(2, 1, 9, 7).read(2, 3, 6).check()


def test_a_read_that_is_older_than_a_previous_one_is_found() -> None:
    run = Run(5, 2).add(1, 1, 9, 5).add(2, 1, 9, 7)
    run.read(2, 3, 7).read(4, 5, 5)
    with pytest.raises(Finding, match="answered on n1 with 5"):
        run.check()


def test_concurrent_reads_may_take_effect_in_either_order() -> None:
    Run(5, 2).add(1, 1, 9, 5).add(2, 1, 9, 7).read(2, 5, 7).read(3, 6, 5).check()


def test_an_error_is_an_answer_like_any_other() -> None:
    Run(3).add(1, 1, 2, {"raises": "ValueError: not three"}).check()
    with pytest.raises(Finding):
        Run(3).add(1, 1, 2, {"raises": "ValueError: not four"}).check()


def test_in_a_session_the_first_of_two_equal_entries_is_the_one_that_was_executed() -> None:
    ledger = ExecutionHistory("Counter")
    machine = trial(ledger)
    machine.apply([Command(1, 1, encode_open(60_000), 1)], 1)
    data = encode_call(Counter.add, (5,), {}, session=1, serial=1, lowest=1)
    machine.apply([Command(2, 1, data, None), Command(3, 1, encode_call(Counter.add, (2,), {}), 2)], 3)
    machine.apply([Command(4, 1, data, 3)], 4)
    answered = asked(Counter.add, 1, 2, 5, 3)
    later = asked(Counter.add, 3, 4, 7, 2)
    check_order(trial(), ledger, [answered, later], [])
