"""Finds the iterators in a result that becomes plain data, and whose classes no annotation names.

Pydantic writes an iterator as a list, and so leaves it empty. A result is encoded several times, first for
its checksum, so the caller would get an empty list.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any

from oarlock.machine.encoding.graph import attributes, children, reachable
from oarlock.machine.encoding.pydantic_models import is_model, written_names
from oarlock.machine.encoding.records import style_of
from oarlock.machine.encoding.tags import SEQUENCES
from oarlock.machine.encoding.type_tree import Kind, tree_of


def holds_iterator(result: Any) -> bool:
    """Whether the encoding of a result reads an iterator. A record is written as its fields in any case."""
    classes = set(map(type, reachable([result], _written_parts)))
    return any(issubclass(each, Iterator) and not style_of(each) for each in classes)


def _written_parts(value: Any) -> Iterable[Any]:
    if isinstance(value, (dict, *SEQUENCES)):
        return children(value)
    cls: type = type(value)
    if is_model(cls):
        return [*map(vars(value).get, written_names(cls)), *(value.__pydantic_extra__ or {}).values()]
    return map(attributes(value).get, names) if (names := _field_names(cls)) else ()


@lru_cache(1024)
def _field_names(cls: type) -> frozenset[str]:
    tree = tree_of(cls)
    return tree.record.names if tree.kind is Kind.RECORD else frozenset()
