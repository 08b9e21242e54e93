"""Reads the fields of Pydantic's classes as they would be without `type` aliases.

Pydantic moves the items of `Annotated` from a field's annotation to its metadata, unless an alias has them.
"""

from typing import Annotated, Any, get_origin

from oarlock.machine.annotations import expanded


def annotation_of(field: Any) -> Any:
    """Return the type of a `FieldInfo`, without its metadata."""
    hint = _expanded(field)
    return hint.__origin__ if get_origin(hint) is Annotated else hint


def metadata_of(field: Any) -> list[Any]:
    """Return the constraints, validators and serializers of a `FieldInfo`."""
    hint = _expanded(field)
    items = hint.__metadata__ if get_origin(hint) is Annotated else ()
    hidden = [each for item in items for each in (item.metadata if isinstance(item, type(field)) else [item])]
    return [*hidden, *field.metadata]


def _expanded(field: Any) -> Any:
    try:
        return expanded(field.annotation, for_pydantic=True)
    except NameError, TypeError:  # Pydantic has its own ways to find names, and accepts too few arguments.
        return field.annotation
