"""The storm finds and explains mistakes in state machines, and accepts correct ones."""

import asyncio
import random
import re
import time
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.sim import StormFailed, storm
from tests.sim import storm_machines as machines

ONE: dict[str, Any] = {"seeds": [5], "seconds": 1.5, "members": 3, "fresh_processes": False}
"""Arguments of a small, fast storm."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [{}, {"sessions": False}, {"members": 1}, {"members": 5, "faults": ["kill", "power"]}],
    ids=["plain", "without-sessions", "alone", "five"],
)
def test_a_correct_machine_passes(options: dict[str, Any]) -> None:
    done = storm(machines.Counter, **{**ONE, **options})
    assert done.commands > 5
    assert done.calls > done.commands / 2
    assert "Counter passed seed 5" in str(done)


@pytest.mark.slow
@pytest.mark.parametrize("faults", [["kill", "isolate"], []], ids=str)
def test_only_the_chosen_faults_happen(faults: list[str]) -> None:
    seen = set()
    for seed in range(10):
        with pytest.raises(StormFailed) as caught:
            storm(machines.Dice, faults=faults, **{**ONE, "seeds": [seed], "seconds": 4.0})
        seen |= set(str(caught.value).partition("faults: ")[2].partition(".\n")[0].split(", "))
    assert seen <= {*faults, "none"}
    assert seen & {*faults} or not faults


@pytest.mark.slow
def test_a_correct_machine_passes_in_fresh_processes() -> None:
    done = storm(machines.Names, seeds=2, first_seed=5, seconds=1.0, members=3)
    assert done.seeds == (5, 6)
    assert done.fresh_processes


@pytest.mark.slow
def test_a_correct_machine_without_snapshots_passes() -> None:
    done = storm(machines.Unstored, **{**ONE, "fresh_processes": True})
    assert "order of sets" not in str(done)


@pytest.mark.promise
@pytest.mark.parametrize(
    ("machine", "hint"),
    [
        (machines.Clock, "the clock"),
        (machines.TakenClock, "the clock"),
        (machines.Monotonic, "the clock"),
        (machines.Today, "the clock"),
        (machines.Now, "the clock"),
        (machines.Dice, "random numbers"),
        (machines.Identity, "id()"),
        (machines.Address, ""),
        (machines.Uuid, "uuid.uuid4()"),
        (machines.Secret, ""),
        (machines.Process, "os.getpid()"),
        (machines.Global, ""),
        (machines.ClassAttribute, ""),
    ],
    ids=lambda value: value.__name__ if isinstance(value, type) else value.split(".")[0],
)
def test_a_machine_that_uses_more_than_its_state_and_arguments_is_found_at_its_first_command(
    machine: type[oarlock.StateMachine], hint: str
) -> None:
    with pytest.raises(StormFailed) as caught:
        storm(machine, **ONE)
    text = str(caught.value)
    assert f"{machine.__name__} is not deterministic: its replicas differ after command 1, act(" in text
    assert len(re.findall(r"^    n\d: ", text, re.MULTILINE)) == 2
    assert "seeds=[5]" in text
    if hint:
        assert f"during the command, it used: {hint}" in text


def test_a_default_argument_that_is_changed_is_found() -> None:
    with pytest.raises(StormFailed, match="DefaultArgument is not deterministic: its replicas differ"):
        storm(machines.DefaultArgument, **ONE)


@pytest.mark.slow
def test_a_state_restored_with_another_type_is_found() -> None:
    with pytest.raises(StormFailed, match="tuple would become list: annotate it as tuple"):
        storm(machines.ForgetsATuple, **ONE)


@pytest.mark.processes
@pytest.mark.parametrize("machine", [machines.DictFromASet, machines.HashOfAText])
def test_dependence_on_a_hash_is_found_in_a_fresh_process(machine: type[oarlock.StateMachine]) -> None:
    with pytest.raises(StormFailed) as caught:
        storm(machine, **{**ONE, "fresh_processes": True, "commands": [machines.Names.join, *_own(machine)]})
    text = str(caught.value)
    assert f"{machine.__name__} is not " in text
    assert "differ" in text or "another process gets a different result from command" in text
    assert "the order of a set" in text


def _own(machine: type) -> list[Any]:
    return [value for value in vars(machine).values() if hasattr(value, "__oarlock_kind__")]


@pytest.mark.processes
def test_a_set_that_is_iterated_over_is_found_and_the_command_is_named() -> None:
    """The strings come from one command, so their order differs regardless of earlier commands."""
    with pytest.raises(StormFailed) as caught:
        storm(
            machines.FirstOfASet,
            commands=[machines.FirstOfASet.join, machines.FirstOfASet.first],
            **{**ONE, "fresh_processes": True},
        )
    text = str(caught.value)
    assert ", first(), at log index " in text
    assert "result:" in text


@pytest.mark.slow
def test_a_field_that_snapshot_omits_is_found() -> None:
    with pytest.raises(StormFailed) as caught:
        storm(machines.Forgetful, **ONE)
    assert "snapshot" in str(caught.value)
    assert "restored" in str(caught.value)


@pytest.mark.slow
def test_a_restore_that_changes_the_state_is_found() -> None:
    with pytest.raises(StormFailed, match=r"(?s)Crooked.*restored|Crooked.restore does not restore"):
        storm(machines.Crooked, **ONE)


class Logins(oarlock.StateMachine):
    tokens: Dict[int, int]
    refused: int = 0

    def __init__(self) -> None:
        self.tokens = Dict[int, int]()

    @oarlock.command
    def log_in(self, user: int) -> None:
        self.tokens.set(user, 1, ttl=0.01)

    @oarlock.command
    def refuse(self) -> None:
        raise PermissionError("no")


class CountedLogins(Logins):
    @oarlock.command
    def refuse(self) -> None:
        self.refused += 1
        raise PermissionError("no")


@pytest.mark.slow
def test_a_command_that_raises_is_blamed_for_its_own_changes_but_not_for_keys_that_expire() -> None:
    assert storm(Logins, **ONE).commands > 5
    with pytest.raises(StormFailed, match=r"after it had changed the state\s+state\['refused'\]"):
        storm(CountedLogins, **ONE)


def test_a_query_that_changes_the_state_is_found() -> None:
    with pytest.raises(StormFailed, match=r"(?s)the query Nosy.read\(\) changed the state.*before, .* after"):
        storm(machines.Nosy, **ONE)


@pytest.mark.slow
def test_a_query_whose_answer_the_machine_never_gives_is_found() -> None:
    with pytest.raises(StormFailed, match=r"the query read\(\) was answered on n\d with 17\d+, which the"):
        storm(machines.Moody, **ONE)


def test_a_failed_check_is_reported_with_the_command_and_the_state() -> None:
    def few(machine: machines.Counter) -> None:
        assert machine.value < 8, f"{machine.value} is too much"

    with pytest.raises(StormFailed) as caught:
        storm(machines.Counter, check=few, commands=[(machines.Counter.add, lambda random: 5)], **ONE)
    text = str(caught.value)
    assert "the check does not hold after command 2, add(5), at log index" in text
    assert "10 is too much" in text
    assert "whose state is then 10" in text
    assert "add(5)" in text.partition("The last events")[2]


def test_a_check_that_raises_is_reported_with_its_line() -> None:
    def check(machine: Any) -> None:
        raise ValueError("never")

    with pytest.raises(StormFailed) as caught:
        storm(machines.Counter, check=check, **ONE)
    response = str(caught.value)
    assert "after command 0, and a client opened its session, at log index" in response
    assert "ValueError: never" in response
    assert re.search(r'test_storm\.py, line \d+: raise ValueError\("never"\)', response)


def test_a_seed_repeats_its_run_even_if_the_machine_uses_the_clock() -> None:
    texts = []
    for _ in range(2):
        with pytest.raises(StormFailed) as caught:
            storm(machines.Clock, **ONE)
        texts.append(str(caught.value))
    assert texts[0] == texts[1]


@pytest.mark.slow
def test_operations_are_drawn_by_the_users_own_function() -> None:
    seen: list[int] = []

    def remember(machine: machines.Counter) -> None:
        seen.append(machine.value)

    storm(machines.Counter, operations=lambda random: (machines.Counter.add, 7), check=remember, **ONE)
    assert {value % 7 for value in seen} == {0}


@pytest.mark.slow
def test_a_class_made_inside_a_function_is_tested_without_fresh_processes() -> None:
    class Local(machines.Counter):
        pass

    done = storm(Local, seeds=[5], seconds=0.5, members=3)
    assert not done.fresh_processes
    assert "the order of sets is not checked" in str(done)
    with pytest.raises(oarlock.UsageError, match="a fresh process cannot import"):
        storm(Local, seeds=[5], fresh_processes=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"members": 9}, "members must be 1 to 7, not 9"),
        ({"seconds": 0}, "seconds must be a positive number"),
        ({"seeds": []}, "at least one seed"),
        ({"seeds": [1], "first_seed": 1}, "first_seed needs a number"),
        ({"faults": ["rain"]}, "there is no fault 'rain'; there are kill, power"),
        ({"operations": lambda random: 5}, "operations returned 5: return a tuple"),
        ({"operations": lambda random: 1 / 0}, "drawing an operation failed: ZeroDivisionError"),
        ({"operations": lambda random: 5, "commands": []}, "not both"),
        ({"commands": []}, "has no command to test"),
        ({"commands": [machines.Counter.read]}, "Counter.read is not a command"),
        ({"commands": [(machines.Counter.add, lambda random: (1, 2))]}, "does not take"),
        ({"commands": [(machines.Counter.add, lambda random: "x")]}, "argument amount does not match"),
    ],
)
def test_wrong_arguments_are_reported_in_one_line(options: dict[str, Any], message: str) -> None:
    with pytest.raises(oarlock.UsageError) as caught:
        storm(machines.Counter, **{**ONE, **options})
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("machine", [machines.Counter(), int, 7], ids=["object", "int", "number"])
def test_an_object_that_is_not_a_state_machine_class_is_refused(machine: Any) -> None:
    with pytest.raises(oarlock.UsageError, match="give storm a class of state machines"):
        storm(machine, **ONE)


def test_a_command_with_endless_recursion_is_reported() -> None:
    with pytest.raises(StormFailed, match=r"dig\(\) raised RecursionError: it stops every member"):
        storm(machines.Endless, **ONE)


def test_a_command_that_ends_the_process_is_reported() -> None:
    with pytest.raises(StormFailed, match=r"leave\(\) raised SystemExit: it stops every member"):
        storm(machines.Leaver, **ONE)


async def test_storm_can_be_called_in_an_async_test() -> None:
    loop = asyncio.get_running_loop()
    assert storm(machines.Counter, **{**ONE, "seconds": 0.3}).commands
    await asyncio.sleep(0)
    assert asyncio.get_running_loop() is loop


def test_a_result_that_does_not_fit_its_annotation_is_reported() -> None:
    with pytest.raises(oarlock.UsageError, match="act ran, but its result cannot be returned"):
        storm(machines.Unfit, **ONE)


@pytest.mark.slow
def test_the_clock_and_the_random_numbers_are_restored_after_a_storm() -> None:
    random.seed(17)
    state = random.getstate()
    real = time.time, random.random
    storm(machines.Counter, **{**ONE, "seconds": 0.3})
    assert random.getstate() == state
    assert (time.time, random.random) == real
    assert taken_elsewhere() is machines.taken_time


def taken_elsewhere() -> Any:
    return time.time
