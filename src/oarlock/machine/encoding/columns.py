"""Turns many records into columns, so that a walk can leave the loop over each field's values to C."""

from collections.abc import Sequence
from operator import itemgetter
from typing import Any

ROWS_MIN = 8
"""Fewer values than this are visited faster one at a time."""


def as_columns(rows: Sequence[dict[Any, Any]]) -> dict[str, list[Any]] | None:
    """Return the values of some dictionaries by key, or None unless all have the same names as keys."""
    if len(set(map(len, rows))) != 1 or not set(map(type, rows[0])) <= {str}:
        return None
    try:
        return {name: list(map(itemgetter(name), rows)) for name in rows[0]}
    except KeyError:
        return None
