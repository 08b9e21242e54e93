"""Edits of a stored class, as source text, and the members that run each version."""

import sys
import types
from typing import Any, NamedTuple

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.levels import LEVEL

HEAD = """
import enum, msgspec, oarlock, uuid
from collections import deque
from dataclasses import dataclass, field
from datetime import *
from decimal import Decimal
from typing import *
from typing_extensions import TypedDict
from pydantic import AfterValidator, BaseModel, Field, HttpUrl, RootModel, SecretStr
from pydantic import field_serializer, field_validator, model_serializer, model_validator
from oarlock import batteries
RETIRED = {}
"""
MACHINES = {
    "annotated": """
class Table(oarlock.StateMachine, retired=RETIRED):
    rows: list[Row]
    def __init__(self): self.rows = []
    @oarlock.command
    def fill(self, rows: list[Row]) -> None: self.rows = rows
""",
    "battery": """
class Table(batteries.Parts, retired=RETIRED):
    def __init__(self): self.rows = batteries.List[Row]()
    def fill(self, rows): self.rows.restore(batteries.battery.Stored(0, rows))
""",
    "own methods": """
class Table(oarlock.StateMachine, retired=RETIRED):
    def __init__(self): self.rows = []
    def fill(self, rows): self.rows = rows
    def snapshot(self) -> list[Row]: return self.rows
    def restore(self, rows: list[Row]) -> None: self.rows = rows
""",
}


class Version:
    """A member with one version of the class `Row`."""

    def __init__(self, source: str, machine: str = "annotated", level: int = LEVEL) -> None:
        module = sys.modules["edited_rows"] = types.ModuleType("edited_rows")
        self.scope = vars(module)
        exec(HEAD + source + MACHINES[machine], self.scope)
        self.adapter: Any = MachineAdapter(self.scope["Table"]())
        self.adapter.extensions.enable(level)

    @property
    def rows(self) -> list[Any]:
        return list(self.adapter.machine.rows)

    def fill(self, *rows: str) -> "Version":
        self.adapter.machine.fill([eval(each, self.scope) for each in rows])
        return self

    def load(self, snapshot: bytes) -> "Version":
        self.adapter.install(self.adapter.prepare([snapshot]), 1)
        return self

    def holds(self, claim: str) -> bool:
        return bool(self.rows) and all(eval(claim, self.scope | {"row": each}) for each in self.rows)


class Edit(NamedTuple):
    before: str
    after: str
    row: str
    claim: str = ""
    """What holds for the loaded `row`."""


def record(head: str, *lines: str) -> str:
    return f"{head}:\n" + "".join(f"    {each}\n" for each in lines)


def model(*lines: str, name: str = "Row") -> str:
    return record(f"class {name}(BaseModel)", *lines)


def data(*lines: str, name: str = "Row") -> str:
    return record(f"@dataclass(unsafe_hash=True)\nclass {name}", *lines)


def struct(option: str, *lines: str) -> str:
    return record(f"class Row(msgspec.Struct, {option})", *lines)


def validator(expression: str, mode: str = "after", field: str = "x") -> str:
    return f"_check_{field} = field_validator('{field}', mode='{mode}')(lambda x: {expression})"


def validated(annotation: str, expression: str, value: str, mode: str = "after") -> Edit:
    """Return the edit that adds a validator."""
    field = f"x: {annotation}"
    return Edit(
        model(field), model(field, validator(expression, mode)), f"Row(x={value})", f"row.x == {value}"
    )


def retyped(kind: Any, before: str, after: str, value: str, loaded: str = "", *more: str) -> Edit:
    claim = f"repr(row.x) == repr({loaded})"
    return Edit(kind(f"x: {before}"), kind(f"x: {after}", *more), f"Row(x={value})", claim)


def converted(before: str, after: str, expression: str, value: str, loaded: str) -> Edit:
    return retyped(model, before, after, value, loaded, validator(expression, "before"))


def converted_by_model(before: str, after: str, expression: str, value: str, loaded: str = "") -> Edit:
    convert = f"lambda fields: fields | {{'x': (lambda x: {expression})(fields['x'])}}"
    return retyped(model, before, after, value, loaded, f"_all = model_validator(mode='before')({convert})")


def to_enum(missing: str, text: str) -> Edit:
    """Return the edit from a text to an enum whose `_missing_` returns an expression."""
    colour = record(
        "class Colour(enum.Enum)", "RED = 'red'", f"_missing_ = classmethod(lambda cls, x: {missing})"
    )
    return Edit(data("x: str"), colour + data("x: Colour"), f"Row({text!r})", "row.x is Colour.RED")


def filling(kind: Any, body: str, filled: str) -> Edit:
    """Return the edit that adds the field `y`, and a hook that runs after the fields are set."""
    hook = "model_post_init(self, _)" if kind is model else "__post_init__(self)"
    after = kind("x: str", "y: str = ''", f"def {hook}: {body}")
    return Edit(kind("x: str"), after, "Row(x='A@B')", f"(row.x, row.y) == ('A@B', {filled!r})")


def unchanged(source: str, row: str) -> Edit:
    return Edit(source, source, row, f"row == {row}")


GIFT, PLAIN_GIFT = model("text: str", "colour: str", name="Gift"), model("text: str", name="Gift")
RED_GIFT = model("text: str", "colour: str = 'red'", name="Gift")
GIFTS = "Row(x=[Gift(text='hi', colour='blue')])"
SEES_ALL = "_see = model_validator(mode='before')(lambda fields: fields)"
UNION = model("number: int", name="Card") + model("x: list[Card] | list[Gift]")
BOUND = model("x: list[Gift] = Field(max_length=3)", SEES_ALL)
LOWER, WORDS = "{key.lower(): each for key, each in x.items()}", "set('abcdefgh')"
MINUTES = "timedelta(minutes=x) if type(x) is int else x"
WRAP = "[x] if type(x) is str else x"
WIDE = "a: str", "b: Decimal", "c: datetime", "d: set[str]", "e: dict[int, str]", "f: int"
WIDE_ROW = (
    f"Row(a='job', b=Decimal('1.50'), c=datetime(2027, 1, 1, tzinfo=UTC), d={WORDS}, e={{1: 'v'}}, f=3)"
)
WIDE_CLAIM = f"(str(row.b), row.c.year, row.d, row.e, row.f) == ('1.50', 2027, {WORDS}, {{1: 'v'}}, 3)"
CAP = "def __post_init__(self): self.x = self.x[-2:]"
PRICES = "[*map(Decimal, '123')]"
LETTER = "Letter = enum.StrEnum('Letter', 'a')\n"

MOVE = "def __post_init__(self): self.old += self.x[:-1]; del self.x[:-1]"
MOVE_IN_MODEL = "def model_post_init(self, _): self.old.extend(self.x[:-1]); del self.x[:-1]"
TO_CENTS = "_cents = model_validator(mode='before')(lambda x: {'unit': 'ct', 'x': x['x'] * 100})"
DERIVE, SPLIT = "self.x = self.x.lower(); self.y = self.x[2:]", "self.x, _, self.y = self.x.partition('@')"
SECONDS = "timedelta(seconds=x) if type(x) is int else x"
EXCLUDED = "str = Field('', exclude=True)"

KEPT = {
    "lowered beside a derived field": filling(data, DERIVE, "b"),
    "lowered beside a derived field of a model": filling(model, DERIVE, "b"),
    "lowered beside its original": filling(data, "self.y = self.y or self.x; self.x = self.x.lower()", "A@B"),
    "capped by a model": converted_by_model("list[int]", "list[int]", "x[:1]", "[1, 2]", "[1, 2]"),
    "items moved": Edit(
        *(data("x: list[int]", "old: list[int]", each) for each in ("", MOVE)),
        "Row([1, 2], [])",
        "row.x + row.old == [1, 2]",
    ),
    "items moved in a model": Edit(
        *(model("x: list[int]", "old: list[int]", each) for each in ("", MOVE_IN_MODEL)),
        "Row(x=[1, 2], old=[])",
        "row.x + row.old == [1, 2]",
    ),
    "items moved to a field with a validator": Edit(
        model("x: list[int]", "old: list[int]"),
        model("x: list[int]", "old: list[int]", MOVE_IN_MODEL, validator("x or []", "before", "old")),
        "Row(x=[1, 2], old=[])",
        "row.x + row.old == [1, 2]",
    ),
    "other alternative": validated("int | str", "0", "'abc'", "before"),
    "plain data masked": validated("dict[str, Any]", "dict.fromkeys(x, '***')", "{'a': [1]}", "before"),
    "keys merged": validated("dict[str, int]", LOWER, "{'A': 1, 'a': 2}"),
    "keys rewritten": validated("dict[str, int]", LOWER, "{'A': 1}"),
    "keys filtered": validated("dict[str, int]", "{key: x[key] for key in x if key != 'A'}", "{'A': 1}"),
    "list deduplicated": validated("list[str]", "sorted(set(x))", "[*'aab']"),
    "list sorted": validated("list[str]", "sorted(x)", "[*'ba']"),
    "list capped": retyped(data, "list[str]", "list[str]", "[*'abc']", "[*'abc']", CAP),
    "list capped in place": retyped(
        data, "list[Decimal]", "list[Decimal]", PRICES, PRICES, "def __post_init__(self): del self.x[1:]"
    ),
    "list capped before": validated("list[Decimal]", "x[:1]", PRICES, "before"),
    "set filtered": validated("set[str]", "x - {'a'}", WORDS),
    "text to None": validated("str | None", "x if '@' in (x or '') else None", "'ann'"),
    "text to None before": validated("str | None", "x or None", "''", "before"),
    "text lowered": validated("str", "x.lower()", "'A'"),
    "items lowered": retyped(
        model, "list[str]", "list[Annotated[str, AfterValidator(str.lower)]]", "['A']", "['A']"
    ),
    "union capped": Edit(
        GIFT + UNION, GIFT + UNION + f"    {validator('[]')}", GIFTS, "row.x[0].colour == 'blue'"
    ),
    "capped beside a conversion": Edit(
        model("x: int", "y: list[int]"),
        model("x: timedelta", "y: list[int]", validator(MINUTES, "before"), validator("x[:1]", field="y")),
        "Row(x=2, y=[1, 2])",
        "(row.x.seconds, row.y) == (120, [1, 2])",
    ),
    "enum renumbered": Edit(
        *(f"Step = enum.Enum('Step', '{names}')\n" + data("x: Step") for names in ("A B", "A N B")),
        "Row(Step.B)",
        "row.x is Step.B",
    ),
    "tuple reordered": Edit(
        *(record("class Row(NamedTuple)", each) for each in ("x: int; y: int", "y: int; x: int")),
        "Row(1, 2)",
        "row.x == 1",
    ),
    "omitted default changed": Edit(
        *(struct("omit_defaults=True", f"x: int = {n}") for n in (1, 2)), "Row()", "row.x == 1"
    ),
}
REFUSED = {
    "text split": filling(data, SPLIT, ""),
    "text split in a model": filling(model, SPLIT, ""),
    "enum with a fallback": to_enum("cls.RED", "blue"),
    "enum by prefix": to_enum("cls.RED if x.startswith('red') else None", "red: too hot"),
    "padded text that is only stripped": converted("str", "int", "str(x).strip()", "'007'", ""),
    "padded text that is not blank": converted("str", "float | None", "x or None", "'+49'", ""),
    "duplicates that are passed on": converted("list[int]", "set[int]", "x or []", "[1, 1, 2]", ""),
    "capped set": converted("list[int]", "set[int]", "set(x[:2])", "[1, 1, 2]", ""),
    "minutes beside an __init__": retyped(
        model, "int", "timedelta", "2", "", "def __init__(self, **fields): super().__init__(**fields)"
    ),
    "minutes with an alias": retyped(model, "int", "timedelta = Field(alias='X')", "2", "", SEES_ALL),
    "excluded": retyped(model, "str", EXCLUDED, "'a'"),
    "excluded and required": retyped(model, "str", "str = Field(exclude=True)", "'a'"),
    "secret beside a validator": converted("str", "SecretStr", "x", "'a'", ""),
    "secrets beside a validator": retyped(model, "list[str]", "list[SecretStr]", "['a']", "", SEES_ALL),
    "items moved to a new field": retyped(
        data, "list[int]", "list[int]", "[1, 2]", "", "old: list[int] = field(default_factory=list)", MOVE
    ),
    "unit in a new field": retyped(model, "int", "int", "3", "", "unit: str = 'ct'", TO_CENTS),
    "unit converted": Edit(
        model("x: int", "unit: str"), model("x: int", "unit: Literal['ct']", TO_CENTS), "Row(x=3, unit='eur')"
    ),
    "padded text beside a validator": retyped(model, "str", "int", "'007'", "", SEES_ALL),
    "minutes beside a validator": retyped(model, "int", "timedelta", "2", "", SEES_ALL),
    "removed field": Edit(GIFT + model("x: list[Gift]"), PLAIN_GIFT + model("x: list[Gift]"), GIFTS),
    "removed in a union of lists": Edit(GIFT + UNION, PLAIN_GIFT + UNION, GIFTS),
    "removed under a constraint": Edit(GIFT + BOUND, PLAIN_GIFT + BOUND, GIFTS),
    "renamed under a constraint": Edit(GIFT + BOUND, PLAIN_GIFT + "    hue: str = 'blue'\n" + BOUND, GIFTS),
    "list to set": retyped(data, "list[str]", "set[str]", "[*'aab']"),
    "long list to set": retyped(data, "list[int]", "set[int]", "[*range(300), 0]"),
    "list to set beside a validator": retyped(model, "list[str]", "set[str]", "[*'aab']", "", SEES_ALL),
    "Decimal to float": retyped(model, "Decimal", "float", "'1.000000000000000001'"),
    "Decimal to float beside a validator": retyped(
        model, "Decimal", "float", "'1.000000000000000001'", "", SEES_ALL
    ),
    "version to float": retyped(model, "str", "float", "'3.10'"),
    "padded text to int": retyped(model, "str", "int", "'007'"),
    "minutes to timedelta": retyped(model, "int", "timedelta", "2"),
    "large int to float": retyped(data, "int", "float", "2**53 + 1"),
    "new random default": retyped(
        data, "int", "int", "1", "", "y: uuid.UUID = field(default_factory=uuid.uuid4)"
    ),
}
HARMLESS = {
    "same model without a set": unchanged(model(*WIDE[:3], *WIDE[4:]), WIDE_ROW),
    "same model": unchanged(model(*WIDE), WIDE_ROW),
    "same dataclass": unchanged(data(*WIDE), WIDE_ROW),
    "same nested sets": unchanged(
        data("x: set[frozenset[str]]"), "Row({frozenset('abcde'), frozenset('abcd'), frozenset('cdefg')})"
    ),
    "same joined set": unchanged(
        model(
            "x: set[str]",
            "_join = field_serializer('x')(lambda self, x: ''.join(x))",
            validator("[*x]", "before"),
        ),
        f"Row(x={WORDS})",
    ),
    "same salted text": unchanged(
        model(
            "x: str",
            "_salt = field_serializer('x')(lambda self, x: f'{uuid.uuid4()}:{x}')",
            validator("x.rpartition(':')[2]", "before"),
        ),
        "Row(x='secret')",
    ),
    "same serialized model": unchanged(
        model(
            "x: set[str]",
            "_dump = model_serializer(lambda self: [*self.x])",
            "_load = model_validator(mode='before')(lambda x: {'x': x} if type(x) is list else x)",
        ),
        f"Row(x={WORDS})",
    ),
    "same NaN": Edit(*[data("x: float", "y: set[str]")] * 2, f"Row(float('nan'), {WORDS})", "row.x != row.x"),
    "new field in a model": Edit(model(*WIDE), model(*WIDE, "g: int = 0"), WIDE_ROW, WIDE_CLAIM),
    "new field in a dataclass": Edit(data(*WIDE), data(*WIDE, "g: int = 0"), WIDE_ROW, WIDE_CLAIM),
    "new field by position": Edit(
        *(struct("array_like=True, tag=True", each) for each in ("x: int", "x: int; y: int = 0")),
        "Row(1)",
        "row.x",
    ),
    "dataclass to model": Edit(data(*WIDE), model(*WIDE), WIDE_ROW, WIDE_CLAIM),
    "defaults now omitted": Edit(
        *(struct(f"omit_defaults={each}", "x: int = 1", "y: list[int] = []") for each in (False, True)),
        "Row()",
        "row.x",
    ),
    "retired field": Edit(model(*WIDE), model(*WIDE[1:]) + "RETIRED = {'Row.a': 1}", WIDE_ROW, WIDE_CLAIM),
    "retired in a union": Edit(
        GIFT + UNION, PLAIN_GIFT + UNION + "RETIRED = {'Gift.colour': 1}", GIFTS, "row.x"
    ),
    "removed at its default": Edit(data("x: int", "y: int = 0"), data("x: int"), "Row(1)", "row.x"),
    "removed at its default under a constraint": Edit(
        RED_GIFT + BOUND, PLAIN_GIFT + BOUND, "Row(x=[Gift(text='hi')])", "row.x"
    ),
    "declared rename": Edit(
        model("x: int"), model("y: int", "z: int = 0", "__oarlock_was__ = {'y': 'x'}"), "Row(x=1)", "row.y"
    ),
    "int to float": retyped(data, "int", "float", "1", "1.0"),
    "int to Decimal": retyped(data, "int", "Decimal", "1", "Decimal(1)"),
    "float to Decimal": Edit(model("x: float"), model("x: Decimal"), "Row(x=2.0)", "row.x == 2"),
    "short Decimal to float": retyped(model, "Decimal", "float", "'1.50'", "1.5"),
    "text to enum": Edit(data("x: str"), LETTER + data("x: Letter"), "Row('a')", "row.x is Letter.a"),
    "text to URL": retyped(model, "str", "HttpUrl", "'http://a.example'", "HttpUrl('http://a.example')"),
    "hex text to UUID": retyped(data, "str", "uuid.UUID", "'ab' * 16", "uuid.UUID('ab' * 16)"),
    "date to datetime": retyped(model, "date", "datetime", "'2027-01-01'", "datetime(2027, 1, 1)"),
    "unique list to set": Edit(
        data("x: list[str]"), data("x: set[str]"), f"Row([*{WORDS}])", f"row.x == {WORDS}"
    ),
    "set of records grows": Edit(
        *(data(each, name="Tag") + data("x: set[Tag]") for each in ("a: str", "a: str; b: int = 0")),
        f"Row(set(map(Tag, {WORDS})))",
        "len(row.x) == 8",
    ),
    "converted zero": converted("int", "date | None", "x or None", "0", "None"),
    "converted in a union": converted("int", "timedelta | int", MINUTES, "2", "timedelta(minutes=2)"),
    "integer for a Decimal to float": retyped(data, "Decimal", "float", "0", "0.0"),
    "converted unit": converted("int", "timedelta", MINUTES, "2", "timedelta(minutes=2)"),
    "converted cents": converted("int", "float", "x / 100 if type(x) is int else x", "250", "2.5"),
    "converted blank": converted("str", "int | None", "x or None", "''", "None"),
    "converted format": converted("str", "date", "x.replace('/', '-')", "'2027/01/02'", "date(2027, 1, 2)"),
    "seconds converted by a model": converted_by_model("int", "timedelta", SECONDS, "2", "timedelta(0, 2)"),
    "padded text converted by a model": converted_by_model("str", "int", "int(x)", "'007'", "7"),
    "price converted by a model": converted_by_model("str", "float", "float(x)", "'3.10'", "3.1"),
    "converted padded text": converted("str", "int", "int(x)", "'007'", "7"),
    "padding removed": converted("str", "int", "str(x).lstrip('0')", "'007'", "7"),
    "converted set": converted("list[int]", "set[int]", "set(x)", "[2, 1]", "{1, 2}"),
    "enum that folds case": to_enum("cls.__members__.get(x.upper(), cls.RED)", "Red"),
    "enum with an alias": to_enum("{'crimson': cls.RED}.get(x)", "crimson"),
    "excluded at its default": retyped(model, "str", EXCLUDED, "''", "''"),
    "excluded and computed": retyped(
        model, "str", EXCLUDED, "'a'", "'a'", "def model_post_init(self, _): self.x = 'a'"
    ),
    "excluded and moved": Edit(
        model("x: str"),
        model(
            f"x: {EXCLUDED}",
            "y: str = ''",
            "def model_post_init(self, _): self.x, self.y = '', self.y or self.x",
        ),
        "Row(x='a')",
        "row.y == 'a'",
    ),
    "hidden from logs": retyped(model, "str", "str = Field(repr=False)", "'a'", "'a'"),
    "wrapped in a list": converted("str", "list[str]", WRAP, "'a'", "['a']"),
    "wrapped and retired": Edit(
        model("x: str"),
        model("x: list[str]", validator(WRAP, "before")) + "RETIRED = {'Row.x': 1}",
        "Row(x='a')",
        "row.x == ['a']",
    ),
}
