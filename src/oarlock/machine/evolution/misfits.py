"""Finds the stored values that do not fit the types of their fields, by following plain data along its type.

Decoding stops at the first such value, and a Pydantic model converts some of them without a word: it reads 2
as two seconds, whatever its writer has counted. Stored types would not tell, because they omit the type of a
field with constraints.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from oarlock.machine.evolution.converters import converts_times, has_converter, is_converter
from oarlock.machine.evolution.renames import alternative_of, is_ambiguous, tagged_type
from oarlock.machine.values.encoded import ObjectKey, decode_plain
from oarlock.machine.values.pydantic_models import encode_value, is_serialized
from oarlock.machine.values.reader import Reader
from oarlock.machine.values.tags import TAG
from oarlock.machine.values.type_tree import Kind, Tree, with_subclasses

_TIMES = re.compile(r"datetime|date|time|timedelta|(Aware|Naive|Past|Future)Date(time)?")
"""The names of the classes that Pydantic builds from a number of seconds."""
_NUMBER = re.compile(r"[-+]?[\d.]+")
_PADDED_NUMBER = re.compile(r"\+|-?0\d")
"""The start of a text such as a postal code or a telephone number, which a number would not keep."""


class Place(NamedTuple):
    """The innermost field of the application's classes that has a value."""

    record: Tree | None = None
    key: str = ""
    model: Any = None
    """The innermost model around the value, if Pydantic decodes it."""
    is_converted: bool = False
    """Whether the application's code or configuration says how the value is read."""


class Misfit(NamedTuple):
    place: Place
    tree: Tree
    """The type of the value, which is the field's or one inside it."""
    value: Any
    problem: str

    def __str__(self) -> str:
        record, key, *_ = self.place
        return self.problem if record is None else f"{record.cls.__name__}.{key}: {self.problem}"


def misfits_in(tree: Tree, plain: Any) -> Iterator[Misfit]:
    """Yield the values that cannot be loaded, or that would get another meaning."""
    for place, inner, value in _values_in(tree, plain):
        if problem := _other_meaning(place, inner, value) or _rejection(place, inner, value):
            yield Misfit(place, inner, value, problem)


def reinterpretation(tree: Tree, encoded: bytes | msgspec.Raw) -> str:
    """Describe a stored value to which a model would give another meaning, or return ""."""
    if "models" not in tree.memo:
        tree.memo["models"] = any(each.is_model for each in with_subclasses(tree))
    for place, inner, value in _values_in(tree, decode_plain(encoded)) if tree.memo["models"] else ():
        if problem := _other_meaning(place, inner, value):
            return str(Misfit(place, inner, value, problem))
    return ""


def _other_meaning(place: Place, tree: Tree, value: Any) -> str:
    if place.model is None or place.is_converted or type(value) not in (int, float, str):
        return ""
    is_text = type(value) is str
    if is_text and not _NUMBER.fullmatch(value):
        return ""
    names, unable = [], [type(None)] if is_text else [type(None), str]
    for each in tree.inner if tree.kind is Kind.CHOICE else [tree]:
        name = getattr(each.cls, "__name__", "")
        if _converts(each):
            return ""
        if _TIMES.fullmatch(name) or (is_text and each.cls in (int, float) and _PADDED_NUMBER.match(value)):
            names.append(name)
        elif each.kind in (Kind.LEAF, Kind.UNTYPED) and each.cls not in unable:
            return ""  # This alternative may take the value as it is.
    if not names:
        return ""
    return (
        f"a stored {type(value).__name__} would get another meaning as {names[0]}, unless a validator with "
        'mode="before" converts it'
    )


def _rejection(place: Place, tree: Tree, value: Any) -> str:
    if place.is_converted:
        return ""
    try:
        Reader(verbatim=True, model=place.model).read(tree, encode_value(value))
    except Exception as error:  # A validator can raise anything.
        errors = getattr(error, "errors", None)  # Pydantic's own text would name a type of ours.
        return str(errors()[0]["msg"] if errors else error)[:200]
    return ""


def _values_in(tree: Tree, plain: Any) -> Iterator[tuple[Place, Tree, Any]]:
    """Yield the scalars, the containers with constraints, and what does not have the form of its type."""
    left = [(Place(), tree, plain)]
    while left:
        place, tree, value = left.pop()
        if tree.metadata and _converts(tree):
            place = place._replace(is_converted=True)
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
        return [(place, *each) for pair in value.items() for each in zip(tree.inner, pair, strict=True)]
    if tree.kind is Kind.ITEMS and is_array:
        return [(place, tree.inner[0], each) for each in value]
    if tree.kind is Kind.PLACES and is_array and len(value) == len(tree.inner):
        return [(place, *each) for each in zip(tree.inner, value, strict=True)]
    return None


def _fields(outer: Place, tree: Tree, value: Any) -> list[tuple[Place, Tree, Any]] | None:
    if (fields := _by_key(tree, value)) is None:
        return [] if tree.is_model and is_serialized(tree.cls, "") else None
    known = [(key, inner, fields[key]) for key, (_, inner) in tree.fields.items() if key in fields]
    if tree.cls.__module__.startswith("oarlock.batteries."):  # Its contents count as those of its attribute.
        is_whole = all(each.key in fields for each in tree.record.fields if each.required)
        return [(outer, inner, each) for _, inner, each in known] if is_whole else None
    model, converted = tree.cls if tree.is_model else outer.model, _converted(tree)
    return [
        (Place(tree, key, model, outer.is_converted or key in converted), inner, each)
        for key, inner, each in known
    ]


def _by_key(tree: Tree, value: Any) -> dict[Any, Any] | None:
    """Return the stored fields of a record by their current keys, or None if the value has another form."""
    record, is_tagged = tree.record, type(value) is dict and TAG in value
    if tree.is_model and tree.cls.__pydantic_root_model__ and not is_tagged:
        return {"root": value}
    if type(value) is dict and (is_tagged or not record.by_position):
        return {record.current_keys.get(key, key): each for key, each in value.items()}
    if type(value) in (list, tuple) and record.by_position:
        return dict(zip(tree.fields, value[record.own_tag is not None :], strict=False))
    return None


def _converts(tree: Tree) -> bool:
    return any(is_converter(each) for each in tree.metadata)


def _converted(tree: Tree) -> frozenset[str]:
    """Return the fields of a record whose stored values its own code gets to see, or has written."""
    if "converted" not in tree.memo:
        tree.memo["converted"] = frozenset(
            key for key in tree.fields if converts_times(tree.cls) or has_converter(tree.cls, key)
        )
    found: frozenset[str] = tree.memo["converted"]
    return found
