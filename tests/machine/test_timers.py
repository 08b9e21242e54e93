"""A timer that could never fire is refused when it is declared, or when its member is created."""

import math
from datetime import UTC, date, datetime
from typing import Any

import pydantic
import pytest

import oarlock
from oarlock.errors import UsageError
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.timers import Deadline, Timer


class Egg(oarlock.StateMachine):
    due: float | None

    def __init__(self) -> None:
        self.due = None

    @oarlock.query
    def when(self) -> float | None:
        return self.due

    @oarlock.command(at=when)
    def ring(self, now: float) -> None:
        self.due = None


class Pot(oarlock.StateMachine):
    egg: Egg

    def __init__(self) -> None:
        self.egg = Egg()


class Stove(Egg):
    pot: Pot

    def __init__(self) -> None:
        super().__init__()
        self.pot = Pot()


def timers(machine: oarlock.StateMachine) -> list[Timer]:
    return MachineAdapter(machine).commands.timers


def with_timer(query: Any, command: Any) -> oarlock.StateMachine:
    query.__name__, command.__name__ = "when", "ring"
    methods = {"when": oarlock.query(query), "ring": oarlock.command(at=query)(command)}
    return type("Clock", (oarlock.StateMachine,), methods)()


def annotated(returned: Any, taken: Any) -> oarlock.StateMachine:
    query, command = lambda self: None, lambda self, now: None
    query.__annotations__, command.__annotations__ = {"return": returned}, {"now": taken}
    return with_timer(query, command)


def test_parts_at_any_depth_have_timers() -> None:
    assert sorted(each.name for each in timers(Stove())) == ["pot.egg.ring", "ring"]


def test_a_subclass_can_override_both_methods() -> None:
    class Soft(Egg):
        @oarlock.query
        def when(self) -> float | None:
            return 3.0

        @oarlock.command
        def ring(self, now: float, loudly: bool = False) -> None: ...

    [timer] = timers(Soft())
    assert (timer.query, timer.command.names) == (Soft.when, ["now", "loudly"])


@pytest.mark.parametrize("at", ["when", 5.0, lambda self: 5.0, Egg.ring])
def test_at_takes_only_a_query(at: Any) -> None:
    with pytest.raises(UsageError, match=r"mark it with @oarlock\.query"):
        oarlock.command(at=at)


def test_an_override_that_is_no_query_is_refused_even_in_a_part_of_a_part() -> None:
    class Raw(Egg):
        def when(self) -> float | None:
            return None

    stove = Stove()
    stove.pot.egg = Raw()
    for machine in (Raw(), stove):
        with pytest.raises(UsageError, match="has no such query"):
            timers(machine)


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (with_timer(lambda self, key: None, lambda self, now: None), "must need no argument"),
        (with_timer(lambda self: None, lambda self: None), "gets one argument"),
        (with_timer(lambda self: None, lambda self, now, key: None), "gets one argument"),
        (annotated(datetime | None, float), "parameter now with datetime"),
        (annotated(float, datetime), "parameter now with float"),
        (annotated(int, int), "parameter now with float"),
        (annotated(date | None, date), "cannot return a date"),
    ],
)
def test_methods_that_do_not_fit_together_are_refused(machine: Any, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        timers(machine)


@pytest.mark.parametrize(
    ("returned", "taken"),
    [(int | None, float), (Any, float), (datetime, pydantic.AwareDatetime), (float, Any), (None, float)],
)
def test_annotations_that_may_fit_are_accepted(returned: Any, taken: Any) -> None:
    assert timers(annotated(returned, taken))


def test_a_deadline_is_a_number_or_an_aware_datetime() -> None:
    [timer] = timers(Egg())
    results = None, math.inf, 3, datetime.fromtimestamp(7, UTC)
    assert [*map(timer.deadline_in, results)] == [None, None, Deadline(3.0, False), Deadline(7.0, True)]
    for result in (math.nan, True, "3", datetime.fromisoformat("2030-01-01"), date(2030, 1, 1)):
        with pytest.raises(UsageError, match="a datetime with a time zone, or None"):
            timer.deadline_in(result)
