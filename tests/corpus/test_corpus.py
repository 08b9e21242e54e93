"""A logged command does what it did in the release that logged it. `record.py` has recorded the logs."""

from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any

import pytest

from oarlock.machine.declare import level_of
from oarlock.machine.values.calls import decode_call
from tests.corpus.replay import DIRECTORY, SUFFIX, Member, Step, difference, load, named_machine

LOGS = sorted(DIRECTORY.glob(f"*/*{SUFFIX}"))
SMALL = [path for path in LOGS if not path.name.startswith("large")]
LARGE = [path for path in LOGS if path not in SMALL]
NOT_RELEASED: set[str] = set()
"""The methods that were added after the last recorded release."""
RESTART_STEPS = 40


def label(path: Path) -> str:
    return f"{path.parent.name}/{path.name.removesuffix(SUFFIX)}"


def first_difference(steps: list[Step]) -> str | None:
    member = Member()
    for step in steps:
        index = member.adapter.applied_index + 1
        if found := difference(step, index, member.run(step.calls, step.time, step.is_query)):
            return found
    return None


@pytest.mark.promise
@pytest.mark.slow
@pytest.mark.parametrize("path", SMALL, ids=label)
def test_a_log_gives_the_recorded_results_sizes_checksums_and_snapshots(path: Path) -> None:
    found = first_difference(load(path))
    assert found is None, found


@pytest.mark.slow
@pytest.mark.parametrize("path", LARGE, ids=label)
def test_the_limits_that_need_much_data_are_where_they_were(path: Path) -> None:
    found = first_difference(load(path))
    assert found is None, found


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("path", SMALL, ids=label)
def test_a_follower_that_restarts_from_snapshots_reaches_the_recorded_states(path: Path) -> None:
    """A follower encodes no results, so it takes other paths through the dispatcher."""
    member = Member()
    for number, step in enumerate(each for each in load(path) if not each.is_query):
        if number % RESTART_STEPS == RESTART_STEPS - 1:
            member = member.restarted()
        index = member.adapter.applied_index + 1
        member.apply(step.calls, step.time, is_leader=False)
        found = difference(step, index, member.see(step.seen.results, len(step.calls)))
        assert found is None, found


@pytest.mark.parametrize("level", [2, 3, 4, 5])
def test_every_named_method_succeeds_in_a_log_of_each_level_that_has_it(level: int) -> None:
    commands = Member().adapter.commands
    methods = {name for name in (*commands.by_name, *commands.queries) if not name.startswith("oarlock/")}
    expected = {name for name in methods - NOT_RELEASED if level_of(getattr(named_machine(), name)) <= level}
    succeeded = {
        decode_call(call).name
        for path in SMALL
        for step in load(path)
        for call, result in zip(step.calls, step.seen.results, strict=True)
        if step.level == level and isinstance(result, bytes)
    }
    assert len(expected) > 50
    assert expected - succeeded == set()


def other_result(method: Callable[..., Any], machine: Any, *arguments: Any) -> Any:
    return method(machine, *arguments) + 1


def other_error(method: Callable[..., Any], machine: Any, *arguments: Any) -> Any:
    try:
        return method(machine, *arguments)
    except OverflowError:
        raise OverflowError("too large") from None


def other_ttl(method: Callable[..., Any], machine: Any, *arguments: Any) -> Any:
    return method(machine, *arguments[:3], *(each and each + 0.001 for each in arguments[3:]))


def other_size(method: Callable[..., Any], machine: Any, *arguments: Any) -> Any:
    machine.limit(machine.__oarlock_size__()[1] + 1)
    return method(machine, *arguments)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "said"),
    [
        (other_result, "counter_add('c', 'a'): the result was 1, and is now 2"),
        (other_error, "counter_add('c', 'large', 1): the result was CommandFailed: OverflowError: the"),
        (other_ttl, "counter_add('c', 'b', 5, 2.0): `state` was"),
        (other_size, "counter_add('c', 'a'): `size` was"),
    ],
)
def test_the_replay_names_the_first_entry_whose_effect_has_changed(
    change: Callable[..., Any], said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    method = named_machine().counter_add

    @wraps(method)
    def changed(machine: Any, *arguments: Any) -> Any:
        return change(method, machine, *arguments)

    monkeypatch.setattr(named_machine(), "counter_add", changed)
    found = first_difference(load(DIRECTORY / "0.4" / f"level-3{SUFFIX}"))
    assert found is not None
    assert found.startswith("entry ")
    assert said in found
