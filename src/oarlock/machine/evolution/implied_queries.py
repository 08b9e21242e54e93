"""Keeps the query `values` of a dictionary out of a `ClassSchema`, in which `items` implies its types.

The checksum of a schema is stored, and members and clients compare it. If it covered a query that only a
later release of Oarlock has, an upgrade of Oarlock would look like an edit of the application's class.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from oarlock.machine.evolution.nodes import ClassSchema, Types

_MARK = "__oarlock_follows_items__"


def follows_items[F: Callable[..., Any]](values: F) -> F:
    """Mark a query `values` that returns the second halves of the pairs from the query `items`."""
    setattr(values, _MARK, True)
    return values


def is_implied(query: Callable[..., Any]) -> bool:
    return hasattr(query, _MARK)


def result_types(schema: ClassSchema, name: str) -> Types | None:
    """Return the types of a method's result, or None if the schema does not tell them."""
    if name in schema.results or name.rpartition(".")[2] != "values":
        return schema.results.get(name)
    items = schema.results.get(name.removesuffix("values") + "items")
    if not items or items[0].kind != "list":  # A subclass may have overridden `items`.
        return None
    pair = items[items[0].inner[0]]
    is_pair = pair.kind == "tuple" and len(pair.inner) == 2
    return [replace(items[0], inner=pair.inner[1:]), *items[1:]] if is_pair else None
