"""A command without a result is refused if its record's random default has made the states differ."""

import time
from dataclasses import dataclass, field
from uuid import uuid4

import pydantic
import pytest

import oarlock
from oarlock.library.consistency.blame import Blame
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.snapshots.state_sums import parse_sums
from oarlock.machine.values.calls import encode_call


class Visit(pydantic.BaseModel):
    who: str
    code: str = pydantic.Field(default_factory=lambda: uuid4().hex)
    took: int = 0


@dataclass
class Call:
    who: str
    at: int = field(default_factory=time.perf_counter_ns)


class Clinic(oarlock.StateMachine):
    visits: dict[str, Visit]
    calls: list[Call]

    def __init__(self) -> None:
        self.visits, self.calls = {}, []

    @oarlock.command
    def book(self, form: dict[str, str]) -> None:
        self.visits[form["who"]] = Visit(**form)

    @oarlock.command
    def validate(self, form: dict[str, str]) -> None:
        self.visits[form["who"]] = Visit.model_validate(form)

    @oarlock.command
    def cancel(self, form: dict[str, str]) -> None:
        self.visits = {who: each for who, each in self.visits.items() if each.code != form["who"]}

    @oarlock.command(unsafe_skip_determinism_check=True)
    def exempt(self, form: dict[str, str]) -> None:
        self.visits[form["who"]] = Visit(**form)

    @oarlock.command
    def measured(self, form: dict[str, str]) -> None:
        self.visits[form["who"]] = Visit(**form, code="given", took=time.perf_counter_ns())

    @oarlock.command
    def call(self, form: dict[str, str]) -> None:
        self.calls.append(Call(**form))

    @oarlock.command
    def recode(self, form: dict[str, str]) -> None:
        for each in self.visits.values():
            each.code = str(id(self))


class Seeded(Clinic):
    def __init__(self) -> None:
        self.visits, self.calls = {"first": Visit(who="first")}, []


class Touching(Clinic):
    @oarlock.query
    def touch(self, who: str) -> None:
        self.visits[who].code = uuid4().hex


class Upgraded(Clinic, version=2):
    @oarlock.upgrade(to=2)
    def add_first(self) -> None:
        self.visits["first"] = Visit(who="first")


def refusals_after(cls: type[Clinic], history: str) -> dict[str, str]:
    """Run commands on two members, and compare their states at each "?"."""
    own, other = MachineAdapter(cls()), MachineAdapter(cls())
    blame, differing = Blame(own), []
    for step in history.split():
        index = own.applied_index
        if step == "?":
            ours, theirs = (parse_sums(state_sums(each)) for each in (own, other))
            differing = [key for key in ours if ours[key] != theirs[key]]
            (blame.note_different_states if differing else blame.note_equal_states)(index)
        else:
            call = encode_call(getattr(cls, step), ({"who": f"p{index}"},), {})
            for each in (own, other):
                each.apply([Command(index + 1, 1, call)], index + 1)
    assert differing
    blame.refuse_cause(differing)
    return dict(own.commands.refused)


@pytest.mark.parametrize(
    ("history", "refused"),
    [("book ?", "book"), ("cancel ? validate ?", "validate"), ("cancel book cancel ? cancel ?", "book")],
)
def test_the_only_command_that_builds_the_record_is_refused(history: str, refused: str) -> None:
    [(name, refusal)] = refusals_after(Clinic, history).items()
    assert name == refused
    assert "the default of Visit.code" in refusal


@pytest.mark.parametrize(
    ("cls", "history"),
    [
        (Clinic, "measured ?"),
        (Clinic, "call ?"),
        (Clinic, "exempt ?"),
        (Clinic, "book validate ?"),
        (Clinic, "book recode ?"),
        (Clinic, "call ? book ?"),
        (Seeded, "book ?"),
        (Upgraded, "book ?"),
        (Touching, "book ?"),
    ],
)
def test_nothing_is_refused_if_the_difference_may_be_harmless_or_have_another_cause(cls, history) -> None:
    assert not refusals_after(cls, history)
