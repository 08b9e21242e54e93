"""Draws types, and values for them: mostly right ones, but also wrong, shared and subclassed ones."""

import dataclasses
import enum
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import typing_extensions


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 2


class Right(enum.Flag):
    READ = 1
    WRITE = 2


class Text(str):
    pass


PARIS = ZoneInfo("Europe/Paris")
ZONES = [None, UTC, UTC, PARIS, ZoneInfo("Europe/London"), timezone(timedelta(hours=-5.5), "west")]
MOMENTS = [datetime(year, 1, 2, 3, 4, 5, 678901, zone) for zone in ZONES for year in (1965, 2030)]
MOMENTS.append(pydantic.TypeAdapter(datetime).validate_python("2030-01-01T00:00:00+02:00"))
ODD_MOMENTS = [
    datetime(2030, 10, 27, 2, 30, tzinfo=PARIS, fold=1),
    datetime(2030, 3, 31, 2, 30, tzinfo=PARIS),
    datetime(1800, 1, 1, tzinfo=PARIS),
    datetime(2030, 1, 1, tzinfo=timezone(timedelta(seconds=90))),
    *(datetime(year, 1, 1, 0, 0, 0, 999999, UTC) for year in (1, 2, 9998)),
    datetime.min.replace(tzinfo=timezone(timedelta(hours=1))),
    "2030-01-01T00:00:00Z",
]
PLAIN = [None, 1, 2.0, "a", True, [], {"a": [1, {"b": 0.5}]}]
NOT_PLAIN = [(1,), {1: 2}, b"a", float("nan"), {"oarlock/class": "set"}, 1 << 70, Decimal(1), MOMENTS[6]]

# Each row has an annotation, its usual values, and odd ones.
KEYS = [
    (int, [0, -7, 1 << 62], [True, 1 << 70, Size.SMALL, 1.0, "1"]),
    (str, ["", " Ab ", "é\0"], ["\ud800", Text("a"), Color.RED, UUID(int=1), "oarlock/class"]),
    (UUID, [UUID(int=1), UUID(int=1 << 127)], [str(UUID(int=2))]),
    (date, [date.min, date(2030, 1, 1)], MOMENTS[:1]),
    (Color, list(Color), ["red"]),
    (Size, list(Size), [1]),
    (tuple[int, str], [(1, "a"), (2, "b")], [(1,), (True, "a")]),
    (Any, ["a", "b"], [1, None, (1,)]),
]
LEAVES = [
    *KEYS,
    *[(datetime, MOMENTS, ODD_MOMENTS)] * 5,
    (bool, [True, False], [1]),
    (bytes, [b"", "é".encode()], [b"\xff", bytearray(b"a"), "a"]),
    (float, [0.1, -0.0, 1e300, 5e-324, 3], [float("nan"), float("inf"), (1 << 53) + 1, True]),
    (Decimal, [*map(Decimal, ["1.50", "-0", "1E+3", "0." + "1" * 40])], [Decimal("NaN"), 1, 0.5, "1"]),
    (time, [time(1, 2), time.max], [time(1, tzinfo=zone) for zone in ZONES]),
    (timedelta, [timedelta(0), timedelta(400, 1, 1), timedelta(-1, 2, 3)], [timedelta.max, timedelta.min]),
    (Right, [Right.READ, Right.READ | Right.WRITE], [Right(0)]),
    (Literal["a", 1], ["a", 1], [True, "b", 1.0]),
    (int | str | float, [1, "1", 1.0], [True, None]),
    (Any, PLAIN, NOT_PLAIN),
    (object, PLAIN, NOT_PLAIN),
    (Annotated[int, msgspec.Meta(gt=0)], [1], [0]),
    (pydantic.PositiveInt, [1], [0]),
]
LEAVES_IN_MODELS = [
    (pydantic.AwareDatetime, MOMENTS[2:], [*MOMENTS[:2], *ODD_MOMENTS]),
    (Annotated[Decimal, pydantic.Field(decimal_places=2)], [Decimal("1.500")], [Decimal("1.555")]),
    (Annotated[str, pydantic.StringConstraints(to_lower=True)], ["a", "A"], [1]),
    (Annotated[int, pydantic.AfterValidator(abs)], [1, -1], [None]),
    (Annotated[int, pydantic.PlainSerializer(lambda number: 0)], [0, 1], [None]),
    (pydantic.SecretStr, [pydantic.SecretStr("a")], ["a"]),
    (str | UUID, ["a", UUID(int=1)], [1]),
]
CONFIGS = [
    *[{}] * 4,
    *({name: True} for name in ("strict", "frozen", "str_strip_whitespace", "use_enum_values")),
    {"extra": "allow"},
    {"alias_generator": str.upper, "serialize_by_alias": True},
]


class Drawn(NamedTuple):
    annotation: Any
    make: Callable[[], Any]


class Draw:
    """The types and values of one seed. `oddity` is the chance that a part of a value is unusual."""

    def __init__(self, seed):
        self.random, self.oddity, self._classes = Random(seed), 0.0, 0

    def _is_odd(self):
        return self.random.random() < self.oddity

    def type(self, depth=3, in_model=False):
        if self.random.random() < (1, 0.7, 0.3, 0)[depth]:
            return self._leaf(LEAVES + LEAVES_IN_MODELS * in_model)
        kinds = [self._record, self._record, self._record, self._items, self._pairs, self._union]
        annotation, make = self.random.choice(kinds)(depth - 1, in_model)
        made = []

        def make_or_share():
            made.append(made[-1] if made and self._is_odd() else make())
            return made[-1]

        return Drawn(annotation, make_or_share)

    def _leaf(self, rows):
        annotation, usual, odd = self.random.choice(rows)

        def make():
            value = self.random.choice(odd if self._is_odd() else usual)
            return msgspec.to_builtins(value) if type(value) in (list, dict) else value  # a deep copy

        return Drawn(annotation, make)

    def _some(self, make):
        return [make() for _ in range(self.random.randrange(4))]

    def _items(self, depth, in_model):
        cls = self.random.choice([list, list, list, tuple, set, frozenset, deque])
        item = self._leaf(KEYS) if cls in (set, frozenset) else self.type(depth, in_model)
        annotation = tuple[item.annotation, ...] if cls is tuple else cls[item.annotation]
        others = [list, tuple]
        return annotation, lambda: (self.random.choice(others) if self._is_odd() else cls)(
            self._some(item.make)
        )

    def _pairs(self, depth, in_model):
        key, item = self._leaf(KEYS), self.type(depth, in_model)

        def make():
            pairs = dict(self._some(lambda: (key.make(), item.make())))
            others = [OrderedDict(pairs), Counter(pairs), defaultdict(list, pairs)]
            return self.random.choice(others) if self._is_odd() else pairs

        return dict[key.annotation, item.annotation], make

    def _union(self, depth, in_model):
        if self.random.random() < 0.3:
            one, other = (Drawn(*self._record(depth, in_model)) for _ in range(2))
        else:
            one, other = self.type(depth, in_model), Drawn(None, lambda: None)
        return one.annotation | other.annotation, lambda: self.random.choice([one, one, other]).make()

    def _record(self, depth, in_model):
        styles = [self._model] * (12 if in_model else 4) + [self._dataclass] * 3
        style = self.random.choice([*styles, self._struct, self._attrs, self._named_tuple, self._typed_dict])
        names = "abc"[: self.random.randint(1, 3)]
        fields = {name: self.type(depth, in_model or style == self._model) for name in names}
        self._classes += 1
        cls = style(f"Class{self._classes}", {name: each.annotation for name, each in fields.items()})
        subclass = type(cls)(f"Sub{cls.__name__}", (cls,), {"__module__": __name__})

        def make():
            given = {name: each.make() for name, each in fields.items()}
            own = self.random.choice([subclass, subclass, dict]) if self._is_odd() else cls
            if style in (self._model, self._dataclass) and self.random.random() < 0.5:
                given["note"] = "set"
            value = getattr(own, "model_construct", own)(**given)
            if self._is_odd():
                self._tamper_with(value)
            return value

        return cls, make

    def _tamper_with(self, record):
        """Add an attribute, remove one, or change their order."""
        with suppress(TypeError, KeyError):
            own = record if type(record) is dict else vars(record)
            match self.random.randrange(4):
                case 0:
                    own["undeclared"] = 1
                case 1:
                    own["undeclared"] = own.pop("note")
                case 2:
                    own["a"] = own.pop("a")
                case 3:
                    del own["a"]

    def _model(self, name, fields):
        note = pydantic.Field(None, exclude=self.random.random() < 0.1)
        config = self.random.choice(CONFIGS) | {"arbitrary_types_allowed": True}
        required = {key: (each, ...) for key, each in fields.items()}
        return pydantic.create_model(name, __config__=config, **required, note=(str | None, note))

    def _dataclass(self, name, fields):
        hook = {"__post_init__": lambda self: setattr(self, "note", f"{self.note}!")}
        options = self.random.choice([{}, {}, {"slots": True}, {"frozen": True}, {"namespace": hook}])
        return dataclasses.make_dataclass(name, [*fields.items(), ("note", str | None, None)], **options)

    def _struct(self, name, fields):
        options = self.random.choice([{"tag": True}, {"array_like": True}, {"rename": "upper"}])
        return msgspec.defstruct(name, list(fields.items()), **options)

    def _attrs(self, name, fields):
        return attrs.define(type(name, (), {"__annotations__": fields}))

    def _named_tuple(self, name, fields):
        return typing.NamedTuple(name, list(fields.items()))

    def _typed_dict(self, name, fields):
        return typing_extensions.TypedDict(name, fields)
