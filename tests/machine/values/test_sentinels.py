"""A sentinel cannot be stored, and each refusal names the way out."""

from dataclasses import dataclass
from typing import Any

import pytest

import oarlock
from oarlock.machine.values.calls import decode_call, spec_of

MISSING: Any = sentinel("MISSING")  # noqa: F821


@dataclass
class Missing: ...


class People(oarlock.StateMachine):
    @oarlock.command
    def update(self, name: str = MISSING, age: int = MISSING) -> None: ...

    @oarlock.command
    def rename(self, name: str = None, age: int = 0) -> None: ...  # noqa: RUF013

    @oarlock.command
    def add(self, name: str = "", age: int = 0, town: str = "Ulm", note: str = MISSING) -> None: ...

    @oarlock.command
    def either(self, age: int | MISSING = MISSING) -> None: ...

    @oarlock.command
    def cured(self, name: str | Missing | None = Missing(), age: int | None = None) -> None: ...  # noqa: B008


def stored(method: Any, **arguments: Any) -> list[Any]:
    spec = spec_of(method, People())
    return spec.arguments_of(decode_call(spec.encode("", (), arguments)))


def test_a_sentinel_in_an_annotation_is_refused_with_a_way_out_that_works() -> None:
    with pytest.raises(oarlock.UsageError, match="For a sentinel, use None, or an empty dataclass"):
        stored(People.either)
    assert stored(People.cured, age=3) == [Missing(), 3]


@pytest.mark.parametrize("method", [People.update, People.rename])
def test_a_skipped_default_that_cannot_be_stored_is_refused_with_a_way_out(method: Any) -> None:
    with pytest.raises(
        oarlock.UsageError, match=r"passes age also stores the default of name.*pass name too"
    ):
        stored(method, age=3)
    assert stored(method, name="Ann") == ["Ann"]


def test_such_a_default_after_the_last_argument_is_left_to_the_method() -> None:
    assert stored(People.add, age=3) == ["", 3, "Ulm"]
