"""Refuses arguments and values that are far too large, before they are checked or converted.

Checking a record takes ten to a hundred times as long as writing it. In a member's own process, that time
blocks the member, which can cost it the leadership. And a value that repeats one object can have an encoding
that fills the memory. The exact size is only known after the check, so `Admission` or the connection decides
about all calls that are nearer to the limit.
"""

from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.encoding.bounded_encoding import bounded, encode_within
from oarlock.machine.encoding.codec import was_interrupted
from oarlock.machine.encoding.pydantic_models import fields_of, written_names

_SLACK = 2
"""How many times larger than its encoding an argument may be, as when conversions drop a part of it."""
UNLESS_CIRCULAR = ", unless an object in it contains itself"


def _written_fields(unknown: Any) -> Any:
    """Return a model's fields, without cached properties and excluded fields, which may lead back to it."""
    cls: type = type(unknown)
    if isinstance(unknown, deque):
        return list(unknown)
    extra = unknown.__pydantic_extra__ if hasattr(cls, "__pydantic_fields__") else None
    if not (names := written_names(cls)):
        return extra
    values = unknown.__dict__
    fields = values if names.issuperset(values) else {name: values.get(name) for name in names}
    return fields | extra if extra else fields


def _serialized_fields(unknown: Any) -> Any:
    return list(unknown) if isinstance(unknown, deque) else fields_of(unknown)


_encode_roughly = bounded(_written_fields)
"""Runs none of Pydantic's code, and so adds little to a call."""


def is_far_beyond(value: Any, bytes_max: int, may_shrink: bool) -> bool:
    """Whether the encoding of a value is far beyond a limit.

    Args:
        may_shrink: Whether Pydantic may write less than a model's fields. It then has to serialize all of it.
    """
    bound = _SLACK * bytes_max
    try:
        return _exceeds(bound, may_shrink, value)
    except Exception as error:
        if isinstance(error, MemoryError) or was_interrupted(partial(_exceeds, bound, may_shrink), value):
            raise
        return False  # The gate knows more types, and has better errors for the others.


def _exceeds(bound: int, may_shrink: bool, value: Any) -> bool:
    if _encode_roughly(value, bound) is not None:
        return False
    return not may_shrink or encode_within(value, bound, _serialized_fields) is None


def check_arguments(
    qualname: str, args: tuple[Any, ...], bytes_max: int, may_be_deep: bool = False, may_shrink: bool = True
) -> None:
    """Raise `UsageError` if the arguments of a call are far beyond a limit in bytes.

    Args:
        may_be_deep: Whether their types let them contain themselves.
        may_shrink: See `is_far_beyond`.
    """
    if is_far_beyond(args, bytes_max, may_shrink or may_be_deep):
        raise _too_large(qualname, bytes_max, UNLESS_CIRCULAR if may_be_deep else "")


def check_json_arguments(qualname: str, texts: Iterable[bytes], bytes_max: int) -> None:
    """Like `check_arguments`, for arguments in JSON."""
    if sum(map(len, texts)) > _SLACK * bytes_max:
        raise _too_large(qualname, bytes_max)


def _too_large(qualname: str, bytes_max: int, doubt: str = "") -> UsageError:
    return UsageError(
        f"{qualname}: the arguments have more than {_SLACK * bytes_max} bytes; the limit is {bytes_max} "
        f"for one call, so split it{doubt}"
    )
