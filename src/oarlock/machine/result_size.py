"""Tells whether a value is too large for a message, without encoding it.

The size is a lower bound of the encoded size, so a value that fits is never refused. The walk stops soon
after the limit, so its time depends on the limit and not on the value. Long collections are measured in
chunks, by built-in functions, which is about ten times faster than visiting each item in Python.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import lru_cache, partial
from itertools import chain, islice, repeat
from operator import is_not
from typing import Any

import msgspec

from oarlock.machine.pydantic_models import fields_of, is_model

_TEXTS = frozenset({str, bytes, bytearray})
_SCALARS = frozenset({int, bool, float, type(None)})
_FLOAT_BYTES = 9
_SEQUENCES = (list, tuple, set, frozenset)
_FEW = 12
"""Up to this many items are visited one by one, which is faster than forming chunks."""
_CHUNK = 4096


def size_above(value: object, limit: int) -> int:
    """Return 0 if a value may fit into `limit` bytes, and otherwise a size that its encoding has at least."""
    try:
        walk = _Walk(limit, vars)
        walk.add(value)
        if walk.size > limit and walk.has_models:  # A model may serialize less than its attributes.
            walk = _Walk(limit, fields_of)
            walk.add(value)
    except MemoryError:
        raise
    except Exception:  # The encoder reports values that contain themselves, and models that fail.
        return 0
    return walk.size if walk.size > limit else 0


def size_of_items(items: Iterable[Any]) -> int:
    """Return a size that the encodings of some items of plain data have at least, all together."""
    walk = _Walk(1 << 62, fields_of)
    walk.add_many(items)
    return walk.size


class _Walk:
    """Adds up the sizes of values until a limit is exceeded.

    Args:
        read_model: Returns the contents of a Pydantic model.
    """

    __slots__ = ("_limit", "_read_model", "has_models", "size")

    def __init__(self, limit: int, read_model: Callable[[Any], Any]) -> None:
        self._limit = limit
        self._read_model = read_model
        self.size = 0
        self.has_models = False

    def add(self, value: Any) -> None:
        kind: Any = type(value)
        if kind in _TEXTS:
            self.size += 1 + len(value)
        elif kind in _SCALARS:
            self.size += _FLOAT_BYTES if kind is float else 1
        elif isinstance(value, dict):
            self.size += 1
            self._add_items(dict.keys(value))
            self._add_items(dict.values(value))
        elif isinstance(value, _SEQUENCES):
            self.size += 1
            self._add_items(value)
        elif (fields := _fields(kind)) is not None:
            self._add_items(
                [each for name, omitted in fields if (each := getattr(value, name, omitted)) is not omitted]
            )
        elif kind is msgspec.Raw or kind is memoryview:
            self.size += len(value)
        elif is_model(kind):
            self.has_models = True
            self.add(self._read_model(value))

    def _add_items(self, items: Collection[Any]) -> None:
        if len(items) <= _FEW:
            self._add_each(items)
        elif len(items) <= _CHUNK and self.size <= self._limit:
            self._add_chunk(list(items))
        else:
            self.add_many(items)

    def _add_each(self, items: Iterable[Any]) -> None:
        for each in items:
            if self.size > self._limit:
                return
            self.add(each)

    def add_many(self, items: Iterable[Any]) -> None:
        left = iter(items)
        while self.size <= self._limit and (chunk := list(islice(left, _CHUNK))):
            self._add_chunk(chunk)

    def _add_chunk(self, chunk: list[Any]) -> None:
        kinds = set(map(type, chunk))
        if kinds <= _TEXTS:
            self.size += len(chunk) + sum(map(len, chunk))
        elif kinds <= _SCALARS:
            self.size += len(chunk) * (_FLOAT_BYTES if kinds == {float} else 1)
        elif len(kinds) == 1 and (columns := _columns(chunk)) is not None:
            self.size += len(chunk)
            for column in columns:
                self.add_many(column)
        else:
            self._add_each(chunk)


def _columns(chunk: list[Any]) -> Iterable[Iterable[Any]] | None:
    """Group the contents of containers of one class so that a group usually has one type, or return None."""
    first = chunk[0]
    kind: Any = type(first)
    if isinstance(first, dict):
        return chain.from_iterable(map(dict.keys, chunk)), chain.from_iterable(map(dict.values, chunk))
    if isinstance(first, tuple) and len(first) <= _FEW and len(set(map(len, chunk))) == 1:
        contents = list(chain.from_iterable(chunk))
        return [contents[place :: len(first)] for place in range(len(first))]
    if isinstance(first, _SEQUENCES):
        return [chain.from_iterable(chunk)]
    if (fields := _fields(kind)) is not None:
        return [_column(chunk, name, omitted) for name, omitted in fields]
    return None


def _column(objects: list[Any], name: str, omitted: object) -> Iterator[Any]:
    return filter(partial(is_not, omitted), map(getattr, objects, repeat(name), repeat(omitted)))


@lru_cache(maxsize=1024)
def _fields(kind: Any) -> list[tuple[str, object]] | None:
    """Return the encoded fields of a class, each with the value at which it is omitted; None if it has none.

    A field whose default may be omitted although it is another object is left out.
    """
    if issubclass(kind, msgspec.Struct):
        if not kind.__struct_config__.omit_defaults:
            return [(name, msgspec.UNSET) for name in kind.__struct_fields__]
        return [
            (each.name, each.default)
            for each in msgspec.structs.fields(kind)
            if each.default_factory is msgspec.NODEFAULT
        ]
    if dataclasses.is_dataclass(kind):
        names = [each.name for each in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [each.name for each in kind.__attrs_attrs__]
    else:
        return None
    return [(name, msgspec.UNSET) for name in names if not name.startswith("_")]
