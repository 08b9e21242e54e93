"""Keeps checksums of recent command results, so that replicas can find where they diverged.

A command must have the same result on every replica. If a command is nondeterministic or its code differs
between replicas, the results eventually differ.

The top byte of a checksum is a hash of the result's type, or 0 if the command failed. Results of different
types are not compared, so adding a field to a result type does not count as divergence.
"""

from array import array
from collections.abc import Callable, Iterator
from contextlib import suppress
from zlib import crc32

import msgspec

from oarlock.machine.encoding.encoders import guarded
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.renames import in_sorted_encoding, with_stored_names
from oarlock.machine.encoding.type_tree import Tree
from oarlock.machine.encoding.unordered_checksum import unordered

REMEMBERED = 1 << 16
"""Number of log entries whose checksums are kept."""
SUM_BYTES = 4
_VALUE_BITS = 24
_VALUE = (1 << _VALUE_BITS) - 1
_SORTING = msgspec.msgpack.Encoder(order="deterministic")
_encode_sorted, _encode_sorted_into = guarded(_SORTING), _SORTING.encode_into
_BUFFER_BYTES_MAX = 1 << 16


def shape_bits(shape: int) -> int:
    """Reduce the hash of a result's type (`Schema.shape`) to one byte, the top byte of the checksum."""
    return (shape % 255 + 1) << _VALUE_BITS


class Fingerprints:
    """The checksums of recent results, by log index.

    An entry that executed no command has the checksum 0.
    """

    def __init__(self) -> None:
        self._sums = array("I", bytes(4 * REMEMBERED))
        self._names = [""] * REMEMBERED
        self._first = 1
        self._buffer = bytearray()
        """Takes the encoding of one small result after the other, which saves allocations."""
        self.last = 0
        """The last index covered."""

    @property
    def first(self) -> int:
        """The first index covered."""
        return max(self._first, self.last - REMEMBERED + 1)

    def add(self, index: int, name: str, result: object, shape: int = 0) -> None:
        """Record the checksum of a command's result.

        `shape` identifies the result's type. For a failed command, `result` is the exception's class name.
        """
        if index != self.last + 1:
            self.reach(index - 1)
        try:
            _encode_sorted_into(result, buffer := self._buffer)
            value = crc32(buffer)
            if len(buffer) > _BUFFER_BYTES_MAX:
                self._buffer = bytearray()
        except Exception as error:
            self._buffer = buffer = bytearray()  # A failure leaves a buffer in an unspecified state.
            if isinstance(error, MemoryError):
                raise
            value = _unsortable(result)
        place = index % REMEMBERED
        self._sums[place] = value & _VALUE | shape
        self._names[place] = name
        self.last = index

    def observe(self, on_result: Callable[[int, object], None] | None) -> None:
        """Pass each index and result to a function, once the checksum is recorded. None ends that.

        This replaces `add`, so that a call costs nothing more while nobody observes.
        """

        if on_result is None:
            with suppress(AttributeError):
                del self.add
            return

        def add(index: int, name: str, result: object, shape: int = 0) -> None:
            Fingerprints.add(self, index, name, result, shape)
            on_result(index, result.result if type(result) is WithRenames else result)

        self.add = add  # type: ignore[method-assign]

    def reach(self, index: int) -> None:
        """Advance to a log index, and record the checksum 0 (no command) for each new entry."""
        if index <= self.last:
            return
        for each in range(max(self.last, index - REMEMBERED) + 1, index + 1):
            self._sums[each % REMEMBERED] = 0
            self._names[each % REMEMBERED] = ""
        self.last = index

    def restart(self, index: int) -> None:
        """Discard the checksums up to an index, after a snapshot has replaced the state."""
        self._first, self.last = index + 1, index

    def between(self, first: int, last: int) -> bytes | None:
        """Return the checksums of an inclusive index range, or None if any is unknown."""
        if not (self._first <= first <= last <= self.last and self.last - first < REMEMBERED):
            return None
        start, end = first % REMEMBERED, last % REMEMBERED + 1
        if start < end:
            return self._sums[start:end].tobytes()
        return (self._sums[start:] + self._sums[:end]).tobytes()

    def names(self, first: int, last: int) -> list[str]:
        """Return the distinct names of the commands recorded from index `first` to `last`, inclusive."""
        indexes = range(max(first, self.first), min(last, self.last) + 1)
        return [name for name in dict.fromkeys(self._names[each % REMEMBERED] for each in indexes) if name]


class WithRenames:
    """A result whose type has renamed fields. Its checksum is that of the result with their former names."""

    def __init__(self, result: object, tree: Tree) -> None:
        self.result, self._tree = result, tree

    def checksum(self) -> int:
        try:
            encoded = _encode_sorted(self.result)
        except MemoryError:
            raise
        except Exception:
            return _unsortable(self.result, self._tree)
        return crc32(in_sorted_encoding(self._tree, encoded))


def _unsortable(result: object, renamed: Tree | None = None) -> int:
    """Return the checksum of a result that contains models, non-string keys or renamed fields."""
    try:
        if isinstance(result, WithRenames):
            return result.checksum()
        encoded = encode_value(result)
        return unordered(encoded if renamed is None else encode_value(with_stored_names(renamed, result)))
    except MemoryError:
        raise
    except Exception:
        return crc32(type(result).__qualname__.encode())  # it cannot be returned to the caller, either


def conflicts(ours: bytes, theirs: bytes) -> Iterator[int]:
    """Compare two replicas' checksum sequences, and yield the positions where the outcomes differ."""
    if ours != theirs:
        pairs = zip(array("I", ours), array("I", theirs), strict=False)
        yield from (place for place, pair in enumerate(pairs) if conflict(*pair))


def first_conflict(ours: bytes, theirs: bytes) -> int | None:
    """Return the first of the `conflicts`, or None."""
    return next(conflicts(ours, theirs), None)


def is_result(checksum: int) -> bool:
    """Whether a checksum is that of a returned value, and not of a failure or of no command."""
    return checksum > _VALUE


def conflict(one: int, other: int) -> bool:
    """Whether two checksums show that a command had different outcomes."""
    shapes = one >> _VALUE_BITS, other >> _VALUE_BITS
    return one != other and (shapes[0] == shapes[1] or 0 in shapes)
