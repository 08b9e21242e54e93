"""`Encoded`: takes one level of MessagePack apart, without decoding the values inside it."""

from typing import Any

import msgspec
from msgspec import Raw

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.tags import TAG

Step = str | int
"""A key of `Details.inner`."""

_MAPS = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
"""The first bytes of maps, each with the size of its header."""
_ARRAYS = frozenset([*range(0x90, 0xA0), 0xDC, 0xDD])
_TEXTS = frozenset([*range(0xA0, 0xC0), 0xD9, 0xDA, 0xDB])
_TAG_KEY = encode_value(TAG)
_decode_array = msgpack_decoder(list[Raw]).decode
_decode_text = msgpack_decoder(str).decode


class Encoded:
    """One level of an encoded map or array.

    Args:
        tagged: Whether the first pair of a map is a tag, which is left out.

    Attributes:
        items: The encoded items. In a map, keys and values alternate, as in `Details.inner`.
        names: The position in `items` of each value whose key is a text.
    """

    def __init__(self, raw: bytes | Raw, *, tagged: bool = False) -> None:
        data = memoryview(raw)
        first = data[0] if data else 0
        self.is_map, self.is_array = first in _MAPS, first in _ARRAYS
        self.items: list[Raw] = _decode_array(data) if self.is_array else []
        self.names: dict[str, int] = {}
        if self.is_map:  # it is read as an array, because an object that is a key needs its type
            start = _MAPS[first]
            size = int.from_bytes(data[1:start]) if start > 1 else first & 0xF
            self.items = _decode_array(b"\xdd" + (2 * size).to_bytes(4) + data[start:])[2 * tagged :]
            self.names = {
                _decode_text(key): 2 * number + 1
                for number, key in enumerate(self.items[::2])
                if memoryview(key)[0] in _TEXTS
            }

    @staticmethod
    def is_container(raw: bytes | Raw) -> bool:
        first = memoryview(raw)[0]
        return first in _MAPS or first in _ARRAYS

    def position(self, step: Step) -> int | None:
        """Return the position in `items` that a step of the writer stands for, or None if there is none."""
        if isinstance(step, int):
            return step if 0 <= step < len(self.items) else None
        return self.names.get(step)


class ObjectKey(dict[Any, Any]):
    """An object that is the key of a dictionary."""

    __hash__ = object.__hash__  # type: ignore[assignment]


def decode_plain(encoded: bytes | Raw) -> Any:
    """Like `with_object_keys`, but much faster for a value without such keys."""
    try:
        return msgspec.msgpack.decode(encoded)
    except TypeError, msgspec.DecodeError:
        return with_object_keys(encoded)


def with_object_keys(encoded: bytes | Raw, is_key: bool = False) -> Any:
    """Decode a value without its type, even if it has objects as keys."""
    if not Encoded.is_container(encoded):
        return msgspec.msgpack.decode(encoded)
    stored = Encoded(encoded)
    if stored.is_array:
        return (tuple if is_key else list)(with_object_keys(each, is_key) for each in stored.items)
    pairs = zip(stored.items[::2], stored.items[1::2], strict=True)
    found = {with_object_keys(key, True): with_object_keys(each) for key, each in pairs}
    return ObjectKey(found) if is_key else found


def tag_of(raw: bytes | Raw) -> str:
    """Return the tag with which an encoded map begins, or ""."""
    data = memoryview(raw)
    start = _MAPS.get(data[0]) if data else None
    if start is None or data[start : start + len(_TAG_KEY)] != _TAG_KEY:
        return ""
    tag = Encoded(raw).items[1]
    return _decode_text(tag) if memoryview(tag)[0] in _TEXTS else ""


def header(items: int, *, is_map: bool) -> bytes:
    """Encode the start of a map or an array with this number of `Encoded.items`."""
    size, short, long = (items // 2, 0x80, 0xDE) if is_map else (items, 0x90, 0xDC)
    if size < 16:
        return bytes([short | size])
    return bytes([long]) + size.to_bytes(2) if size < 1 << 16 else bytes([long + 1]) + size.to_bytes(4)


def array_header(size: int) -> bytes:
    return header(size, is_map=False)


def map_header(pairs: int) -> bytes:
    return header(2 * pairs, is_map=True)
