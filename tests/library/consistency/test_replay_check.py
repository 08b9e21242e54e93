"""A member refuses a replay of unchanged code that contradicts an answer, unless that has an excuse."""

import os
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from time import monotonic_ns as ticks
from typing import Any

import pytest

import oarlock
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.levels import LEVEL
from oarlock.machine.snapshots.state_sums import LIVE
from oarlock.machine.values.calls import encode_call


@dataclass
class Receipt:
    stamp: str
    fee: int = 0


@dataclass
class Label:
    tags: tuple[str, ...] | None


@dataclass
class Parcel:
    tags: tuple[str, ...] = ()


class Stopwatch:
    def __init__(self) -> None:
        self.began = time.perf_counter()


def timed(method: Any) -> Any:
    @wraps(method)
    def wrapper(self: Any) -> Any:
        ticks()
        return method(self)

    return wrapper


class Desk(oarlock.StateMachine):
    last: str = ""

    def __init__(self) -> None:
        self.clock = time.monotonic

    def _stamp(self) -> str:
        self.last = os.environ["STAMP"]
        return self.last

    @oarlock.command
    def text(self) -> str:
        return self._stamp()

    @oarlock.command
    def untyped(self) -> Any:
        return {"stamp": self._stamp()}

    @oarlock.command
    def record(self) -> Receipt:
        return Receipt(self._stamp())

    def _two(self) -> float:
        return 2 if self._stamp() == "first" else 2.0  # as in an attribute that a snapshot has restored

    @oarlock.command
    def untyped_number(self) -> dict[str, Any]:
        return {"total": self._two()}

    @oarlock.command
    def any_number(self) -> int | float:
        return self._two()

    @oarlock.command
    def with_float(self) -> dict[str, str | float]:
        return {"stamp": self._stamp(), "total": 2.0}

    @oarlock.command
    def fails_at_first(self) -> list[str]:
        if self._stamp() == "first":
            raise ValueError("too early")
        return [self.last]

    @oarlock.command
    def fails_later(self) -> list[str]:
        if self._stamp() != "first":
            raise ValueError("too late")
        return [self.last]

    @oarlock.command
    def listed(self) -> list[str]:
        return [self._stamp()]

    @oarlock.command
    def nested(self) -> dict[int, Label]:
        return {1: Label((self._stamp(),))}

    @oarlock.command
    def with_default(self) -> Parcel:
        return Parcel((self._stamp(),))

    @oarlock.command(unsafe_skip_determinism_check=True)
    def exempt(self) -> str:
        return self._stamp()

    @oarlock.command
    def with_helper(self) -> str:
        Stopwatch()
        return self._stamp()

    @oarlock.command
    def with_attribute(self) -> str:
        self.clock()
        return self._stamp()

    @oarlock.command
    @timed
    def with_decorator(self) -> str:
        return self._stamp()

    @oarlock.command
    def silent(self) -> None:
        self._stamp()

    @oarlock.command
    def clear(self) -> None:
        self.last = ""


class EditedDesk(Desk):
    @oarlock.command
    def silent(self) -> None:
        self.last = "edited"


SUM = "a checksum of the state"
ENABLE = "the first feature level"
Step = Callable[..., Any] | str


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., CheckedMachine]:
    """A function that applies a log. The first run records, and all later ones replay with another stamp."""
    stamps = iter(["first"])

    def apply(*steps: Step, kind: type[Desk] = Desk) -> CheckedMachine:
        monkeypatch.setenv("STAMP", next(stamps, "later"))
        with closing(CheckedMachine(MachineAdapter(kind()), tmp_path)) as checked:
            checked.apply([], 1)
            for step in steps:
                index = checked.applied_index
                if step is SUM:
                    checked.record(index, state_sums(checked.adapter))
                else:
                    data = encode_call(step, (), {}) if callable(step) else encode_enable(LEVEL)
                    checked.apply([Command(index + 1, 1, data)], index + 1)
        return checked

    return apply


@pytest.mark.slow
@pytest.mark.parametrize("after", [(), (SUM,)])
@pytest.mark.parametrize("name", ["text", "untyped", "record", "with_float", "fails_at_first", "fails_later"])
def test_another_result_is_refused_at_every_start(run, tmp_path: Path, name: str, after: tuple[str]) -> None:
    log = ENABLE, getattr(Desk, name), *after
    run(*log)
    for _ in range(2):
        with pytest.raises(oarlock.IncompatibleCode, match=f"{name} at index 3 .* unchanged") as refused:
            run(*log)
    assert f"remove {tmp_path / 'checksums'}" in str(refused.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "listed",
        "nested",
        "with_default",
        "exempt",
        "with_helper",
        "with_attribute",
        "with_decorator",
        "silent",
    ],
)
def test_a_difference_with_an_excuse_is_only_reported(run, name: str) -> None:
    log = ENABLE, getattr(Desk, name), SUM
    run(*log)
    assert "it is not deterministic" in run(*log).replay.problem


@pytest.mark.parametrize("name", ["untyped_number", "any_number"])
def test_an_equal_number_is_no_contradiction(run, name: str) -> None:
    run(ENABLE, getattr(Desk, name))
    assert run(ENABLE, getattr(Desk, name)).replay.is_acceptable


def test_an_excuse_hides_no_later_contradiction(run) -> None:
    log = ENABLE, Desk.listed, Desk.exempt, SUM, Desk.text, Desk.clear
    run(*log)
    with pytest.raises(oarlock.IncompatibleCode, match="text at index 5"):
        run(*log[:-1])  # It does not wait for the end of the replay.


def test_any_later_checksum_of_the_state_confirms_the_replay(run) -> None:
    log = ENABLE, Desk.text, SUM, Desk.clear, SUM
    run(*log)
    assert not run(*log[:2]).replay.is_acceptable
    assert run(*log).replay.is_acceptable


def test_the_calls_after_a_replay_are_not_observed(run) -> None:
    run(ENABLE, Desk.clear, Desk.clear)
    assert "add" in vars(run(ENABLE, Desk.clear).adapter.fingerprints)
    assert "add" not in vars(run(ENABLE, Desk.clear, Desk.clear).adapter.fingerprints)


@pytest.mark.parametrize("later", [(), (SUM,)])
def test_a_checksum_from_the_first_start_excuses_no_edit(run, later: tuple[str]) -> None:
    assert LIVE in state_sums(MachineAdapter(Desk()))
    log = SUM, ENABLE, *later, Desk.silent
    run(*log)
    with pytest.raises(oarlock.IncompatibleCode, match="the code of silent has changed"):
        run(*log, kind=EditedDesk)
