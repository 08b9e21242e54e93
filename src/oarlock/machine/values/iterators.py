"""Finds the iterators in a result that becomes plain data, and whose classes no annotation names.

Pydantic writes an iterator as a list, and so leaves it empty. A result is encoded several times, first for
its checksum, so the caller would get an empty list.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any

from oarlock.machine.encoding.graph import reachable
from oarlock.machine.encoding.pydantic_models import is_model, written_names
from oarlock.machine.encoding.records import style_of
from oarlock.machine.encoding.tags import SEQUENCES


def holds_iterator(result: Any) -> bool:
    """Whether encoding a result may read an iterator. A record is written as its fields in any case."""
    classes = set(map(type, reachable([result], _written_parts)))
    return any(issubclass(each, Iterator) and not style_of(each) for each in classes)


def _written_parts(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return value.values()
    if isinstance(value, SEQUENCES):
        return value
    cls: type = type(value)
    if is_model(cls):
        return [*map(vars(value).get, written_names(cls)), *(value.__pydantic_extra__ or {}).values()]
    return [getattr(value, name, None) for name in _field_names(cls)]


@lru_cache(1024)
def _field_names(cls: type) -> Sequence[str]:
    """Return the fields of a record. Its annotations are not evaluated, because that can fail."""
    if dataclasses.is_dataclass(cls):
        return [each.name for each in dataclasses.fields(cls)]
    of_attrs = [each.name for each in getattr(cls, "__attrs_attrs__", ())]
    return of_attrs or [*getattr(cls, "__struct_fields__", ())]
