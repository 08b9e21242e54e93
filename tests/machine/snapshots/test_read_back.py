"""A snapshot is only written if it brings the state back, and equal states have equal checksums."""

import dataclasses
import json
import math
import threading
from collections import defaultdict
from decimal import Decimal
from typing import Any

import pytest

from oarlock import StateMachine, UsageError
from oarlock.batteries import Dict
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.snapshots.state_sums import comparable, parse_sums
from oarlock.machine.values.calls import DEPTH_MAX, encode_call


@dataclasses.dataclass
class User:
    name: str
    email: str = ""


def agree(*sums: dict[str, int]) -> bool:
    one, other = comparable(dict(enumerate(map(parse_sums, sums))), ordered=True).values()
    return bool(one) and one == other


def keeper(annotation: Any, initial: Any) -> Any:
    class Keeper(StateMachine):
        def __init__(self) -> None:
            self.state = initial

        def snapshot(self) -> Any:
            return self.state

        def restore(self, state: Any) -> None:
            self.state = state

    Keeper.restore.__annotations__ = {"state": annotation}
    return MachineAdapter(Keeper())


@pytest.mark.parametrize(
    ("annotation", "state", "message"),
    [
        (dict[str, int], {"ann": 1.5}, "Expected `int`, got `float`"),
        (dict[str, int], defaultdict(int, ann=1), "defaultdict would become dict"),
        (dict[str, dict[str, int]], {"ann": defaultdict(int)}, "defaultdict would become dict"),
        (Any, {"ann": (1, 2)}, "tuple would become list"),
        (Any, {"ann": Decimal(1)}, "Decimal would become str"),
    ],
)
def test_a_state_that_would_not_come_back_is_refused(annotation: Any, state: Any, message: str) -> None:
    adapter = keeper(annotation, {})
    adapter.machine.state = state
    with pytest.raises(CaptureFailed, match=message):
        adapter.capture()


@pytest.mark.parametrize(
    ("annotation", "state"),
    [
        (dict[str, float], {"ann": 0, "bob": math.nan}),
        (dict[str, Decimal], {"ann": 0}),
        (dict[str, set[str]], {"ann": set("abcdefgh")}),
        (dict[str, User], {"ann": User("ann")}),
    ],
)
def test_a_restored_state_has_the_same_checksum(annotation: Any, state: Any) -> None:
    one, other = keeper(annotation, {}), keeper(annotation, {})
    empty = state_sums(other)
    one.machine.state = state
    other.install(other.prepare(one.capture().chunks()), 1)
    assert agree(state_sums(one), state_sums(other))
    assert not agree(state_sums(one), empty)


def test_a_field_that_a_snapshot_omits_has_the_checksum_of_its_default() -> None:
    one, other = keeper(list[User], []), keeper(list[User], [])
    one.machine.state, other.machine.state = [User("ann")], [User("ann")]
    del other.machine.state[0].email
    assert agree(state_sums(one), state_sums(other))


class Tally(StateMachine):
    def __init__(self) -> None:
        self.counts: dict[str, int] = defaultdict(int)
        self.total = 0

    def snapshot(self) -> dict[str, int]:
        return dict(self.counts)

    def restore(self, counts: dict[str, int]) -> None:
        self.counts = defaultdict(int, counts)


def test_restore_decides_what_becomes_of_a_defaultdict() -> None:
    class Careless(Tally):
        def restore(self, counts: dict[str, int]) -> None:
            self.counts = counts

    MachineAdapter(Tally()).capture()
    with pytest.raises(CaptureFailed, match="attribute counts, defaultdict would become dict"):
        MachineAdapter(Careless()).capture()


def test_an_omitted_attribute_only_prevents_a_snapshot_that_is_not_needed() -> None:
    adapter = MachineAdapter(tally := Tally())
    adapter.capture(whole=True)
    tally.total = 5
    adapter.capture()
    with pytest.raises(CaptureFailed, match="attribute total"):
        adapter.capture(whole=True)


def test_a_lock_does_not_prevent_the_check_and_a_resource_prevents_the_last_snapshot() -> None:
    class Careless(Tally):
        def restore(self, counts: dict[str, int]) -> None:
            self.counts = counts

    locked, connected = Careless(), Tally()
    locked.lock = threading.Lock()
    connected.rows = (row for row in ())
    with pytest.raises(CaptureFailed, match="defaultdict would become dict"):
        MachineAdapter(locked).capture()
    MachineAdapter(connected).capture()
    with pytest.raises(CaptureFailed, match="cannot be copied"):
        MachineAdapter(connected).capture(whole=True)


@pytest.mark.parametrize("levels", [DEPTH_MAX, DEPTH_MAX + 1, 327, 900])
def test_a_value_is_stored_or_refused_at_any_depth(levels: int) -> None:
    adapter = MachineAdapter(documents := Dict[str, Any]())
    arguments = ("doc", json.loads("[" * levels + "]" * levels))
    if levels > DEPTH_MAX:
        with pytest.raises(UsageError, match="nested more than 200 levels"):
            encode_call(Dict.set, arguments, {}, documents)
        return
    assert adapter.apply([Command(1, 1, encode_call(Dict.set, arguments, {}, documents))], 1) == [None]
    capture = adapter.capture()
    assert documents["doc"] == arguments[1]
    assert adapter.prepare(capture.chunks()).state.items == [arguments]
    assert state_sums(adapter)
