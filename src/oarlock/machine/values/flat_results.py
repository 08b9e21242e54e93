"""Recognizes results that a shallow copy separates from the state, which is far quicker than a round trip."""

from __future__ import annotations

import types
import typing
from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any

from oarlock.machine.values.atoms import ATOMS

_LONG = 1000
"""Shorter collections take the round trip, which also rejects what a remote client could not receive."""


def atoms_in(annotation: Any) -> frozenset[object]:
    """Return the immutable types that match the annotation. Immutable values need not be copied."""
    if annotation is Any:
        return ATOMS
    union = typing.get_origin(annotation) in (typing.Union, types.UnionType)
    return ATOMS.intersection(typing.get_args(annotation) if union else (annotation,))


def flat_test_for(annotation: Any) -> Callable[[Any], bool] | None:
    """Return a function that recognizes a long collection of immutable items that match the annotation.

    Return None if the annotation is no list, set or dictionary.
    """
    kind, inner = typing.get_origin(annotation), typing.get_args(annotation)
    if kind not in (list, set, dict) or len(inner) != (2 if kind is dict else 1):
        return None

    def is_flat(value: Any) -> bool:
        if type(value) is not kind or len(value) < _LONG:
            return False
        return _all_match(value, inner[0]) and (kind is not dict or _all_match(value.values(), inner[1]))

    return is_flat


def _all_match(items: Iterable[Any], annotation: Any) -> bool:
    """Whether all items are atoms, or tuples of atoms, with exactly the annotated types."""
    if typing.get_origin(annotation) is not tuple:
        return atoms_in(annotation).issuperset(map(type, items))
    places = typing.get_args(annotation)
    if set(map(type, items)) != {tuple} or set(map(len, items)) != {len(places)}:
        return False
    return all(
        atoms_in(each).issuperset(map(type, map(itemgetter(place), items)))
        for place, each in enumerate(places)
    )
