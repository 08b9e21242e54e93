"""Finds Pydantic's validation, which can change or reject a value although no command names it."""

from collections.abc import Iterable, Iterator
from typing import Any, get_origin

from oarlock.machine.analysis.contents import package_of
from oarlock.machine.annotations import parts_of
from oarlock.machine.snapshots.settings import checksum_of

_DECORATORS = (
    "validators",
    "field_validators",
    "root_validators",
    "model_validators",
    "field_serializers",
    "model_serializers",
)
_SCALARS = (bool, int, float, str)
"""The text of another value may have its address, which differs between processes."""


def validation_in(classes: Iterable[type]) -> tuple[list[Any], list[str]]:
    """Return the validators and serializers of some classes, and their constraints as sorted texts."""
    functions: list[Any] = []
    constraints: list[str] = []
    for cls in _with_inner_classes(classes):
        if (decorators := getattr(cls, "__pydantic_decorators__", None)) is None:
            continue
        functions += [each.func for kind in _DECORATORS for each in getattr(decorators, kind).values()]
        options = getattr(cls, "model_config", {}).items()
        constraints += [f"{cls.__name__} {key}={each}" for key, each in options if type(each) in _SCALARS]
        for name, field in getattr(cls, "__pydantic_fields__", {}).items():
            for each in _annotations_in(field):
                if hasattr(each, "func"):
                    functions.append(each.func)
                elif package_of(type(each).__module__) in ("annotated_types", "pydantic"):
                    constraints.append(f"{cls.__name__}.{name} {type(each).__name__} {checksum_of(each)}")
    return functions, sorted(constraints)


def _with_inner_classes(classes: Iterable[type]) -> list[type]:
    """Add the classes that a schema omits because their field has a constraint or a validator."""
    found = [*classes]
    for cls in found:
        for field in getattr(cls, "__pydantic_fields__", {}).values():
            for each in parts_of(field.annotation):
                if isinstance(inner := get_origin(each) or each, type) and inner not in found:
                    found.append(inner)
    return found


def _annotations_in(field: Any) -> Iterator[Any]:
    """Yield what a field's type has besides classes, also at a depth, as in `list[PositiveInt]`."""
    left, seen = [field], dict[int, Any]()
    while left:
        for each in parts_of(left.pop()):
            if id(each) in seen or isinstance(each, type):
                continue
            seen[id(each)] = each
            if type(each) is type(field):
                left += [each.annotation, *each.metadata]
            else:
                yield each
