"""The types whose values need neither a copy nor a walk."""

import types
import typing
from typing import Any

ATOMS: frozenset[type] = frozenset({int, str, bytes, float, bool, type(None)})
"""Immutable types that MessagePack can represent."""
FLOAT_INTEGER_MAX = 1 << 53
"""Up to this size, every integer has an equal float."""


def atoms_in(annotation: Any) -> frozenset[object]:
    """Return the immutable types that match the annotation. Immutable values need not be copied."""
    if annotation is Any:
        return ATOMS
    union = typing.get_origin(annotation) in (typing.Union, types.UnionType)
    return ATOMS.intersection(typing.get_args(annotation) if union else (annotation,))
