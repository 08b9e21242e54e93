"""A UUID skips the round trip of an argument, which must not change the call."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

import pytest

import oarlock
from oarlock.machine.values.calls import prepare_query, spec_of

KEY = UUID(int=7)


@dataclass
class Item:
    name: str


class Index(oarlock.StateMachine):
    @oarlock.query
    def find(self, key: UUID) -> UUID:
        return key

    @oarlock.query
    def changed(self, key: UUID, version: int = 1) -> datetime | None:
        return None

    @oarlock.command
    def put(self, key: UUID, item: Item | None) -> None:
        pass


@pytest.mark.parametrize(("method", "others"), [(Index.find, []), (Index.changed, []), (Index.put, [None])])
def test_the_call_has_the_same_bytes_as_after_the_round_trip(method: Any, others: Any) -> None:
    spec, args = spec_of(method, Index()), (KEY, *others)
    passed = [spec._gates[0].pass_exact(KEY), *spec._pass(args)[1:]]
    assert spec.encode("", args, {}) == spec._encode_passed(method.__name__, args, passed)


def test_other_values_are_still_checked() -> None:
    assert prepare_query(Index(), Index.find, (KEY,), {})() == KEY
    with pytest.raises(oarlock.UsageError, match="argument key"):
        prepare_query(Index(), Index.find, (7,), {})
