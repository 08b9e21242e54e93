"""`Schemas`: keeps the schemas of a structure's values apart, so that each one is stored once.

A client sends each value with the schema of its class (`oarlock.library.named.client.values`), which may be
many times as large as the value. A member *strips* it: the value gets a reference in place of the schema.
Whatever leaves the member is *completed* again, byte for byte, so clients of every release see what they have
written.

`strip` depends on nothing but the value, and no two values give the same result. So members agree on the
stripped values, and comparing those is as good as comparing the originals.
"""

import re
import struct
from collections.abc import Iterable, Mapping
from hashlib import blake2b

from oarlock.errors import UsageError
from oarlock.wire.framing import FRAME_BYTES_MAX

# Snapshots depend on everything that `strip` does, so none of it may change.
_FIRST_KEY = b"\xa4kind"
_SCHEMA = re.compile(rb"(\xc4.|\xc5..|\xc6....)(?:[\x91-\x9f]|\xdc..)[\x81-\x8f]" + _FIRST_KEY, re.DOTALL)
"""The beginning of a schema: a MessagePack `bin` header, then a list of nodes, of which each has a `kind`.

Decoding the value to find its end would be neater. But a deeply nested value could then exhaust the stack of
one member and not of another. A match at the wrong place only saves less memory.
"""
_HEADERS_MAX = 9
"""How far a match can begin before `_FIRST_KEY`."""
_DIGEST_BYTES = 16
_MARK = b"\xc1"
_REFERENCE = struct.Struct(f">I{_DIGEST_BYTES}sc")
"""Follows a stripped value: the position of its schema, the schema's digest, and `_MARK`."""


def strip(value: bytes, found: dict[bytes, bytes]) -> bytes:
    """Return a value with a reference in place of its schema, and add the schema to `found` by its digest."""
    first = value.find(_FIRST_KEY)
    if first >= 0 and (match := _SCHEMA.search(value, max(first - _HEADERS_MAX, 0))):
        start = match.end(1)
        end = start + int.from_bytes(match[1][1:])
    elif value.endswith(_MARK):  # It refers to an empty schema, or it would be mistaken for a stripped value.
        start = end = 0
    else:
        return value
    digest = _digest(schema := value[start:end])
    found[digest] = schema
    return value[:start] + value[end:] + _REFERENCE.pack(start, digest, _MARK)


def reference_of(stripped: bytes) -> bytes:
    """Return the digest of a stripped value's schema, or b"" if it has none."""
    return stripped[-_DIGEST_BYTES - 1 : -1] if stripped.endswith(_MARK) else b""


def completed(stripped: bytes, schemas: Mapping[bytes, bytes]) -> bytes:
    """Undo `strip`."""
    if not stripped.endswith(_MARK):
        return stripped
    end = len(stripped) - _REFERENCE.size
    start, digest, _ = _REFERENCE.unpack_from(stripped, end)
    return stripped[:start] + schemas[digest] + stripped[start:end]


def by_digest(schemas: Iterable[bytes]) -> dict[bytes, bytes]:
    return {_digest(each): each for each in schemas}


def _digest(schema: bytes) -> bytes:
    return blake2b(schema, digest_size=_DIGEST_BYTES).digest()


class Schemas:
    """The schemas that the values of one structure use. Each is freed together with its last value.

    Attributes:
        table: The schemas by their digests.
        uses: How many values use each of them.
        size: Their total length.
        stripped: How much longer the values would be if they were complete.
    """

    def __init__(self) -> None:
        self.table: dict[bytes, bytes] = {}
        self.uses: dict[bytes, int] = {}
        self.size = self.stripped = 0

    def add(self, values: Iterable[bytes], found: Mapping[bytes, bytes]) -> None:
        """Count stripped values that are now stored. `found` has the schemas that may be new."""
        for digest in filter(None, map(reference_of, values)):
            if digest not in self.table:
                self.table[digest], self.uses[digest] = found[digest], 0
                self.size += len(found[digest])
            self.uses[digest] += 1
            self.stripped += len(self.table[digest]) - _REFERENCE.size

    def remove(self, values: Iterable[bytes]) -> None:
        """Count stripped values that are no longer stored."""
        for each in values:
            self.release(reference_of(each), 1)

    def release(self, digest: bytes, count: int) -> None:
        """Like `remove`, for any number of values with the same reference."""
        if not (digest and count):
            return
        self.uses[digest] -= count
        self.stripped -= count * (len(self.table[digest]) - _REFERENCE.size)
        if not self.uses[digest]:
            self.size -= len(self.table[digest])
            del self.table[digest], self.uses[digest]

    def complete_all(self, values: Iterable[bytes]) -> list[bytes]:
        """Complete the values for a result. Raises `UsageError` before their schemas fill the memory."""
        result, added = [], 0
        for each in values:
            result.append(whole := completed(each, self.table))
            added += len(whole) - len(each)
            if added > FRAME_BYTES_MAX:
                raise UsageError(
                    f"the result is too large, because each value is sent with its schema: the limit is "
                    f"{FRAME_BYTES_MAX:,} bytes, so read the data in parts"
                )
        return result
