"""`is_equal`: compares a value with its copy, for which `==` is not enough.

Some values are unequal to a faithful copy, and so is everything that contains them:

- a local time in the hour that a clock change repeats or skips, if the copy only has its offset (PEP 495);
- NaN, as a float or a `Decimal`;
- a record that is compared by identity, as with `@dataclass(eq=False)`.
"""

from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from typing import Any

from oarlock.machine.encoding.graph import MAP, SEQUENCE, SET, attributes, children, layout
from oarlock.machine.encoding.mappings import thawed
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.records import style_of


def is_equal(value: Any, copy: Any) -> bool:
    """Whether two values are equal, or are only unequal because a part of them equals no copy of itself.

    Like `==`, and unlike a `Comparison`, this ignores the names of time zones and the classes of numbers.
    """
    left, seen = [(value, copy)], dict[tuple[int, int], Any]()
    while left:
        one, other = pair = left.pop()
        if seen.setdefault((id(one), id(other)), pair) is not pair:
            continue
        with suppress(TypeError, ValueError, ArithmeticError):  # Arrays and signaling NaNs refuse.
            if one == other:
                continue
        if (inner := _inner_pairs(one, other)) is not None:
            left += inner
        elif not _is_alike(one, other):
            return False
    return True


def _inner_pairs(one: Any, other: Any) -> list[tuple[Any, Any]] | None:
    """Pair the contents of two records or containers. Return None if they do not match."""
    one, other = thawed(one), thawed(other)
    cls = type(one)
    if cls is type(other) and style_of(cls) is not None:
        ours, theirs = attributes(one), attributes(other)
        return [(ours[name], theirs[name]) for name in ours] if ours.keys() == theirs.keys() else None
    if (kind := layout(cls).kind) not in (SEQUENCE, MAP, SET) or not _is_related(one, other):
        return None
    with suppress(TypeError, ValueError, OverflowError):  # The sizes differ, or an item has no encoding.
        if kind is SET:
            one, other = sorted(one, key=encode_value), sorted(other, key=encode_value)
        return [*zip(children(one), children(other), strict=True)]
    return None


def _is_related(one: Any, other: Any) -> bool:
    """Whether a copy has the class of a container, or the plain class from which that is derived."""
    return type(one) is type(other) or (type(other) in (list, tuple, dict) and isinstance(one, type(other)))


def _is_alike(one: Any, other: Any) -> bool:
    if isinstance(one, datetime) and isinstance(other, datetime):
        return one.isoformat() == other.isoformat()
    return type(one) is type(other) and isinstance(one, float | Decimal) and str(one) == str(other)
