"""Finds the stored values that do not fit the types of their fields, by following plain data along its type.

Decoding stops at the first such value, and `LossSearch` at a container whose items it cannot pair.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.encoded import ObjectKey
from oarlock.machine.encoding.losses import ABSENT, DESTRUCTIVE, Loss, Versions, by_key
from oarlock.machine.encoding.places import Converter, Place, place_of
from oarlock.machine.encoding.pydantic_models import encode_value, is_serialized
from oarlock.machine.encoding.reader import Reader, losses_in
from oarlock.machine.encoding.renames import alternative_of, is_ambiguous, tagged_type
from oarlock.machine.encoding.spelling import number_in
from oarlock.machine.encoding.tags import TAG
from oarlock.machine.encoding.type_tree import Kind, Tree


class Misfit(NamedTuple):
    place: Place
    tree: Tree
    """The type of the value, which is the field's or one inside it."""
    value: Any
    problem: str

    def __str__(self) -> str:
        return self.problem if self.place.record is None else f"{self.place}: {self.problem}"


def misfits_in(tree: Tree, plain: Any) -> Iterator[Misfit]:
    """Yield the values that cannot be loaded, or that would get another meaning."""
    for place, inner, value in _values_in(tree, plain):
        if place.converter is Converter.NONE and (problem := _problem(place, inner, value)):
            yield Misfit(place, inner, value, problem)


def misread_numbers(tree: Tree, plain: Any, again: bytes) -> list[Loss]:
    """Return the numbers, and the texts of numbers, that their types alone round or give another meaning.

    Args:
        again: The encoding of the loaded value, which shows whether a converter has let a rounding happen.
    """
    found = []
    for place, inner, value in _values_in(tree, plain):
        is_rounded = type(value) is int and float(value) != value and encode_value(float(value)) in again
        if is_rounded or (place.converter is Converter.NONE and number_in(value) is not None):
            with suppress(Exception):  # A value that fails validation is not converted.
                found += [each for each in _losses_by_type(place, inner, value) if each.problem]
    return found


def _problem(place: Place, tree: Tree, value: Any) -> str:
    try:
        return next((each.problem for each in _losses_by_type(place, tree, value)), "")
    except Exception as error:  # A validator can raise anything.
        errors = getattr(error, "errors", None)  # Pydantic's own text would name a type of ours.
        return str(errors()[0]["msg"] if errors else error)[:200]


def _losses_by_type(place: Place, tree: Tree, value: Any) -> list[Loss]:
    loaded = Reader(verbatim=True, model=place.model).read(tree, encode_value(value))
    losses = losses_in(Versions(place, value, ABSENT, loaded)) if type(value) in ATOMS else []
    return [each for each in losses if each.cause in DESTRUCTIVE]


def _values_in(tree: Tree, plain: Any) -> Iterator[tuple[Place, Tree, Any]]:
    """Yield the scalars, the containers with constraints, and what does not have the form of its type."""
    left = [(place_of(tree), tree, plain)]
    while left:
        place, tree, value = left.pop()
        inside = _inside(place, tree, dict(value) if type(value) is ObjectKey else value)
        if inside is None or (tree.metadata and not tree.records):
            yield place, tree, value
        left += reversed(inside or ())


def _inside(place: Place, tree: Tree, value: Any) -> list[tuple[Place, Tree, Any]] | None:
    """Return the values directly inside one, or None if it is not the container that its type asks for."""
    is_map, is_array = type(value) is dict, type(value) in (list, tuple)
    if tree.kind is Kind.RECORD:
        return _fields(place, (tagged_type(tree, value) or tree) if is_map else tree, value)
    if tree.kind is Kind.CHOICE and (is_map or is_array):
        if is_ambiguous(tree, value):
            return []  # Only Pydantic knows which it takes, and a wrong guess would refuse a good value.
        alternative = alternative_of(tree, value)
        return None if alternative is None else [(place, alternative, value)]
    if tree.kind is Kind.PAIRS and is_map:
        return [each for pair in value.items() for each in zip(place.pair(), tree.inner, pair, strict=True)]
    if tree.kind is Kind.ITEMS and is_array:
        return [(place.item(0), tree.inner[0], each) for each in value]
    if tree.kind is Kind.PLACES and is_array and len(value) == len(tree.inner):
        return [(place.item(position), tree.inner[position], each) for position, each in enumerate(value)]
    return None


def _fields(outer: Place, tree: Tree, value: Any) -> list[tuple[Place, Tree, Any]] | None:
    is_misshapen = tree.record.by_position and type(value) is dict and TAG not in value
    if is_misshapen or (fields := by_key(tree, value)) is None:
        return [] if tree.is_model and is_serialized(tree.cls, "") else None
    is_battery = tree.cls.__module__.startswith("oarlock.batteries.")
    if is_battery and any(each.required and each.key not in fields for each in tree.record.fields):
        return None
    return [
        (outer.field(tree, key), inner, fields[key])
        for key, (_, inner) in tree.fields.items()
        if key in fields
    ]
