"""Spells the infinities and NaN of Pydantic models as text, which is how a snapshot stores them.

Models are read as JSON, in which msgspec writes such a float as null. Pydantic parses the texts "inf", "-inf"
and "nan" for a `float`, so every release loads this form. Where a field also takes text, `Details.extra` puts
the float back.
"""

import math
import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

_ENCODED = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""The start of a float in MessagePack whose exponent has all bits set."""
_is_on = ContextVar("oarlock_non_finite_as_text", default=False)
is_spelling = _is_on.get
"""Returns whether the caller is inside `spelling`."""


def may_have_non_finite(encoded: bytes) -> bool:
    """Whether encoded data may contain an infinity or NaN."""
    return _ENCODED.search(encoded) is not None


def is_non_finite(value: Any) -> bool:
    return type(value) is float and not math.isfinite(value)


@contextmanager
def spelling() -> Iterator[None]:
    """Let `fields_of` return `spelled` fields. Tags, renames and time zones each call it on their own."""
    before = _is_on.set(True)
    try:
        yield
    finally:
        _is_on.reset(before)


def spelled(plain: Any) -> Any:
    """Return the plain data of a model, with text for each infinity and NaN."""
    if type(plain) is dict:
        return {key: spelled(each) for key, each in plain.items()}
    if type(plain) is list:
        return [*map(spelled, plain)]
    return repr(plain) if is_non_finite(plain) else plain
