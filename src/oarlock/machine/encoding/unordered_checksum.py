"""Order-independent checksums of encoded values, which match on all members whose values are equal.

Equal values may have different encodings. A set, or a list built from a set, has a different order in each
process. A member restored from a snapshot may have 1.0 where others have 1, or omit a field that has its
default value.
"""

from collections.abc import Collection, Iterable
from itertools import accumulate, chain, repeat
from operator import mul, sub
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.columns import ROWS_MIN, as_columns
from oarlock.machine.encoding.encoders import encode_msgpack
from oarlock.machine.encoding.pydantic_models import encode_value

Defaults = dict[str, list[int]]
"""Maps the name of each field or nested state machine to the checksums of its default values."""

SLICE_BYTES, _SLICE_ITEMS = 1 << 18, 2048
"""Values above this size are decoded incrementally, so that other threads can acquire the GIL."""
_encode = msgspec.msgpack.Encoder().encode
_split = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_PAIR = b"\x92"
"""The header of an array of two items."""
_STAND_IN_CODE, _STAND_IN_MARK = 127, b"oarlock/checksum "


def checksum(value: Any) -> int:
    """Return a value's checksum, which is unaffected by converting the value to builtin types."""
    return crc32(encode_value(value))


def unordered(encoded: bytes | msgspec.Raw, optional: Defaults | None = None) -> int:
    """Return a checksum of an encoded value that ignores list order.

    Args:
        optional: Fields to ignore when they have these values.
    """
    try:
        return unordered_or_raise(encoded, optional or {})
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return crc32(bytes(sorted(bytes(encoded))))


def unordered_or_raise(encoded: bytes | msgspec.Raw, optional: Defaults) -> int:
    """Like `unordered`, but raise the error for which that function takes a checksum of the sorted bytes."""
    sums = _Checksummer(optional)
    return sums.of(sums.decode(encoded))


def total_of(is_map: bool, count: int, items: bytes, optional: Defaults) -> int:
    """Return what some encoded items add to the total of their container. Raises as `unordered_or_raise`."""
    sums = _Checksummer(optional)
    decoded = sums.decode(_container(is_map, count, [items]))
    return decoded.total if type(decoded) is _ContainerChecksum else sums.total(decoded)


def stand_in(is_map: bool, total: int) -> bytes:
    """Encode what has the same checksum as a large container with this total, wherever it is.

    It is padded, because the containers around a large one have to count as large too.
    """
    text = b"%s%d %d" % (_STAND_IN_MARK, is_map, total)
    return _encode(msgspec.msgpack.Ext(_STAND_IN_CODE, text.ljust(SLICE_BYTES)))


def _extension(code: int, view: memoryview) -> Any:
    data = bytes(view)
    if code != _STAND_IN_CODE or not data.startswith(_STAND_IN_MARK):
        return msgspec.msgpack.Ext(code, data)
    is_map, total = map(int, data.removeprefix(_STAND_IN_MARK).split())
    return _ContainerChecksum(bool(is_map), total)


_decode = msgspec.msgpack.Decoder(ext_hook=_extension).decode


def in_order(encoded: bytes, optional: Defaults) -> list[int]:
    """Return the result of `unordered` for each item of an encoded list."""
    return [unordered(item, optional) for item in _split(encoded)]


class _ContainerChecksum(NamedTuple):
    """A large container, represented only by its checksum."""

    is_map: bool
    total: int


_REDUCED = frozenset({float, list, dict, _ContainerChecksum})
"""The classes whose values `_Checksummer._reduced` can change."""


class _Checksummer(NamedTuple):
    """Computes the checksums of plain values."""

    optional: Defaults

    def of(self, value: Any) -> int:
        return crc32(encode_msgpack(self._reduced(value)))

    def decode(self, encoded: bytes | msgspec.Raw) -> Any:
        """Decode a value. For a large container, return only its checksum."""
        view = memoryview(encoded)
        kind = view[0]
        is_map = kind >> 4 == 0x8 or kind in (0xDE, 0xDF)
        if len(view) <= SLICE_BYTES or not (is_map or kind >> 4 == 0x9 or kind in (0xDC, 0xDD)):
            return _decode(view)
        start = 1 if kind < 0xDC else 3 if kind in (0xDC, 0xDE) else 5
        count = kind & 0xF if start == 1 else int.from_bytes(view[1:start])
        # A map's body is that of an array of alternating keys and values.
        items = _split(_container(False, 2 * count, [view[start:]]) if is_map else view)
        total, step = 0, 2 if is_map else 1
        for first in range(0, len(items), _SLICE_ITEMS):
            some = items[first : first + _SLICE_ITEMS]
            if sum(map(len, some)) <= SLICE_BYTES:
                total += self.total(_decode(_container(is_map, len(some) // step, some)))
            elif is_map:
                for key, item in zip(some[::2], some[1::2], strict=True):
                    [plain] = _decode(_container(True, 1, [key, b"\xc0"]))  # array keys decode as tuples
                    total += self.total({plain: self.decode(item)})
            else:
                total += sum(self.total([self.decode(item)]) for item in some)
        return _ContainerChecksum(is_map, total)

    def total(self, items: Any) -> int:
        """Add up the checksums of the items of a list or a dictionary."""
        if type(items) is list:
            return sum(_squares(self._all_reduced(items)))
        for name in self.optional.keys() & items.keys() if self.optional else ():
            if checksum(items[name]) in self.optional[name]:
                del items[name]
        return sum(_squares(zip(self._all_reduced(items), self._all_reduced(items.values()), strict=True)))

    def _all_reduced(self, values: Collection[Any]) -> Iterable[Any]:
        """Apply `_reduced` to each value. Many lists or records are taken apart together."""
        if _REDUCED.isdisjoint(map(type, values)):
            return values
        if len(values) >= ROWS_MIN and (reduced := self._containers_reduced([*values])) is not None:
            return reduced
        return list(map(self._reduced, values))

    def _containers_reduced(self, values: list[Any]) -> Iterable[Any] | None:
        """Return None unless the values are all lists, or all records with the same fields."""
        classes = set(map(type, values))
        if classes == {list}:
            texts = map(b"0 %d".__mod__, self._totals_of_lists(values))
        elif classes == {dict} and (columns := as_columns(values)):
            texts = map(b"1 %d".__mod__, self._totals_of_records(columns))
        else:
            return None
        return zip(map(crc32, texts))  # A tuple has the encoding of a list.

    def _totals_of_lists(self, lists: list[list[Any]]) -> Iterable[int]:
        running = [0, *accumulate(_squares(self._all_reduced([*chain.from_iterable(lists)])))]
        at_ends = [0, *map(running.__getitem__, accumulate(map(len, lists)))]
        return map(sub, at_ends[1:], at_ends)

    def _totals_of_records(self, columns: dict[str, list[Any]]) -> Iterable[int]:
        by_field = []
        for name, column in columns.items():
            # The defaults are recognized first, because `total` deletes those inside the values.
            defaults = self.optional.get(name)
            counts = [checksum(each) not in defaults for each in column] if defaults else None
            squares = _squares(self._all_reduced(column), crc32(_PAIR + _encode(name)))
            by_field.append(squares if counts is None else map(mul, squares, counts))
        return map(sum, zip(*by_field, strict=True))

    def _reduced(self, value: Any) -> Any:
        """Normalize a value: a float such as 1.0 becomes an int, and a container becomes `[checksum]`."""
        kind = type(value)
        if kind is list or kind is dict:
            return [crc32(b"%d %d" % (kind is dict, self.total(value)))]
        if kind is _ContainerChecksum:
            return [crc32(b"%d %d" % value)]
        return int(value) if kind is float and value.is_integer() and abs(value) < 2**63 else value


def _squares(items: Iterable[Any], start: int = 0) -> Iterable[int]:
    """Return the squared CRC of each item, because a plain sum of CRCs would often miss two swapped values.

    Args:
        start: The CRC of the bytes that precede each item.
    """
    sums = list(map(crc32, map(_encode, items), repeat(start)))
    return map(mul, sums, sums)


def _container(is_map: bool, count: int, items: list[Any]) -> bytes:
    return b"".join([b"\xdf" if is_map else b"\xdd", count.to_bytes(4), *items])
