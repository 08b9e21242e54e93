"""The infinities and NaN of Pydantic models survive a snapshot, also for the previous release."""

import os
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from math import inf, nan
from pathlib import Path
from typing import Annotated, Any

import pydantic
import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.snapshots.census import Slicing, finish
from oarlock.machine.values.calls import encode_call
from tests.older_release import PEER_RELEASES, environment_of


@dataclass
class Range:
    low: float


class Quota(pydantic.BaseModel):
    rate: float = 0.0
    burst: float | None = None
    label: float | str = ""
    anything: Any = None
    steps: tuple[float, ...] = ()
    marks: set[float] = set()
    by_size: dict[float, float] = {}
    range: Range | None = None
    exact: pydantic.StrictFloat = 0.0


class Bonus(Quota):
    factor: float
    ceiling: float = inf


@dataclass
class Plan:
    quota: Quota
    price: Decimal
    since: datetime


SINCE = datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))
QUOTAS = {
    "plain": lambda: Quota(rate=inf),
    "NaN": lambda: Quota(rate=nan),
    "optional": lambda: Quota(burst=-inf),
    "union with text": lambda: Quota(label=inf),
    "untyped": lambda: Quota(anything=[inf]),
    "containers": lambda: Quota(steps=(1.0, nan), marks={inf, 1.0}, by_size={inf: -inf}, range=Range(-inf)),
    "strict": lambda: Quota(exact=inf),
    "subclass": lambda: Bonus(rate=inf, factor=nan),
}


class Quotas(oarlock.StateMachine):
    quotas: list[Quota]

    def __init__(self) -> None:
        self.quotas = []

    @oarlock.command
    def add(self, kind: str) -> None:
        self.quotas += [QUOTAS[kind](), Quota(label="inf"), QUOTAS[kind]()]

    def show(self) -> str:
        return repr(self.quotas)


class OwnQuotas(Quotas):
    def snapshot(self) -> list[Quota]:
        return self.quotas

    def restore(self, quotas: list[Quota]) -> None:
        self.quotas = quotas


class Plans(oarlock.StateMachine):
    plans: list[Plan]

    def __init__(self) -> None:
        self.plans = []

    @oarlock.command
    def add(self, kind: str) -> None:
        self.plans.append(Plan(QUOTAS[kind](), Decimal("9.50"), SINCE))

    def show(self) -> str:
        return repr(self.plans)


class Stored(Parts):
    def __init__(self) -> None:
        self.quotas = Dict[str, Quota]()

    @oarlock.command
    def add(self, kind: str) -> None:
        self.quotas[kind] = Quota()
        self.quotas[kind].rate = inf

    def show(self) -> str:
        return repr(dict(self.quotas.items()))


CASES = [*((cls, kind) for cls in (Quotas, OwnQuotas, Plans) for kind in QUOTAS), (Stored, "plain")]


def member(cls):
    adapter = MachineAdapter(cls())
    adapter.extensions.enable(5)
    return adapter


def member_with(cls, kind, times=1):
    adapter = member(cls)
    for index in range(1, times + 1):
        assert adapter.apply([Command(index, 1, encode_call(cls.add, (kind,), {}))], index) == [None]
    return adapter


def snapshot_of(adapter):
    with closing(finish(adapter.capture_steps(whole=True))) as capture:
        return b"".join(capture.chunks())


def loaded(cls, snapshot):
    adapter = member(cls)
    adapter.install(adapter.prepare([snapshot]), 1)
    return adapter


def sums_of(adapter):
    with closing(adapter.capture_state()) as capture:
        [*capture.add_checksums(sums := {})]
        return sums, capture.omissions


@pytest.mark.slow
@pytest.mark.parametrize(("cls", "kind"), CASES)
def test_a_restored_member_has_the_same_floats_and_checksums(cls, kind):
    original = member_with(cls, kind)
    copy = loaded(cls, snapshot_of(original))
    assert copy.machine.show() == original.machine.show()
    assert sums_of(copy) == (sums_of(original)[0], [])


class Odd(pydantic.BaseModel):
    steps: tuple[str | float, ...] = ()
    marks: set[str | float] = set()
    cents: Annotated[float, pydantic.BeforeValidator(lambda value: value * 1.0)] = 0.0


class Odds(oarlock.StateMachine):
    quota: Quota
    odds: list[Odd]

    def __init__(self) -> None:
        self.quota, self.odds = Quota(), []

    @oarlock.command
    def add(self, field: str) -> None:
        self.quota.label = inf
        self.odds.append(Odd(**{field: -inf if field == "cents" else [-inf]}))


class StoredOdds(Parts):
    def __init__(self) -> None:
        self.odds = Dict[str, Odd]()

    @oarlock.command
    def add(self, field: str) -> None:
        self.odds["a"] = Odd()
        setattr(self.odds["a"], field, {"steps": (-inf,), "marks": {-inf}, "cents": -inf}[field])


@pytest.mark.parametrize("cls", [Odds, StoredOdds])
@pytest.mark.parametrize("field", Odd.model_fields)
def test_the_error_names_a_value_that_no_snapshot_can_keep(cls, field):
    with pytest.raises(CaptureFailed, match=f"^Odd.{field} has the value -inf, and a snapshot cannot keep"):
        snapshot_of(member_with(cls, field))


@pytest.mark.slow
def test_a_large_state_is_still_written_in_slices_and_loaded_as_a_stream(monkeypatch):
    original = member_with(Quotas, "containers", times=1000)
    original.backend.writer.slicing = Slicing(large=1000)
    monkeypatch.setattr(original.backend.writer, "_encode_whole", None)
    assert len(snapshot := snapshot_of(original)) > 256 << 10
    assert loaded(Quotas, snapshot).machine.show() == original.machine.show()


IN_PREVIOUS_RELEASE = """
import sys
from pathlib import Path
from oarlock.machine import CaptureFailed
from oarlock.machine.snapshots.state_sums import comparable, parse_sums
from tests.machine.encoding.test_non_finite import CASES, loaded, member_with, sums_of

for (cls, kind), (snapshot, shown, ours) in zip(CASES, eval(Path(sys.argv[1]).read_text()), strict=True):
    assert (adapter := loaded(cls, snapshot)).machine.show() == shown, (cls, kind)
    try:
        theirs = sums_of(adapter)[0]
    except CaptureFailed:
        continue
    one, other = comparable({0: parse_sums(ours), 1: parse_sums(theirs)}, ordered=False).values()
    assert all(one[key] == other[key] for key in one.keys() & other.keys()), (cls, kind)
"""


@pytest.mark.peers
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_the_previous_release_loads_them_and_finds_no_difference(release, tmp_path, tmp_path_factory):
    members = [member_with(*each) for each in CASES]
    written = [(snapshot_of(each), each.machine.show(), sums_of(each)[0]) for each in members]
    (path := tmp_path / "written").write_text(repr(written))
    done = subprocess.run(
        [sys.executable, "-c", IN_PREVIOUS_RELEASE, path],
        env=os.environ | environment_of(release, tmp_path_factory),
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
