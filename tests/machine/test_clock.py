"""`oarlock.now()` gives a command the time of its log entry."""

import contextvars

import pytest
from pydantic import BaseModel, field_validator

import oarlock
from oarlock.errors import CommandFailed, UsageError
from oarlock.machine import Command, StateMachine, at
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import Call, decode_call, encode_call, encode_decoded, run_query


class Diary(StateMachine):
    def __init__(self) -> None:
        self.times: list[float] = []
        self.contexts: list[contextvars.Context] = []

    @oarlock.command
    def note(self) -> float:
        self.times.append(oarlock.now())
        self.contexts.append(contextvars.copy_context())
        return self.times[-1]

    @oarlock.command
    def cheat(self) -> float:
        with at(99):
            return oarlock.now()

    @oarlock.query
    def ask(self) -> float:
        return oarlock.now()


def commands(*times: int, function: object = Diary.note) -> list[Command]:
    data = encode_call(function, (), {})
    return [Command(index, 1, data, request=True, time=time) for index, time in enumerate(times, 1)]


def test_a_command_sees_the_time_of_its_entry_on_every_member_and_again_after_a_restart() -> None:
    batches = [commands(1500, 1500, 2001), commands(1500, 1500, 2001)]
    assert MachineAdapter(Diary()).apply(batches[0], 3) == [1.5, 1.5, 2.001]
    one_by_one = MachineAdapter(Diary())
    assert [one_by_one.apply([each], each.index)[0] for each in batches[1]] == [1.5, 1.5, 2.001]


class Offer(BaseModel):
    expires: float

    @field_validator("expires")
    @classmethod
    def check_expiry(cls, expires: float) -> float:
        VALIDATED_AT.append(oarlock.now())
        return expires


VALIDATED_AT: list[float] = []


class Market(StateMachine):
    @oarlock.command
    def post(self, offer: Offer) -> None: ...


@pytest.mark.parametrize("observed", [False, True])
def test_the_clock_is_set_before_the_arguments_of_a_command_are_decoded(observed: bool) -> None:
    """Members with and without an observer take different paths, on which validators must agree."""
    with at(0):
        call = decode_call(encode_call(Market.post, (Offer(expires=9),), {}))
    data = encode_decoded(Call(call.name, call.arguments))  # without `defaults`, so that it can be inlined
    adapter = MachineAdapter(Market())
    if observed:
        adapter.watch(lambda name, arguments: None)
    VALIDATED_AT.clear()
    adapter.apply([Command(index, 1, data, request=True, time=1000 * index) for index in (1, 2, 3)], 3)
    assert VALIDATED_AT == [1.0, 2.0, 3.0]


def test_there_is_no_time_outside_a_command() -> None:
    with pytest.raises(UsageError, match="no command is running"):
        oarlock.now()
    with pytest.raises(UsageError, match="no command is running"):
        run_query(Diary(), Diary.ask, (), {})


def test_a_task_that_a_command_started_has_no_time_after_it() -> None:
    diary = Diary()
    MachineAdapter(diary).apply(commands(5), 1)
    with pytest.raises(UsageError, match="no command is running"):
        diary.contexts[0].run(oarlock.now)


def test_a_unit_test_sets_the_time_but_a_command_cannot() -> None:
    diary = Diary()
    with at(2.5):
        assert diary.note() == 2.5
    with pytest.raises(UsageError):
        diary.note()
    [result] = MachineAdapter(Diary()).apply(commands(5, function=Diary.cheat), 1)
    assert isinstance(result, CommandFailed)
    assert "cannot change its time" in str(result)
