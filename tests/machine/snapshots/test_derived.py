"""Snapshots that are derived from annotations, and the stored form of feature level 2."""

import enum
import json
import secrets
import threading
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from oarlock import StateMachine, UsageError, command
from oarlock.batteries import Dict, Parts
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import QueryClock
from oarlock.machine.encoding.details import Details
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.snapshots.state_sums import comparable, parse_sums
from oarlock.machine.snapshots.writer import WALKED_BYTES_MAX
from oarlock.machine.values.calls import decode_call, encode_call, encode_decoded
from tests.machine.snapshots.test_snapshot import apply, copied


def enabled(machine: Any) -> Any:
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(2)
    return adapter


class Kind(enum.Enum):
    CALL = enum.auto()


@dataclass
class Event:
    when: datetime
    kind: Kind = Kind.CALL


class Diary(StateMachine, caches=["memo", "wakeup"]):
    events: list[Event]
    latest: Event | None = None

    def __init__(self) -> None:
        self.events, self.counts = [], Dict[str, int]()
        self.memo, self.wakeup = {}, threading.Event()

    @command
    def add(self, event: Event) -> int:
        self.latest = event
        self.events.append(event)
        self.counts["all"] = len(self.events)
        return len(self.events)


EVENT = Event(datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Oslo"), fold=1))


def test_a_stored_snapshot_of_format_4_opens_whole() -> None:
    """The file never changes. It has an epoch, a session with one outcome, a schema and details."""
    adapter = MachineAdapter(diary := Diary())
    adapter.install(adapter.prepare([(Path(__file__).parents[1] / "format-4.snapshot").read_bytes()]), 3)
    assert (adapter.extensions.level, adapter.extensions.epoch.number) == (2, 1000)
    assert apply(adapter, encode_call(Diary.add, (EVENT,), {}, session=1002, serial=1, lowest=1)) == [1]
    assert (repr(diary.events), diary.counts.copy()) == (repr([EVENT]), {"all": 1})
    assert diary.latest is diary.events[0]


def test_a_snapshot_resets_what_it_lacks_and_the_caches() -> None:
    target = enabled(diary := Diary())
    apply(target, encode_call(Diary.add, (EVENT,), {}))
    diary.memo["a"], wakeup = 1, diary.wakeup
    copied(enabled(Diary()), target)
    assert (diary.events, diary.latest, len(diary.counts), diary.memo, diary.wakeup) == (
        [],
        None,
        0,
        {},
        wakeup,
    )


def test_a_derived_snapshot_never_omits_anything_and_waits_for_all_members() -> None:
    adapter = enabled(diary := Diary())
    diary.surprise = 1
    with pytest.raises(CaptureFailed, match="attribute surprise"):
        adapter.capture()
    with pytest.raises(CaptureFailed, match="needs a higher feature level"):
        MachineAdapter(Diary()).capture()


def test_a_class_whose_annotations_miss_its_state_keeps_its_log() -> None:
    class Partly(StateMachine):
        LIMIT: int = 5

        def __init__(self) -> None:
            self.count = 0

        @command
        def add(self) -> None:
            self.count += 1

    class InTheClass(StateMachine):
        items: list[int] = []  # noqa: RUF012

        @command
        def add(self) -> None:
            self.items.append(1)

    for make, reason in (
        (Partly, "count is neither annotated"),
        (InTheClass, "items belongs to the class"),
    ):
        adapter = MachineAdapter(make())
        assert not adapter.can_snapshot
        assert reason in adapter.backend.no_snapshots


def test_commands_reach_a_battery_that_restore_has_replaced() -> None:
    class Replacing(StateMachine):
        def __init__(self) -> None:
            self.restore({})

        def snapshot(self) -> dict[str, int]:
            return self.stock.copy()

        def restore(self, stock: dict[str, int]) -> None:
            self.stock = Dict[str, int]()
            self.stock.update(stock)

    source, target = enabled(Replacing()), enabled(machine := Replacing())
    source.machine.stock["oar"] = 1
    copied(source, target)
    apply(target, encode_call(Dict.set, ("sail", 2), {}, machine.stock, prefix="stock."))
    assert machine.snapshot() == {"oar": 1, "sail": 2}


def test_checksums_cover_an_attribute_that_one_member_has_never_set() -> None:
    one, other = enabled(Diary()), enabled(Diary())
    other.machine.latest = EVENT
    assert state_sums(one)["|latest"] != state_sums(other)["|latest"]


class Till(StateMachine):
    currency: str
    memo: dict[str, int]

    def __init__(self, currency: str = "EUR") -> None:
        self.currency, self.memo = currency, {}


def test_an_attribute_that_a_query_changes_is_named_and_not_compared() -> None:
    adapter = enabled(till := Till())
    assert "|memo" in state_sums(adapter)
    adapter.read(lambda: till.memo.setdefault("a", 1), QueryClock(0))
    assert "|memo" not in state_sums(adapter)
    assert "a query changes the attribute memo" in str(adapter.backend.surprises)


class WrittenTill(Till):
    def snapshot(self) -> tuple[str, dict[str, int]]:
        return self.currency, self.memo

    def restore(self, state: tuple[str, dict[str, int]]) -> None:
        self.currency, self.memo = state


class Store(Parts):
    def __init__(self) -> None:
        self.till = WrittenTill()


@pytest.mark.parametrize("size", [1, WALKED_BYTES_MAX])
@pytest.mark.parametrize("make", [Till, Store])
def test_a_query_causes_no_difference_in_a_large_state_or_a_part(make: type, size: int) -> None:
    def member() -> tuple[Any, Till]:
        adapter = enabled(machine := make())
        till = getattr(machine, "till", machine)
        till.currency = "x" * size
        return adapter, till

    (asked, till), (other, _) = member(), member()
    asked.read(lambda: till.memo.setdefault("a", 1), QueryClock(0))
    ours, theirs = comparable(
        {0: parse_sums(state_sums(asked)), 1: parse_sums(state_sums(other))}, ordered=False
    ).values()
    assert [key for key in ours if theirs.get(key, ours[key]) != ours[key]] == []
    assert "memo" in str(asked.backend.surprises)


def test_a_setting_that_a_snapshot_overrides_is_named_and_the_advice_works() -> None:
    class Declared(Till, caches=["currency"]):
        pass

    copied(enabled(Till()), adapter := enabled(till := Till("NOK")))
    assert till.currency == "EUR"  # the state may depend on it, as on a salt
    assert "currency has a new initial value" in str(adapter.backend.surprises)
    copied(adapter, enabled(till := Declared("NOK")))
    assert till.currency == "NOK"


def test_a_mutable_setting_that_a_snapshot_overrides_is_named_and_the_advice_works() -> None:
    class Rates(StateMachine):
        count: int = 0
        rates: dict[str, int]

        def __init__(self, rate: int) -> None:
            self.rates = {"EUR": rate}

    class Declared(Rates, caches=["rates"]):
        pass

    copied(enabled(Rates(1)), adapter := enabled(Rates(2)))
    assert "rates has a new initial value" in str(adapter.backend.surprises)
    copied(adapter, enabled(machine := Declared(2)))
    assert machine.rates == {"EUR": 2}


@dataclass
class Weight:
    grams: Any


def test_a_battery_sees_a_change_to_an_equal_value_of_another_type() -> None:
    class Scale(StateMachine):
        def __init__(self) -> None:
            self.weights = Dict[int, Weight]()

        @command
        def weigh(self) -> None:
            weight = self.weights[1] = Weight(2.0)
            weight.grams = round(weight.grams)

    apply(enabled(scale := Scale()), encode_call(Scale.weigh, (), {}))
    assert repr(scale.weights[1]) == "Weight(grams=2)"


def test_deep_details_are_not_admitted() -> None:
    call = decode_call(encode_call(Diary.add, (EVENT,), {}))
    deep = replace(call, details=[Details(extra={"note": json.loads("[" * 300 + "]" * 300)})])
    with pytest.raises(UsageError, match="nested more than"):
        enabled(Diary()).commands.admit(encode_decoded(deep), 1)


def test_a_default_from_a_module_is_not_taken_for_a_constant() -> None:
    @dataclass
    class Key:
        text: str = field(default_factory=lambda: "".join(secrets.choice("ab") for _ in range(8)))
        tags: list[str] = field(default_factory=lambda: ["new"])

    assert Schema(Key).types[0].fresh == ["text"]
