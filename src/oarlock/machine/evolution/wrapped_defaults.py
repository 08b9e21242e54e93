"""The defaults of a dataclass that are wrapped in a `pydantic.Field`.

Only Pydantic's constructor unwraps them. If an encoding lacks such a field, because it was written before the
class had it, msgspec takes the `Field` itself for the value.
"""

import enum
from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from msgspec import NODEFAULT

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import attributes, reachable


def is_wrapped(default: Any) -> bool:
    """Whether a default is a result of `pydantic.Field`."""
    return type(default).__name__ == "FieldInfo" and type(default).__module__.startswith("pydantic.")


def plain_default(field: Any) -> Any:
    """Return the default in a `pydantic.Field` if it is a scalar or an empty collection, or `NODEFAULT`."""
    if field.default_factory is not None:
        is_empty = field.default_factory in (list, dict, set, frozenset, tuple)
        return field.default_factory() if is_empty else NODEFAULT
    is_scalar = type(field.default) in ATOMS or isinstance(field.default, Decimal | enum.Enum)
    return field.default if is_scalar else NODEFAULT


def unwrap_defaults(decoded: Iterable[Any]) -> None:
    """Give each dataclass in some decoded values the plain defaults in place of their wrappers."""
    for value in reachable(decoded):
        for name, each in [*attributes(value).items()]:
            if is_wrapped(each) and (default := plain_default(each)) is not NODEFAULT:
                object.__setattr__(value, name, default)
