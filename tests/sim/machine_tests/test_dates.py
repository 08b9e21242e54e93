"""Under `storm`, `date` and `datetime` are the real types, and only their clock is fake."""

# No `from __future__ import annotations`: these tests need annotations that Python evaluates lazily.

import re
import sys
from datetime import UTC, date, datetime
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict, Queue
from oarlock.sim import StormFailed, storm
from oarlock.sim.machine_tests.fake_environment import FakeEnvironment

BRIEFLY: dict[str, Any] = {"seeds": [1], "members": 3, "seconds": 1.5, "fresh_processes": False}
GUIDE = Path(__file__).parents[3] / "docs/guide/library/timers.md"


def environment() -> FakeEnvironment:
    return FakeEnvironment(1, lambda: 5.0, (__name__,))


def test_a_date_has_exactly_the_type_that_the_user_names() -> None:
    with environment().entered():
        assert type(date(2026, 1, 1)) is type(date.today()) is date
        assert type(datetime.now()) is type(datetime.today()) is datetime
        assert issubclass(datetime, date)


def test_an_annotation_that_is_first_evaluated_inside_has_the_real_types() -> None:
    class Visit:
        day: date
        times: list[datetime]

    with environment().entered():
        inside = Visit.__annotations__
    assert inside == {"day": date, "times": list[datetime]}


def test_a_subclass_has_the_fake_clock_only_inside() -> None:
    class Moment(datetime):
        pass

    for _ in range(3):  # Each lookup fills Python's caches for the next.
        assert Moment.now().year == datetime.now().year == date.today().year > 2023
        with environment().entered():
            assert Moment.now().year == datetime.now().year == date.today().year == 2023
            assert type(Moment.now(tz=UTC)) is Moment


class Diary(oarlock.StateMachine):
    days: Queue[date]
    times: Queue[datetime]
    nested: Dict[str, list[date]]
    written: int

    def __init__(self) -> None:
        self.days = Queue[date]()
        self.times = Queue[datetime]()
        self.nested = Dict[str, list[date]]()
        self.written = 0

    @oarlock.command
    def add_day(self, day: date) -> None:
        self.days.put(day)
        self.written += 1

    @oarlock.command
    def add_time(self, time: datetime) -> None:
        self.times.put(time)
        self.written += 1

    @oarlock.command
    def add_nested(self, day: date) -> None:
        self.nested.set("days", [day])
        self.written += 1


@pytest.mark.slow
@pytest.mark.parametrize("command", [Diary.add_day, Diary.add_time, Diary.add_nested])
def test_a_part_with_dates_as_type_arguments_accepts_them(command: Any) -> None:
    written: set[int] = set()
    storm(Diary, commands=[command], check=lambda diary: written.add(diary.written), **BRIEFLY)
    assert max(written) > 0


class Careless(Diary):
    @oarlock.command
    def add_today(self) -> None:
        self.days.put(date.today())

    @oarlock.command
    def add_now(self) -> None:
        self.times.put(datetime.now(UTC))


@pytest.mark.slow
@pytest.mark.parametrize("command", [Careless.add_today, Careless.add_now])
def test_a_command_that_puts_the_present_into_a_part_is_found(command: Any) -> None:
    with pytest.raises(StormFailed, match="the clock"):
        storm(Careless, commands=[command], **BRIEFLY)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Registry", "Reports"])
def test_the_classes_of_the_guide_to_timers_pass(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("timers_guide")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec("\n".join(re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)), vars(module))
    storm(getattr(module, name), **BRIEFLY)
