"""Revisions in messages, moved: a sequence counts them as on an empty server, wherever the server is."""

from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message


def move(message: Message, by: int) -> None:
    """Add `by` to every revision in `message`. Those that are not above zero name none, and stay."""
    revisions, parts = _fields(message.DESCRIPTOR)
    for name in revisions:
        value = getattr(message, name)
        if value > 0:
            setattr(message, name, value + by)
    for name, repeated in parts:
        if repeated:
            for part in getattr(message, name):
                move(part, by)
        elif message.HasField(name):
            move(getattr(message, name), by)


@cache
def _fields(kind: Descriptor) -> tuple[list[str], list[tuple[str, bool]]]:
    """The fields that are revisions; and those that are messages, with whether they are repeated."""
    fields: Any = kind.fields
    return (
        [field.name for field in fields if field.name == "revision" or field.name.endswith("_revision")],
        [(field.name, field.is_repeated) for field in fields if field.type == FieldDescriptor.TYPE_MESSAGE],
    )
