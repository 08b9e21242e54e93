"""Draws random arguments for the methods of a tested state machine, based on their type annotations.

Values come from a deliberately small set, because clients that contend for the same keys find more bugs. Some
arguments are boundary values of their type.
"""

from __future__ import annotations

import random
import string
from typing import Any

import msgspec.inspect as types

from oarlock.errors import UsageError
from oarlock.machine.values.type_info import info_of
from oarlock.machine.values.type_tree import tree_of

_WORDS = ("a", "b", "c", "ann", "bob", "oar")
_ODD_WORDS = ("", "é", "a b", "x" * 40)
_DEPTH_MAX = 3


def draw_value(annotation: Any, rng: random.Random) -> Any:
    """Draw a value of a type.

    Raises:
        UsageError: the type is not specific enough.
    """
    try:
        info = info_of(tree_of(annotation))
    except TypeError as error:
        raise UsageError(f"no random values for {annotation!r}: {error}") from None
    return _draw(info, rng, 0)


def _draw(info: types.Type, rng: random.Random, depth: int) -> Any:
    match info:
        case types.NoneType():
            return None
        case types.BoolType():
            return rng.random() < 0.5
        case types.IntType():
            return _integer(info, rng)
        case types.FloatType():
            return _float(info, rng)
        case types.StrType():
            return _text(info, rng)
        case types.BytesType():
            return _text(types.StrType(info.min_length, info.max_length), rng).encode()
        case types.EnumType():
            return rng.choice(list(info.cls))
        case types.LiteralType():
            return rng.choice(list(info.values))
        case types.UnionType():
            none = [each for each in info.types if isinstance(each, types.NoneType)]
            return _draw(rng.choice(none if none and depth > _DEPTH_MAX else info.types), rng, depth)
        case types.TupleType():
            return tuple(_draw(each, rng, depth + 1) for each in info.item_types)
        case types.ListType() | types.VarTupleType() | types.SetType() | types.FrozenSetType():
            items = [_draw(info.item_type, rng, depth + 1) for _ in range(_length(info, rng, depth))]
            return _KINDS[type(info)](items)
        case types.DictType():
            size = _length(info, rng, depth)
            return {
                _draw(info.key_type, rng, depth + 1): _draw(info.value_type, rng, depth + 1)
                for _ in range(size)
            }
        case types.StructType() | types.DataclassType() | types.NamedTupleType() | types.TypedDictType():
            return _fields(info, rng, depth)
        case _:
            raise UsageError(f"no random values for {type(info).__name__.removesuffix('Type').lower()}")


_KINDS: dict[type, Any] = {
    types.ListType: list,
    types.VarTupleType: tuple,
    types.SetType: set,
    types.FrozenSetType: frozenset,
}


def _integer(info: types.IntType, rng: random.Random) -> int:
    low = info.ge if info.ge is not None else info.gt + 1 if info.gt is not None else None
    high = info.le if info.le is not None else info.lt - 1 if info.lt is not None else None
    if low is None and high is None and info.multiple_of is None:
        return rng.choice((0, 1, -1, 2**31, -(2**53))) if rng.random() < 0.1 else rng.randint(0, 9)
    first = low if low is not None else min(0, high or 0) - 10
    last = high if high is not None else first + 10
    if rng.random() < 0.8:
        last = min(last, first + 10)
    number = rng.randint(first, last)
    if info.multiple_of:
        number -= number % info.multiple_of
        number += info.multiple_of if number < first else 0
    return number


def _float(info: types.FloatType, rng: random.Random) -> float:
    low = info.ge if info.ge is not None else info.gt
    high = info.le if info.le is not None else info.lt
    first = low if low is not None else (high - 10.0 if high is not None else 0.0)
    last = high if high is not None else first + 10.0
    return first + (last - first) * rng.choice((0.25, 0.5, 0.75))


def _text(info: types.StrType, rng: random.Random) -> str:
    if info.pattern is not None:
        raise UsageError("no random values for a string with a pattern")
    word = rng.choice(_ODD_WORDS if rng.random() < 0.05 else _WORDS)
    word = word.ljust(info.min_length or 0, rng.choice(string.ascii_lowercase))
    return word if info.max_length is None else word[: info.max_length]


def _length(info: Any, rng: random.Random, depth: int) -> int:
    least: int = info.min_length or 0
    most: int = least + 3 if info.max_length is None else info.max_length
    return least if depth >= _DEPTH_MAX else rng.randint(least, min(most, least + 3))


def _fields(info: Any, rng: random.Random, depth: int) -> Any:
    if depth > 2 * _DEPTH_MAX:
        raise UsageError(f"no random values for {info.cls.__name__}: it contains itself")
    values = {
        field.name: _draw(field.type, rng, depth + 1)
        for field in info.fields
        if field.required or (depth < _DEPTH_MAX and rng.random() < 0.7)
    }
    return info.cls(**values)
