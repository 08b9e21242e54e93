"""No edit of a class loses a stored value in silence, and no harmless one is refused."""

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.named.client.unknown_fields import partial_values
from oarlock.library.named.client.values import Values
from oarlock.machine.snapshots import cursor, reader
from oarlock.machine.snapshots.census import Slicing
from oarlock.machine.values.calls import encode_call
from tests.machine.evolution import edits
from tests.machine.evolution.edits import HARMLESS, KEPT, REFUSED, Edit, Version, data, model, validator
from tests.machine.snapshots.test_snapshot import apply
from tests.machine.snapshots.test_streaming import loaded, snapshot_of, started


@pytest.fixture(
    params=[
        "annotated",
        *(pytest.param(each, marks=pytest.mark.slow) for each in ("sliced", "battery", "own methods")),
    ]
)
def machine(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    if request.param != "sliced":
        return request.param
    monkeypatch.setattr(reader, "WHOLE_BYTES_MAX", 0)
    monkeypatch.setattr(cursor, "SLICE_BYTES", 64)
    monkeypatch.setattr("oarlock.machine.snapshots.writer.Slicing", lambda: Slicing(large=0, slice=4))
    return "annotated"


def written(edit: Edit, machine: str = "annotated") -> bytes:
    return snapshot_of(Version(edit.before, machine).fill(*[edit.row] * 3).adapter)


@pytest.mark.sampled(26)
@pytest.mark.parametrize("name", KEPT)
def test_a_stored_value_outlasts_the_edit_and_the_next_snapshot(name: str, machine: str) -> None:
    snapshot = written(edit := KEPT[name], machine)
    for _ in range(2):
        new = Version(edit.after, machine).load(snapshot)
        assert new.holds(edit.claim)
        snapshot = snapshot_of(new.adapter)


@pytest.mark.sampled(32)
@pytest.mark.parametrize("name", REFUSED)
def test_an_edit_that_cannot_keep_a_value_is_refused(name: str, machine: str) -> None:
    snapshot = written(edit := REFUSED[name], machine)
    with pytest.raises(oarlock.IncompatibleCode, match=r"Row\.[xy]|Gift\.colour"):
        Version(edit.after, machine).load(snapshot)


@pytest.mark.sampled(42)
@pytest.mark.parametrize("name", HARMLESS)
def test_a_harmless_edit_loads_without_a_word(name: str, machine: str, caplog: Any) -> None:
    snapshot = written(edit := HARMLESS[name], machine)
    assert Version(edit.after, machine).load(snapshot).holds(edit.claim)
    assert not caplog.records


SHUFFLING = Edit(
    *[model("x: list[str]", validator("list(set(x))"))] * 2, "Row(x=[*'abcdefgh'])", "len(row.x) == 8"
)
WRITER = """
import pickle, sys
from tests.machine.encoding.test_losses import HARMLESS, SHUFFLING, written
pickle.dump([(edit, written(edit)) for edit in [*HARMLESS.values(), SHUFFLING]], sys.stdout.buffer)
"""


@pytest.mark.processes
def test_a_harmless_edit_loads_in_a_process_whose_sets_have_another_order() -> None:
    environment, root = os.environ | {"PYTHONHASHSEED": "88"}, Path(__file__).parents[3]
    for edit, snapshot in pickle.loads(
        subprocess.check_output([sys.executable, "-c", WRITER], env=environment, cwd=root)
    ):
        assert Version(edit.after).load(snapshot).holds(edit.claim), edit


def test_a_deep_value_needs_no_deep_stack() -> None:
    old = Version(data("rest: 'Row | None'")).fill("Row(None)")
    for _ in range(400):
        old.adapter.machine.rows = [old.scope["Row"](*old.rows)]
    snapshot = snapshot_of(old.adapter)
    assert Version(data("rest: 'Row | None'", "note: str = 'new'")).load(snapshot).holds("row.rest.note")


def test_a_restore_may_drop_what_its_snapshot_writes_again() -> None:
    class Members(oarlock.StateMachine):
        def __init__(self) -> None:
            self.teams = {"ann": "red", "bob": "red"}

        def snapshot(self) -> Any:
            return self.teams, [*self.teams.values()]

        def restore(self, state: tuple[dict[str, str], set[str]]) -> None:
            self.teams = state[0]

    (source := started(Members())).machine.teams["cy"] = "red"
    assert loaded(Members(), snapshot_of(source)).machine.teams == source.machine.teams


def test_a_logged_call_does_not_lose_a_field_in_a_union_of_lists() -> None:
    old = Version(edits.RED_GIFT + edits.UNION).fill(edits.GIFTS, "Row(x=[Gift(text='hi')])")
    blue, red = (encode_call(old.scope["Table"].fill, ([each],), {}) for each in old.rows)
    assert old.adapter.commands.admit(blue, 1) == blue
    new = Version(edits.PLAIN_GIFT + edits.UNION)
    assert apply(new.adapter, red) == [None]
    with pytest.raises(oarlock.IncompatibleCode, match="unknown field 'colour'"):
        apply(new.adapter, blue)


def read_by_name(edit: Edit) -> tuple[Version, Values, Any]:
    old = Version(edit.before).fill(edit.row)
    stored = Values(old.scope["Row"]).encode(old.rows[0], "rows")
    values = Values((new := Version(edit.after)).scope["Row"])
    new.adapter.machine.rows = [values.decode(stored, "rows")]
    return new, values, stored


@pytest.mark.parametrize("name", ["keys merged", "list capped", "text to None", "list to set"])
def test_a_change_of_a_named_value_draws_a_warning(name: str, caplog: Any) -> None:
    new, values, stored = read_by_name((KEPT | REFUSED)[name])
    assert "Row.x changes a stored value" in caplog.text
    assert values.write(new.rows[0], "rows", ()) != stored


MISREAD = {
    "merged keys": edits.retyped(model, "dict[str, int]", "dict[int, int]", "{'1': 1, '01': 2}"),
    "padded text in a set": edits.retyped(model, "set[str]", "set[int]", "{'007'}"),
    "large int in a set": edits.retyped(data, "set[int]", "set[float]", "{2**53 + 1}"),
    "large int beside a validator": edits.converted("set[int]", "set[float]", "x", "{2**53 + 1}", ""),
    "capped minutes": edits.retyped(model, "list[int]", "list[timedelta]", "[2, 3]", "", validator("x[:1]")),
}


@pytest.mark.parametrize("name", MISREAD)
def test_a_container_does_not_hide_that_a_named_value_is_misread(name: str) -> None:
    with pytest.raises(oarlock.UsageError, match=r"Row\.x: .*(another meaning|rounded)"):
        read_by_name(MISREAD[name])


@pytest.mark.parametrize(
    "edit",
    [
        edits.converted("list[int]", "list[str]", "[*map(str, x)][:1]", "[1, 2]", "['1']"),
        edits.converted("list[int]", "set[int]", "set(x)", "[1, 1, 2]", "{1, 2}"),
        edits.converted_by_model("list[int]", "set[int]", "set(x)", "[1, 1, 2]", "{1, 2}"),
    ],
)
def test_a_conversion_that_drops_items_draws_a_warning(edit: Edit, machine: str, caplog: Any) -> None:
    assert Version(edit.after, machine).load(written(edit, machine)).holds(edit.claim)
    assert "a validator has changed Row.x" in caplog.text
    read_by_name(edit)
    assert "Row.x changes a stored value" in caplog.text


@pytest.mark.parametrize(
    "name", ["removed in a union of lists", "removed under a constraint", "Decimal to float"]
)
def test_a_named_value_that_was_read_in_part_is_not_overwritten(name: str) -> None:
    try:
        new, values, stored = read_by_name(REFUSED[name])
        assert values.write(new.rows[0], "rows", ()) == stored
        with pytest.raises(oarlock.WrongVersion, match="retired="):
            values.check_overwrite(stored, "key", "rows", ())
        values.check_overwrite(stored, "key", "rows", ["x", "colour"])
    finally:
        partial_values.clear()


@pytest.mark.parametrize(
    ("entry", "warns"),
    [("'Row.x': 1", True), ("'x': 1", True), ("'Gift.x': 1", False), ("'Row.y': 1", False)],
)
def test_a_retired_name_that_exists_draws_a_warning(entry: str, warns: bool, machine: str) -> None:
    surprises = Version(data("x: int") + f"RETIRED = {{{entry}}}", machine).adapter.backend.surprises
    assert ["Row.x exists" in each for each in surprises.values()] == [True] * warns
