"""Keeps a checksum of each recent command's result, so that replicas can find out where they began to differ.

Equal commands must have equal results on every replica. If a command is not deterministic, for example
because it uses the clock or a random number, the results differ, or later ones do.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from hashlib import sha256
from zlib import crc32

import msgspec

from oarlock.machine.models import fields_of

REMEMBERED = 1 << 15
"""Number of log entries whose checksums are kept."""
_encode = msgspec.msgpack.Encoder(enc_hook=fields_of, order="deterministic").encode


class Fingerprints:
    """The checksums of the latest results, by the index of their commands in the log.

    An entry that executed no command has the checksum 0.
    """

    def __init__(self) -> None:
        self._sums = array("I", bytes(4 * REMEMBERED))
        self._names = [""] * REMEMBERED
        self._first = 1
        self.last = 0
        """The last index that is included."""

    @property
    def first(self) -> int:
        """The first index that is included."""
        return max(self._first, self.last - REMEMBERED + 1)

    def add(self, index: int, name: str, result: object) -> None:
        """Add the result of a command. For a command that failed, this is the class of its exception."""
        if index != self.last + 1:
            self.reach(index - 1)
        try:
            encoded = b"" if result is None else _encode(result)
        except MemoryError:
            raise
        except Exception:
            encoded = type(result).__qualname__.encode()  # it cannot be returned to the caller, either
        place = index % REMEMBERED
        self._sums[place] = crc32(encoded)
        self._names[place] = name
        self.last = index

    def reach(self, index: int) -> None:
        """Continue up to an index: the entries until there have executed no command."""
        for each in range(max(self.last, index - REMEMBERED) + 1, index + 1):
            self._sums[each % REMEMBERED] = 0
            self._names[each % REMEMBERED] = ""
        self.last = max(self.last, index)

    def restart(self, index: int) -> None:
        """Begin after an index, because a snapshot has replaced the state."""
        self._first, self.last = index + 1, index

    def between(self, first: int, last: int) -> bytes | None:
        """Return the checksums from one index to another, or None if they are not all known."""
        if not self.first <= first <= last <= self.last:
            return None
        start, end = first % REMEMBERED, last % REMEMBERED + 1
        if start < end:
            return self._sums[start:end].tobytes()
        return (self._sums[start:] + self._sums[:end]).tobytes()

    def names(self, first: int, last: int) -> list[str]:
        """Return the names of the commands from one index to another, each once, as far as they are known."""
        indexes = range(max(first, self.first), min(last, self.last) + 1)
        return [name for name in dict.fromkeys(self._names[each % REMEMBERED] for each in indexes) if name]


def unordered(encoded: bytes) -> bytes:
    """Return a checksum of an encoded state that does not depend on the order of its lists."""
    return _digest(msgspec.msgpack.decode(encoded))


def _digest(value: object) -> bytes:
    if isinstance(value, dict):
        parts = sorted(_digest(key) + _digest(item) for key, item in value.items())
    elif isinstance(value, list | tuple):
        parts = sorted(map(_digest, value))
    else:
        parts = [_encode(value)]
    return sha256(b"".join([type(value).__name__.encode(), *parts])).digest()


def first_difference(start: int, sums: Sequence[bytes]) -> int:
    """Return the first index at which several replicas have different checksums.

    Args:
        start: the index of the first checksum.
        sums: the results of `Fingerprints.between`, which are not all equal.
    """
    rows = [array("I", each) for each in sums]
    return start + next(place for place, column in enumerate(zip(*rows, strict=False)) if len({*column}) > 1)
