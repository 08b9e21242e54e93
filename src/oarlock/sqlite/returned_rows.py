"""Recognizes the rows that a logged statement has returned, although another SQLite gives them other types.

In `RETURNING`, SQLite 3.40 treats all of a table's columns like its first one. So it returns 5 for the 5.0 of
a REAL column, or 5.0 for the 5 of an INTEGER column. The log only has a checksum of the leader's rows, which
includes the types. This module therefore tries the forms that equal rows can have.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import chain, combinations, islice
from typing import Any

from oarlock.sqlite.recording import checksum_of_rows

_FORMS_MIN, _FORMS_MAX = 32, 8192
"""How many forms are tried. Each has a chance of 2⁻³² to match rows that really differ."""
_VALUES_MAX = 2_000_000
"""Between those bounds, the search ends after converting about this many values."""


def may_have_checksum(rows: Sequence[Sequence[Any]], checksum: int) -> bool:
    """Whether some rows have a checksum once the whole numbers in some columns are given the other type."""
    if not rows:
        return False
    forms = min(max(_VALUES_MAX // (len(rows) * len(rows[0])), _FORMS_MIN), _FORMS_MAX)
    for kind in (float, int):
        columns = [each for each in range(len(rows[0])) if any(_is_whole(row[each], kind) for row in rows)]
        for chosen in islice(_subsets(columns), forms // 2):
            if checksum_of_rows([_converted(row, chosen, kind) for row in rows]) == checksum:
                return True
    return False


def _is_whole(value: object, kind: type) -> bool:
    """Whether a value has a type, and an equal value of the other numeric type exists in SQLite."""
    if not isinstance(value, int | float) or type(value) is not kind:
        return False
    return abs(value) < 2**63 and int(value) == float(value)


def _converted(row: Sequence[Any], columns: Collection[int], kind: type) -> list[Any]:
    other = int if kind is float else float
    return [
        other(value) if place in columns and _is_whole(value, kind) else value
        for place, value in enumerate(row)
    ]


def _subsets(columns: list[int]) -> Iterator[tuple[int, ...]]:
    """Yield the subsets that are not empty, beginning with those that have nearly all or nearly none."""
    count = len(columns)
    sizes = sorted(range(1, count + 1), key=lambda size: min(size, count - size))
    return chain.from_iterable(combinations(columns, size) for size in sizes)
