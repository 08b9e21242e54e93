"""Keeps `oarlock replica call` from storing bytes in a named structure that are not an encoded value.

Members treat values as opaque, and a logged command must keep its effect. So the caller checks.
"""

from annotationlib import Format, get_annotations
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.library.named.client.json_values import read_plain
from oarlock.library.named.state.structures import Structures
from oarlock.machine.declare import commands_of
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.values.calls import decode_call

ADVICE = (
    "`call` takes a value only in its stored form, in base64, as `dict_get` prints it. To write JSON, run "
    "`oarlock replica set NAME KEY VALUE`"
)
_NEVER_STORED = ("default", "expected")
"""The parameters that take a value only to return it, or to compare it."""


def _places_of_values(command: Callable[..., Any]) -> list[int]:
    """Return the positions of the arguments whose values a command may store."""
    *parameters, _ = get_annotations(command, format=Format.STRING).items()
    return [
        place
        for place, (name, annotation) in enumerate(parameters)
        if "bytes" in annotation and name not in _NEVER_STORED
    ]


STORING = {
    name: places
    for name, command in commands_of(Structures).items()
    if (places := _places_of_values(command))
}
"""The commands that store values, each with the positions of the arguments that have them."""


def has_structures(schema: ClassSchema) -> bool:
    """Return whether a member runs `Structures`, and not a class with a method of the same name."""
    return {"structures", "dict_set", "queue_dead_letters"} <= schema.parameters.keys()


def stores_garbage(call: bytes) -> bool:
    """Return whether an encoded call of `Structures` would store a value that no client can read."""
    with suppress(IndexError, TypeError, *DECODE_ERRORS):  # The member refuses a malformed call.
        decoded = decode_call(call)
        if decoded.name == "transaction":
            steps = msgspec.msgpack.decode(decoded.arguments[0])
            return any(stores_garbage(step[0]) for step in steps)
        for place in STORING.get(decoded.name, ()):
            values = _values_in(msgspec.msgpack.decode(decoded.arguments[place]))
            if any(read_plain(each) is None for each in values):
                return True
    return False


def _values_in(argument: Any) -> list[bytes]:
    if isinstance(argument, dict):
        return list(argument.values())
    return argument if isinstance(argument, list) else [] if argument is None else [argument]
