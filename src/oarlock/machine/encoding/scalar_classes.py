"""Restores the class of a scalar that decoding has replaced with an equivalent one.

A state may have the integer 0 in the place of a `Decimal`, or an enum member in a model that would hold its
value. A restored member must have the same, because `100 / 3` is not `Decimal(100) / 3`.
"""

import enum
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any

from oarlock.machine.encoding.pydantic_models import is_model
from oarlock.machine.encoding.type_tree import Kind, tree_of

_NUMBERS: dict[str, Any] = {each.__name__: each for each in (int, float, Decimal)}
_PLAIN = (str, int, float)


class Scalars(enum.IntEnum):
    """The scalars whose classes a snapshot stores."""

    NONE = 0
    NUMBERS = 1
    """A release that ignores their classes loads what it would load from a snapshot of its own."""
    ALL = 2


def lost_class(value: Any, decoded: Any, which: Scalars) -> str:
    """Return the name of a scalar's class, if `with_class` has to restore it, and otherwise ""."""
    classes = {type(value), type(decoded)}
    if isinstance(value, enum.Enum):
        is_lost = which is Scalars.ALL and type(decoded) in _PLAIN and value.value == decoded
    else:
        is_lost = classes in ({int, Decimal}, {float, Decimal}) and value == decoded
    return type(value).__name__ if is_lost and which else ""


def lost_classes(items: Any, decoded: Any, which: Scalars) -> dict[str, str]:
    """Like `lost_class`, for the items of a set, by the text of each decoded one."""
    if set(map(type, items)) == (classes := set(map(type, decoded))) and len(classes) == 1:
        return {}
    copies = {each: each for each in decoded}
    pairs = ((each, copies.get(each.value if isinstance(each, enum.Enum) else each)) for each in items)
    return dict(sorted((str(copy), name) for each, copy in pairs if (name := lost_class(each, copy, which))))


def with_class(decoded: Any, name: str, enums: Sequence[Any]) -> Any:
    """Return a scalar as the class that it had, unless the reader has made something else of it.

    Args:
        enums: The enums in the annotation of the value's field.
    """
    if name in _NUMBERS:
        with suppress(ArithmeticError, TypeError, ValueError):
            if lost_class(number := _NUMBERS[name](decoded), decoded, Scalars.NUMBERS):
                return number
    elif name and type(decoded) in _PLAIN:
        # The enum may have been renamed.
        for cls in [each for each in enums if each.__name__ == name] or enums:
            with suppress(ValueError):
                return cls(decoded)
    return decoded


@lru_cache(maxsize=4096)
def enums_by_field(cls: Any) -> dict[str, list[Any]]:
    """Return the enums that each field of a model can hold. Another class has no entries."""
    if not is_model(cls) or (tree := tree_of(cls)).kind is not Kind.RECORD:
        return {}
    return {
        name: [each.cls for each in inner.walk() if isinstance(each.cls, enum.EnumType)]
        for name, inner in tree.fields.values()
    }
