"""Keeps a checksum of each recent command's result, so that replicas can find out where they began to differ.

Equal commands must have equal results on every replica. If a command is not deterministic, for example
because it uses the clock or a random number, the results differ, or later ones do. The same holds
if the code of a command has changed.

The highest byte of a checksum is the shape of the result's annotation, or 0 if the command has failed. So a
result with a new field does not count as a different result.
"""

from __future__ import annotations

from array import array
from zlib import crc32

import msgspec

from oarlock.machine.models import fields_of
from oarlock.machine.unordered import unordered

REMEMBERED = 1 << 16
"""Number of log entries whose checksums are kept."""
SUM_BYTES = 4
_VALUE_BITS = 24
_VALUE = (1 << _VALUE_BITS) - 1
_encode = msgspec.msgpack.Encoder(enc_hook=fields_of).encode
_encode_sorted = msgspec.msgpack.Encoder(order="deterministic").encode


def shape_bits(shape: int) -> int:
    """Return the part of a checksum that stands for a `Schema.shape`."""
    return (shape % 255 + 1) << _VALUE_BITS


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

    def add(self, index: int, name: str, result: object, shape: int = 0) -> None:
        """Add the result of a command with its `shape_bits`, or the class of its exception without them."""
        if index != self.last + 1:
            self.reach(index - 1)
        try:
            value = crc32(_encode_sorted(result))
        except MemoryError:
            raise
        except Exception:
            value = _unsortable(result)
        place = index % REMEMBERED
        self._sums[place] = value & _VALUE | shape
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


def _unsortable(result: object) -> int:
    """Return the checksum of a result with models, or with keys that are not text."""
    try:
        return unordered(_encode(result))
    except MemoryError:
        raise
    except Exception:
        return crc32(type(result).__qualname__.encode())  # it cannot be returned to the caller, either


def first_conflict(ours: bytes, theirs: bytes) -> int | None:
    """Return the first position at which two results of `Fingerprints.between` contradict each other."""
    if ours == theirs:
        return None
    pairs = zip(array("I", ours), array("I", theirs), strict=False)
    return next((place for place, pair in enumerate(pairs) if conflict(*pair)), None)


def conflict(one: int, other: int) -> bool:
    """Whether two checksums show that a command had different outcomes."""
    shapes = one >> _VALUE_BITS, other >> _VALUE_BITS
    return one != other and (shapes[0] == shapes[1] or 0 in shapes)
