"""After a random edit of a random class, each stored value is there or retired, or the start is refused."""

from decimal import Decimal
from random import Random
from typing import Any

import pytest

import oarlock
from oarlock.machine.snapshots import cursor, reader
from tests.machine.evolution.edits import MACHINES, SEES_ALL, Version, model, record, validator
from tests.machine.snapshots.test_streaming import snapshot_of
from tests.settings import SEED

WORDS = ["a", "A", "b", " c", "007", "3.10", "7"]
TYPES: dict[str, tuple[Any, list[str], list[str]]] = {
    # Each type has a source of values, the types that it may become, and what a validator may do to it.
    "int": (
        lambda rng: rng.choice([0, -2, 7, 2**53 + 1]),
        ["float", "Decimal", "int | str"],
        ["abs(x)", "min(x, 5)"],
    ),
    "str | None": (
        lambda rng: rng.choice([*WORDS, None]),
        ["float | None", "str"],
        ["x and x.strip().lower()", "None", "x or 'a'"],
    ),
    "Decimal": (
        lambda rng: Decimal(rng.choice(["1.5", "2", "0.1234567890123456789"])),
        ["float", "str"],
        ["round(x, 1)"],
    ),
    "list[str]": (
        lambda rng: rng.choices(WORDS, k=rng.randrange(6)),
        ["set[str]", "tuple[str, ...]"],
        ["x[-2:]", "sorted(x)", "sorted(set(x))"],
    ),
    "set[int]": (
        lambda rng: set(rng.sample(range(99), 5)),
        ["set[float]", "frozenset[int]"],
        ["{each // 9 for each in x}"],
    ),
    "dict[str, int]": (
        lambda rng: {word: rng.randrange(3) for word in rng.sample(WORDS, 3)},
        ["dict[str, float]", "dict[str, int | None]"],
        ["{key.lower(): x[key] for key in x}", "{key: x[key] for key in x if x[key]}"],
    ),
}
MODEL = "class Item(BaseModel)"
HEADS = [
    MODEL,
    MODEL,
    "@dataclass\nclass Item",
    "class Item(msgspec.Struct, omit_defaults=True)",
    "class Item(msgspec.Struct, array_like=True)",
]
PLAIN_ROW = record("@dataclass\nclass Row", "items: list[Item]")
ROWS = [
    PLAIN_ROW,
    model("items: list[Item]"),
    model("items: list[Item] = Field(max_length=9)", SEES_ALL),
    model("number: int", name="Card") + model("items: list[Card] | list[Item]"),
]
MAY_BE_REFUSED = ["remove", "rename", "retype", "retype"]
MUST_LOAD = ["nothing", "add", "retire", "validate", "validate", "validate"]


def edited(rng: Random, edit: str, head: str, fields: dict[str, str]) -> str:
    """Return the source of the class after an edit of its field `x`."""
    others = [f"{name}: {each}" for name, each in fields.items() if name != "x"]
    own, (_, heirs, changes) = f"x: {fields['x']}", TYPES[fields["x"]]
    change = rng.choice(changes)
    hook = f"def __post_init__(self): self.x = (lambda x: {change})(self.x)"
    lines = {
        "nothing": [own],
        "add": [own, "added: int = 0"],
        "rename": [f"renamed: {fields['x']} | None = None"],
        "retype": [f"x: {rng.choice(heirs)}"],
        "validate": [own, validator(change) if head == MODEL else hook],
    }.get(edit, [])
    name = f"#{len(others)}" if "array_like" in head else "x"
    return record(head, *others, *lines) + f"RETIRED = {{'Item.{name}': 1}}\n" * (edit == "retire")


def is_there(stored: Any, found: Any) -> bool:
    if type(stored) is list:
        return sorted(stored) == sorted(found) if type(found) is set else stored == list(found)
    return bool(stored == found or str(stored) in (str(found), str(found).removesuffix(".0")))


@pytest.mark.sampled(50)
@pytest.mark.slow
@pytest.mark.parametrize("number", range(300))
def test_no_edit_loses_a_value_in_silence(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(f"{SEED} {number}")
    head, machine, edit = rng.choice(HEADS), rng.choice([*MACHINES]), rng.choice(MAY_BE_REFUSED + MUST_LOAD)
    row = PLAIN_ROW if "Struct" in head else rng.choice(ROWS)
    fields = {name: rng.choice([*TYPES]) for name in [*"abc"[: rng.randint(1, 3)], "x"]}
    items = [{name: TYPES[each][0](rng) for name, each in fields.items()} for _ in range(rng.randint(1, 4))]
    if rng.random() < 0.5:
        monkeypatch.setattr(reader, "WHOLE_BYTES_MAX", 0)
        monkeypatch.setattr(cursor, "SLICE_BYTES", 64)
    old = Version(edited(rng, "nothing", head, fields) + row, machine)
    snapshot = snapshot_of(old.fill(*(f"Row(items=[Item(**{each!r})])" for each in items)).adapter)
    source = edited(rng, edit, head, fields) + row
    try:
        new = Version(source, machine).load(snapshot)
    except oarlock.IncompatibleCode:
        assert edit in MAY_BE_REFUSED, source
        return
    for stored, found in zip(items, [each.items[0] for each in new.rows], strict=True):
        for name in stored.keys() - ({"x"} if edit == "retire" else set()):
            assert is_there(stored[name], getattr(found, name, getattr(found, "renamed", "gone"))), source
    snapshot = snapshot_of(new.adapter)
    new.load(snapshot)  # A member never refuses its own snapshot.
