"""Serializes the construction of msgspec decoders, because building two concurrently can crash the process.

msgspec prepares a type when the first decoder for it is built. The process crashes if another thread uses a
type while msgspec is still preparing it. Multithreaded code must therefore create its decoders with this
module.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

_lock = threading.RLock()

if hasattr(os, "register_at_fork"):  # A child must inherit neither a held lock nor a half-prepared type.
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


@contextmanager
def _preparing() -> Iterator[None]:
    """Hold the lock, and turn each way in which msgspec rejects a type into a `TypeError`."""
    try:
        with _lock:
            yield
    except NameError as error:
        raise TypeError(
            f"{error}: annotations are evaluated at run time, so define or import their types at the top "
            "level of the module, outside `if TYPE_CHECKING`"
        ) from None
    except TypeError as error:
        if not str(error).endswith("is not supported"):
            raise
        raise TypeError(
            f"{error}: name a class in its place. For a sentinel, use None, or an empty dataclass if None "
            "is a value, too"
        ) from None
    except RecursionError:
        raise TypeError(
            "a type alias refers to itself: write Any at that place, or use a recursive dataclass"
        ) from None


def json_decoder[T](
    type_: type[T], dec_hook: Callable[[type, Any], Any] | None = None
) -> msgspec.json.Decoder[T]:
    """Return a decoder for JSON. Raises `TypeError` if the type cannot be decoded."""
    with _preparing():
        return msgspec.json.Decoder(type_, dec_hook=dec_hook)


def msgpack_decoder[T](
    type_: type[T], dec_hook: Callable[[type, Any], Any] | None = None
) -> msgspec.msgpack.Decoder[T]:
    """Return a decoder for MessagePack. Raises `TypeError` if the type cannot be decoded.

    Args:
        dec_hook: Called with a type that msgspec does not know, and the decoded plain data. The hook returns
            an instance of that type.
    """
    with _preparing():
        return msgspec.msgpack.Decoder(type_, dec_hook=dec_hook)
