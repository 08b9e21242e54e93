"""Values that Oarlock 0.11 has stored under an alias, which it may have taken for another type."""

import os
import subprocess
import sys
from collections import deque
from contextlib import closing
from pathlib import Path

import pytest

from oarlock import UsageError
from oarlock.errors import IncompatibleCode
from oarlock.library.named.client.values import Values
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call
from oarlock.server.processes import HOST, PortReservation
from tests.machine.snapshots.test_snapshot import apply
from tests.machine.values.alias_programs import adapter_of, program, shop_source
from tests.machine.values.random_aliases import PRELUDE
from tests.older_release import RELEASE_0_11, environment_of
from tests.polling import PATIENCE

ALIASES = f"""{PRELUDE}
type Table[V, K = str] = dict[K, V]
type Flipped[A, B] = Pair[B, A] | None
type Amounts[T = Decimal] = list[T]
type Counts[T = int] = list[T]
"""


def loaded(former: str, value: str, hint: str) -> str:
    """Store a value with the type that 0.11 has taken an annotation for, and load it with that annotation."""
    with program(shop_source(ALIASES, former)) as module:
        apply(adapter := adapter_of(module), encode_call(module.Shop.put, (eval(value, vars(module)),), {}))
        with closing(adapter.capture()) as capture:
            snapshot = b"".join(capture.chunks())
    with program(shop_source(ALIASES, hint)) as module:
        (adapter := adapter_of(module)).install(adapter.prepare([snapshot]), 1)
        return repr(adapter.machine.items)


@pytest.mark.parametrize(
    ("former", "value", "hint"),
    [
        ("dict[Decimal, str]", "{Decimal(42): '2.50'}", "Table[Decimal, str]"),
        ("dict[Decimal, str] | None", "{Decimal(42): '2.50'}", "Table[Decimal, str] | None"),
        ("Pair[str, Decimal] | None", "Pair('1', Decimal(2))", "Flipped[str, Decimal]"),
        ("list[Any]", "['2.50']", "Amounts"),
    ],
)
def test_a_value_that_would_change_is_refused_with_the_way_out(former: str, value: str, hint: str) -> None:
    with pytest.raises(IncompatibleCode, match=r"0\.11 took .* Replace the alias by that type"):
        loaded(former, value, hint)


@pytest.mark.parametrize(
    ("former", "value", "hint"),
    [
        ("dict[Decimal, str]", "{}", "Table[Decimal, str]"),
        ("dict[str, str]", "{'a': 'b'}", "Table[str, str]"),
        ("dict[str, Decimal]", "{'0042': Decimal('2.50')}", "Table[Decimal, str] | None"),
        ("list[Any]", "[1]", "Counts"),
    ],
)
def test_a_value_that_means_the_same_is_loaded(former: str, value: str, hint: str) -> None:
    assert loaded(former, value, hint) == f"[{value}]"


@pytest.mark.parametrize(
    ("alias", "former"),
    [
        ("Odd[T = Decimal] = list[T]", "list[typing.Any]"),
        ("Odd[K, V = Decimal] = dict[K, V]", "dict[typing.Any, typing.Any]"),
        ("Odd[T: Decimal | int = Decimal] = list[T]", "list[decimal.Decimal | int]"),
    ],
)
def test_the_way_out_names_no_type_variable(alias: str, former: str) -> None:
    with program(f"{ALIASES}type {alias}") as module, pytest.raises(UsageError) as raised:
        Values(module.Odd)
    assert f"took Odd for {former}. Replace" in str(raised.value)
    assert "[K" not in str(raised.value)


WITH_BATTERY = """
import dataclasses
from oarlock.batteries import Dict
from oarlock.machine.parts import Parts

@dataclasses.dataclass
class Row:
    prices: Table[Decimal, str]

class Model(pydantic.BaseModel):
    prices: Table[Decimal, str]

class Prices(Dict[str, Table[Decimal, str]]):
    pass

class Shop(Parts):
    def __init__(self, battery):
        self.items = battery
"""


@pytest.mark.parametrize(
    "battery", ["Dict[str, Table[Decimal, str]]", "Dict[str, list[Amounts]]", "Dict[str, Row]", "Prices"]
)
@pytest.mark.parametrize("machine", ["{}()", "Shop({}())", "Shop(Shop({}()))"])
def test_a_battery_refuses_the_alias_at_the_start(battery: str, machine: str) -> None:
    """It converts what a logged command stores, whose own parameters may have no alias."""
    with program(ALIASES + WITH_BATTERY) as module, pytest.raises(UsageError, match=r"0\.11 took .* Replace"):
        MachineAdapter(eval(machine.format(battery), vars(module)))


@pytest.mark.parametrize("hint", ["Table[Decimal]", "Table[str, str]", "dict[str, Decimal]", "Model"])
def test_a_battery_accepts_a_type_that_has_one_reading(hint: str) -> None:
    with program(ALIASES + WITH_BATTERY) as module:
        assert len(MachineAdapter(eval(f"Shop(Dict[str, {hint}]())", vars(module))).parts) == 1


def test_a_named_structure_refuses_the_alias_or_the_value() -> None:
    with program(ALIASES) as module:
        table, pair, decimal = module.Table, module.Pair, module.Decimal
        with pytest.raises(UsageError, match=r"which release has written it, and Oarlock 0\.11 took"):
            Values(table[decimal, str])
        assert Values(table[decimal]).encode({"0042": decimal(1)}, "prices")

        stored = Values(pair[str, decimal] | None).encode(pair("1", decimal(2)), "pairs")
        values = Values(module.Flipped[str, decimal])
        with pytest.raises(UsageError, match=r"Oarlock 0\.11 took"):
            values.decode(stored, "pairs")
        assert values.decode(values.encode(own := pair(decimal(1), "2"), "pairs"), "pairs") == own


MAIN = """
import asyncio, os, sys

async def main(directory, url, value, end):
    async with oarlock.Replica(Shop(), name="a", data_dir=directory, initial_cluster={"a": url}) as replica:
        if value:
            await replica.submit(Shop.put, eval(value))
        print(await replica.query(Shop.show), flush=True)
        if end == "crash":
            os._exit(0)

asyncio.run(main(*sys.argv[1:]))
"""
ORDINARY = """
type Count = int | None
type Queue = deque[int]
type Short = Annotated[str, pydantic.Field(max_length=9)]

class Item(pydantic.BaseModel):
    prices: Table[Decimal, str]
    name: Short
"""


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.processes
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_the_data_of_0_11_opens_as_it_was_or_with_the_way_out(
    end: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    def run(release: dict[str, str], directory: str, hint: str, value: str = "") -> str:
        (script := tmp_path / "shop.py").write_text(shop_source(ALIASES + ORDINARY, hint) + MAIN)
        command = sys.executable, "-P", str(script), str(tmp_path / directory), url, value, end
        done = subprocess.run(
            command, env=os.environ | release, capture_output=True, text=True, timeout=PATIENCE
        )
        return done.stdout.strip() or done.stderr

    old = environment_of(RELEASE_0_11, tmp_path_factory)
    with closing(PortReservation()) as ports:
        url, prices = f"http://{HOST}:{ports.take()}", "{'0042': Decimal('2.50')}"
        assert run(old, "swapped", "Table[Decimal, str]", prices) == "[{Decimal('42'): '2.50'}]"
        assert "for dict[decimal.Decimal, str]. Replace the alias" in run(
            {}, "swapped", "Table[Decimal, str]"
        )
        assert run({}, "swapped", "dict[Decimal, str]") == "[{Decimal('42'): '2.50'}]"

        for directory, hint, value in (
            ("model", "tuple[Item, Count | str]", f"(Item(prices={prices}, name='oar'), 1)"),
            ("deque", "Queue", "deque([1])"),
        ):
            assert run(old, directory, hint, value) == run({}, directory, hint) == f"[{value}]"


@pytest.mark.parametrize("hint", ["Queue", "Queue | None", "dict[str, Queue]"])
def test_a_deque_behind_an_alias_stays_the_type_of_the_state(hint: str) -> None:
    """The snapshots of 0.11 have no mark that would turn a list into one."""
    with program(shop_source(ALIASES + ORDINARY, hint)) as module:
        assert deque in {each.cls for each in adapter_of(module).backend.methods.codec.tree.walk()}
