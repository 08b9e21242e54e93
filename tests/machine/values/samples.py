"""Draws annotations, and values for them that users would pass: well typed, convertible, or troublesome.

Each value comes with a test of what may arrive. The tests restate the manual's table of conversions, and
share no code with the gate.
"""

import dataclasses
import datetime as dt
import enum
import itertools
import typing
import uuid
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

_numbers = itertools.count()


class Sample(NamedTuple):
    value: Any
    accepts: Callable[[Any], bool]
    may_be_refused: bool = False


class Kind(NamedTuple):
    annotation: Any
    draw: Callable[[Random], Sample]


class Color(enum.Enum):
    RED = "red"


class Mood(enum.Enum):
    ANGRY = "red"


def exactly(value, *converted, may_be_refused=False):
    """Return a sample without containers of the application's classes, whose text tells everything."""
    allowed = [(type(each), _text(each)) for each in (value, *converted)]
    return Sample(value, lambda got: (type(got), _text(got)) in allowed, may_be_refused)


def _text(value):
    if isinstance(value, dt.datetime):
        return value.isoformat(), getattr(value.tzinfo, "key", "")
    return repr(value)


def _one_of(annotation, *samples):
    return Kind(annotation, lambda rng: rng.choice(samples))


_NOON = dt.datetime(2030, 7, 1, 12)
_ID = uuid.UUID(int=7)
HASHABLE = [
    _one_of(int, exactly(0), exactly(-5), exactly(2**63)),
    _one_of(str, exactly(""), exactly("é"), exactly("oarlock/class")),
    _one_of(uuid.UUID, exactly(_ID)),
    _one_of(Color, exactly(Color.RED)),
]
SCALARS = [
    *HASHABLE,
    _one_of(bool, exactly(True)),
    _one_of(float, exactly(0.5), exactly(3, 3.0), exactly(2**53 + 1, may_be_refused=True)),
    _one_of(Decimal, exactly(Decimal("1.50")), exactly(2, Decimal(2))),
    _one_of(str, exactly(_ID, str(_ID), may_be_refused=True)),
    _one_of(Color, exactly(Mood.ANGRY, may_be_refused=True), exactly("red", Color.RED, may_be_refused=True)),
    _one_of(dt.date, exactly(_NOON.date())),
    _one_of(
        dt.datetime,
        exactly(_NOON),
        exactly(_NOON.replace(tzinfo=dt.UTC)),
        exactly(_NOON.replace(tzinfo=ZoneInfo("Europe/Oslo")), may_be_refused=True),
    ),
    _one_of(
        dict[str, Any],
        exactly({"a": [1, None, {"oarlock/class": "Decimal", "value": "1"}]}),
        *(exactly({"a": each}, may_be_refused=True) for each in (Decimal(1), (1, [2]), {3}, _NOON, _ID)),
    ),
]


def kind(rng, depth=3, hashable=False):
    """Draw an annotation, with a way to draw its values."""
    if depth == 0 or rng.random() < 0.15:
        return rng.choice(HASHABLE if hashable else SCALARS)
    if hashable:
        return _record(rng, depth, rng.choice(["frozen", "tuple"]), hashable=True)
    return rng.choice([_list, _set, _dict, _optional, _union, _special, _record, _record, _record])(
        rng, depth
    )


def _all(samples):
    def accepts(got):
        return len(got) == len(samples) and all(
            each.accepts(one) for each, one in zip(samples, got, strict=True)
        )

    return Sample([each.value for each in samples], accepts, any(each.may_be_refused for each in samples))


def _list(rng, depth):
    item, cls = kind(rng, depth - 1), rng.choice([list, tuple])

    def draw(rng):
        items = _all([item.draw(rng) for _ in range(rng.randrange(3))])
        given = rng.choice([cls, cls, list, tuple])
        return Sample(
            given(items.value),
            lambda got: type(got) in (cls, given) and items.accepts(got),
            items.may_be_refused or given is not cls,
        )

    return Kind(list[item.annotation] if cls is list else tuple[item.annotation, ...], draw)


def _set(rng, depth):
    item = kind(rng, depth - 1, hashable=True)

    def draw(rng):
        only = _all([item.draw(rng)])
        return only._replace(
            value=set(only.value), accepts=lambda got: type(got) is set and only.accepts(got)
        )

    return Kind(set[item.annotation], draw)


def _dict(rng, depth):
    key, item = kind(rng, depth - 1, hashable=True), kind(rng, depth - 1)

    def draw(rng):
        pair = _all([key.draw(rng), item.draw(rng)])
        return pair._replace(
            value=dict([pair.value]),
            accepts=lambda got: type(got) is dict and len(got) == 1 and pair.accepts(*got.items()),
        )

    return Kind(dict[key.annotation, item.annotation], draw)


def _optional(rng, depth):
    inner = kind(rng, depth - 1)
    return Kind(inner.annotation | None, lambda rng: inner.draw(rng) if rng.random() < 0.8 else exactly(None))


def _union(rng, depth):
    kinds = [_record(rng, depth, rng.choice(["dataclass", "model", "attrs", "struct"])) for _ in range(2)]
    return Kind(kinds[0].annotation | kinds[1].annotation, lambda rng: rng.choice(kinds).draw(rng))


def _special(rng, depth):
    reordered = OrderedDict(a=1, b=2)
    reordered.move_to_end("a")
    return rng.choice(
        [
            _one_of(Counter[str], exactly(Counter("aab"))),
            _one_of(OrderedDict[str, int], exactly(reordered)),
            _one_of(deque[int], exactly(deque([1])), exactly(deque([1], 2))),
        ]
    )


def _double(self):
    self.n *= 2


def _define(style, fields, base=None, doubles=False):
    """Create a class of a style, and return it with a function that makes an instance without validation."""
    name, bases = f"Record{next(_numbers)}", () if base is None else (base,)
    namespace = {"__post_init__": _double} if doubles else {}
    if style == "model":
        cls = pydantic.create_model(name, __base__=base, **{key: (each, ...) for key, each in fields.items()})
        return cls, lambda values: cls.model_construct(**values)
    if style == "attrs":
        made = {key: attrs.field(type=each) for key, each in fields.items()}
        cls = attrs.make_class(name, made, bases=bases or (object,), slots=True)
        cls.__annotations__ = fields
        return cls, lambda values: cls(*values.values())
    if style == "struct":
        cls = msgspec.defstruct(
            name, fields.items(), bases=bases or None, namespace=namespace, rename="upper"
        )
    elif style == "typed":
        cls = typing.TypedDict(name, fields)
    elif style == "tuple":
        cls = typing.NamedTuple(name, fields.items())
    else:
        cls = dataclasses.make_dataclass(
            name, fields.items(), bases=bases, namespace=namespace, frozen=style == "frozen"
        )
    return cls, lambda values: cls(**values)


def _record(rng, depth, style="", hashable=False):
    style = style or rng.choice(["dataclass", "frozen", "model", "attrs", "struct", "typed", "tuple"])
    # Pydantic knows only a part of the other classes, and cannot store records as keys.
    inner = _in_model(rng, depth) if style == "model" else kind(rng, depth - 1, hashable)
    count = "_n" if style == "attrs" else "n"
    fields = {"item": inner.annotation, count: int}
    doubles = style in ("dataclass", "struct") and rng.random() < 0.2
    variants = [(*_define(style, fields, doubles=doubles), {})]
    if style == "typed":
        variants.append((*variants[0][:2], {"more": 4}))
    elif style != "tuple":
        variants.append((*_define(style, {}, variants[0][0]), {}))
        variants.append((*_define(style, {"more": int}, variants[0][0]), {"more": 4}))

    def draw(rng):
        (_, make, more), item = rng.choice(variants), inner.draw(rng)
        value = make({"item": item.value, count: rng.randrange(1, 4), **more})
        read = dict.get if style == "typed" else getattr
        plain = {name: read(value, name) for name in (count, *more)}

        def accepts(got):
            is_same = type(got) is type(value) and all(
                read(got, name) == each for name, each in plain.items()
            )
            return is_same and item.accepts(read(got, "item"))

        return Sample(value, accepts, item.may_be_refused or doubles)

    return Kind(variants[0][0], draw)


def _in_model(rng, depth):
    if depth > 1 and rng.random() < 0.5:
        kinds = [_record(rng, depth - 1, "model") for _ in range(rng.randrange(1, 3))]
        annotation = kinds[0].annotation | kinds[-1].annotation
        return Kind(annotation, lambda rng: rng.choice(kinds).draw(rng))
    return rng.choice(SCALARS)
