"""Makes encoders that raise `MemoryError` if their output does not fit into the memory.

msgspec's `encode` ends the process with SIGSEGV if its buffer cannot grow. Its `encode_into` does not. A
value that repeats one object can be small in memory, and yet have an encoding of any size. So whatever may
contain the application's values is encoded with these functions.
"""

from collections.abc import Callable
from typing import Any

from msgspec import json, msgpack

take_bytes: Callable[[bytearray], bytes] = getattr(bytearray, "take_bytes", bytes)
"""Python 3.14 lacks the method, and has to copy the buffer."""
_new_buffer = bytearray(256).copy


def guarded(encoder: msgpack.Encoder | json.Encoder) -> Callable[[Any], bytes]:
    """Return a function that does the same as the encoder's `encode`, but cannot crash."""
    encode_into = encoder.encode_into

    def encode(value: Any) -> bytes:
        encode_into(value, buffer := _new_buffer())
        return take_bytes(buffer)

    return encode


def raise_if_out_of_memory(error: BaseException) -> None:
    """Raise `MemoryError` for the panic with which Pydantic's core reports that it has got no object."""
    if type(error).__name__ == "PanicException" and "pointer is null" in str(error):
        raise MemoryError from error


encode_msgpack, encode_json = guarded(msgpack.Encoder()), guarded(json.Encoder())
