"""Reads `__oarlock_was__`, in which a class gives the former names of its fields or attributes."""

from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Any

DECLARATION = "__oarlock_was__"


@lru_cache(maxsize=4096)
def _former_names(cls: Any) -> Mapping[str, str]:
    found: dict[str, str] = {}
    for declared in _declarations(cls):
        found |= declared if isinstance(declared, dict) else {}
    return {name: former for name, former in found.items() if name != former}


former_names: Callable[[Any], Mapping[str, str]] = _former_names
"""Returns the former name of each field that a class or one of its bases has renamed."""


def _declarations(cls: Any) -> list[Any]:
    """Return the declarations of a class, first those of its bases."""
    # The bases of a `TypedDict` are not in its `__mro__`.
    bases = vars(cls).get("__orig_bases__", ()) if issubclass(cls, dict) else ()
    inherited = [each for base in bases if isinstance(base, type) for each in _declarations(base)]
    return inherited + [
        vars(base)[DECLARATION] for base in reversed(cls.__mro__) if DECLARATION in vars(base)
    ]


def by_former_names(cls: type, values: dict[str, Any]) -> dict[str, Any]:
    """Return an instance's attributes under their former names. The caller must not change the result."""
    if not (former := former_names(cls)):
        return values
    # A record that is stored by position may have given a former name to another field.
    kept = {name: each for name, each in former.items() if each not in values}
    return {kept.get(name, name): each for name, each in values.items()}


def is_positional(cls: type) -> bool:
    """Whether the instances of a record are stored by position."""
    return issubclass(cls, tuple) or getattr(getattr(cls, "__struct_config__", None), "array_like", False)


def current_name(cls: type, stored: str) -> str:
    """Return the name that a class now has for a stored field."""
    return next((name for name, each in former_names(cls).items() if each == stored), stored)


def check_former_names(cls: type, names: Collection[str]) -> None:
    """Raise `TypeError` unless a class's declaration gives each of its fields a stored name of its own."""
    label, former = f"{cls.__name__}.{DECLARATION}", former_names(cls)
    for declared in _declarations(cls):
        if not isinstance(declared, dict) or {*map(type, [*declared, *declared.values()])} - {str}:
            raise TypeError(f'{label} has to be a dictionary such as {{"new_name": "old_name"}}')
    for name, stored in former.items():
        if name not in names:
            raise TypeError(
                f"{label} names {name!r}, which the class does not have: write each entry as "
                '"new_name": "old_name", and remove it along with its field'
            )
        if stored in names or [*former.values()].count(stored) > 1:
            raise TypeError(
                f"{label} stores {name!r} as {stored!r}, and so another field cannot have that name"
            )
