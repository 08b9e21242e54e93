"""Makes up for the ways in which a SQLModel with `table=True` differs from other Pydantic models.

It does not validate, so a decoded date would stay a text. It also has SQLAlchemy's state among its
attributes, and loses its fields when its session commits. The imports are safe wherever such a model exists.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

from oarlock.machine.annotations import parts_of

_CACHED = 4096

related_row_finders: list[Callable[[Any, str], bool]] = []
"""Each tells whether a row has related rows that are not loaded. The adapter for SQLAlchemy adds its own."""


def is_sqlmodel(cls: Any) -> bool:
    return hasattr(cls, "__sqlmodel_relationships__")


def is_table(cls: Any) -> bool:
    return is_sqlmodel(cls) and bool(cls.model_config.get("table"))


def is_relationship(cls: Any, name: str) -> bool:
    return name in getattr(cls, "__sqlmodel_relationships__", ())


def has_related_rows(row: Any, name: str) -> bool:
    """Whether a relationship is known to have rows."""
    if name in vars(row):
        return bool(vars(row)[name])
    return any(find(row, name) for find in related_row_finders)


def without_state(attributes: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes that are data, in an order that does not depend on how they were loaded."""
    from sqlalchemy.orm import InstanceState

    return {name: each for name, each in sorted(attributes.items()) if not isinstance(each, InstanceState)}


def check_loaded(model: Any) -> None:
    """Raise `ValueError` if a row in a model lacks fields, which its copy would fill with defaults."""
    for table in tables_in(model):
        if missing := type(table).model_fields.keys() - vars(table).keys():
            from sqlalchemy import inspect

            if inspect(table).has_identity:
                raise ValueError(
                    f"{type(table).__name__}.{min(missing)} is not loaded: call `session.refresh` after the "
                    "commit, or open the session with `expire_on_commit=False`"
                )


def with_typed_fields(model: Any) -> Any:
    """Give the fields of the tables in a decoded model their annotated types. Raises `ValueError`."""
    for table in tables_in(model):
        values = vars(table)
        for name, adapter in _adapters(table.__class__).items():
            if values.get(name) is not None:  # The database may fill in a field that cannot be None.
                values[name] = adapter.validate_python(values[name], by_alias=False, by_name=True)
    return model


@lru_cache(_CACHED)
def _adapters(cls: Any) -> dict[str, Any]:
    from pydantic import PydanticSchemaGenerationError, TypeAdapter

    adapters: dict[str, Any] = {}
    for name, field in cls.model_fields.items():
        try:
            adapters[name] = TypeAdapter(field.annotation)
        except PydanticSchemaGenerationError:
            continue  # The comparison with the original finds out whether such a value has arrived.
    return adapters


def tables_in(value: Any) -> Iterator[Any]:
    """Find the rows in a model, a list, a tuple or a dictionary."""
    cls: Any = type(value)
    if may_have_tables(cls):
        if is_table(cls):
            yield value
        else:
            yield from tables_in(vars(value))
    elif issubclass(cls, (list, tuple, dict)):
        for each in value.values() if isinstance(value, dict) else value:
            yield from tables_in(each)


@lru_cache(_CACHED)
def may_have_tables(cls: Any) -> bool:
    """Whether a class is a SQLModel, or has one among the annotations of its fields."""
    left, seen = [cls], set()
    while left:
        for each in parts_of(left.pop()):
            if isinstance(each, type) and each not in seen:
                if is_sqlmodel(each):
                    return True
                seen.add(each)
                left += [field.annotation for field in getattr(each, "__pydantic_fields__", {}).values()]
    return False
