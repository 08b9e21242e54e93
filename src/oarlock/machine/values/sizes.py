"""Refuses the arguments of a command that is far too large, before they are checked or converted.

Checking a record takes ten to a hundred times as long as writing it. In a member's own process, that time
blocks the member, which can cost it the leadership. The exact size is only known after the check, so
`Admission` decides about all commands that are nearer to the limit.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.msgpack import Encoder

from oarlock.errors import UsageError
from oarlock.machine.encoding.bounded_encoding import encode_within
from oarlock.machine.encoding.pydantic_models import written_names

_SLACK = 2
"""How many times larger than its encoding an argument may be, as when conversions drop a part of it."""


def _written_fields(unknown: object) -> dict[str, Any] | None:
    """Return a model's fields, without cached properties and excluded fields, which may lead back to it."""
    cls: type = type(unknown)
    if not (names := written_names(cls)):
        return None
    values = unknown.__dict__
    return values if names.issuperset(values) else {name: values.get(name) for name in names}


_encode_roughly = Encoder(enc_hook=_written_fields).encode
"""Runs none of Pydantic's code, and so adds little to a call."""


def check_arguments(qualname: str, args: tuple[Any, ...], bytes_max: int, may_be_deep: bool = False) -> None:
    """Raise `UsageError` if the arguments of a command are far beyond a limit in bytes.

    Args:
        may_be_deep: Whether their types let them contain themselves. Without a bound, the encoder would write
            such a value thousands of times.
    """
    bound = _SLACK * bytes_max
    try:
        rough = encode_within(args, bound, _written_fields) if may_be_deep else _encode_roughly(args)
        if (rough is not None and len(rough) <= bound) or encode_within(args, bound) is not None:
            return
    except MemoryError:
        raise
    except Exception:  # The gate knows more types, and has better errors for the others.
        return
    raise _too_large(qualname, bytes_max, ", unless an object in it contains itself" if may_be_deep else "")


def check_json_arguments(qualname: str, texts: Iterable[bytes], bytes_max: int) -> None:
    """Like `check_arguments`, for arguments in JSON."""
    if sum(map(len, texts)) > _SLACK * bytes_max:
        raise _too_large(qualname, bytes_max)


def _too_large(qualname: str, bytes_max: int, doubt: str = "") -> UsageError:
    return UsageError(
        f"{qualname}: the arguments have more than {_SLACK * bytes_max} bytes; the limit is {bytes_max} "
        f"for one command, so split it{doubt}"
    )
