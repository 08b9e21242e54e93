"""Substitutes the type arguments of a generic class into the annotations of it and of its base classes."""

import inspect
import typing
from typing import Any

from oarlock.machine.annotations import is_misread, substituted


def class_hints(annotation: Any) -> dict[str, Any]:
    """Return the annotations of a class's attributes, with the type arguments of a generic class in them."""
    cls, bindings = typing.get_origin(annotation) or annotation, bindings_of(annotation)
    hints = typing.get_type_hints(cls, include_extras=True)
    owners = {name: base for base in reversed(cls.__mro__) for name in inspect.get_annotations(base)}
    # A `TypedDict` copies the annotations of its bases. Only msgspec fills those in, which it may do wrongly.
    copied = [each for base, each in bindings.items() if base not in cls.__mro__]
    misread = {variable: hint for each in copied for variable, hint in each.items() if is_misread(hint)}
    return {
        name: substituted(hint, misread | bindings.get(owners.get(name, cls), {}))
        for name, hint in hints.items()
    }


def bindings_of(annotation: Any) -> dict[type, dict[Any, Any]]:
    """Return the type variable bindings of a class and of each of its base classes."""
    found: dict[type, dict[Any, Any]] = {}

    def visit(hint: Any, outer: dict[Any, Any]) -> None:
        kind = typing.get_origin(hint) or hint
        if not isinstance(kind, type) or kind in found:
            return
        given = (substituted(each, outer) for each in typing.get_args(hint))
        found[kind] = dict(zip(getattr(kind, "__parameters__", ()), given, strict=False))
        for base in kind.__dict__.get("__orig_bases__", kind.__bases__):
            visit(base, found[kind])

    visit(annotation, {})
    return found
