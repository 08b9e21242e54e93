"""Makes the JSON values in a history hashable, so that two values are equal only if their JSON is equal.

Python considers 1, 1.0 and True equal, but a key-value store does not.
"""

from typing import Any

import msgspec

_encode = msgspec.json.Encoder(order="deterministic").encode

UNOBSERVED = b"?"
"""Placeholder for all values that were written but that no client observed.

The placeholder differs from every JSON value.
"""


def freeze(value: Any) -> str | int | bytes | None:
    """Make a value hashable: strings, integers and None are unchanged, and other values are JSON-encoded.

    Raises:
        ValueError: the value cannot be encoded as JSON.
    """
    if value is None or type(value) is str or type(value) is int:
        return value
    try:
        return _encode(value)
    except TypeError, msgspec.MsgspecError, RecursionError:
        raise ValueError(f"a value of type {type(value).__name__} cannot be encoded as JSON") from None


def show(value: Any) -> str:
    """Format a value that `freeze` returned, showing the original value."""
    if value == UNOBSERVED and type(value) is bytes:
        return "(a value that nobody read)"
    return value.decode() if type(value) is bytes else _encode(value).decode()


def integer(value: Any, what: str, minimum: int = 0) -> int:
    """Check that a value is a whole number; raises `ValueError`."""
    if type(value) is not int or value < minimum:
        raise ValueError(f"{what} must be a whole number of at least {minimum}, not {value!r:.60}")
    return value


def arguments(args: Any, *names: str) -> tuple[Any, ...]:
    """Return an operation's arguments. Raises `ValueError` if the number of arguments is wrong."""
    if len(args) != len(names):
        wanted = f"[{', '.join(names)}]"
        raise ValueError(f"args must be {wanted}, not {len(args)} values")
    return tuple(args)
