"""HPACK header compression, with caching (RFC 7541).

The static table, the dynamic table and the Huffman code come from the `hpack` library. This module adds:

**A cache of header blocks.** A client that repeats a call usually sends the same bytes again. The meaning of
those bytes depends only on the dynamic table, so decoded blocks are cached by their bytes until the table
changes. `HeaderBlock.memo` also caches what the application derived from the headers, such as the method's
handler.

**A faster decoder.** Some header blocks differ on every call and cannot be cached, so this module has its own
optimized decoder. For example, Go's client sends a different ``grpc-timeout`` each time. The decoder also
rejects overlong integer encodings."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from hpack import Encoder as LibraryEncoder
from hpack.exceptions import HPACKError
from hpack.huffman_table import decode_huffman
from hpack.struct import HeaderTuple
from hpack.table import HeaderTable

from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError
from oarlock.rpc.http2.limits import Limits

Headers = Sequence[tuple[bytes, bytes]]

_ENTRY_OVERHEAD: Final = 32  # RFC 7541, section 4.1
_STATIC: Final = HeaderTable.STATIC_TABLE
_STATIC_SIZE: Final = HeaderTable.STATIC_TABLE_LENGTH
_MAX_INTEGER_BYTES: Final = 5  # 35 bits, more than any valid length or index needs
TABLE_SIZE_ZERO: Final = b"\x20"
"""A dynamic table size update to 0. An encoder without a dynamic table sends this update when the peer lowers
its limit."""


class HeaderBlock:
    """Decoded headers. Requests or responses with equal headers share one instance.

    Attributes:
        fields: name-value pairs in order of arrival. The pairs are never modified.
        oversize: whether the list exceeded the limit, in which case ``fields`` is incomplete and must not be
            used.
        memo: what the application derived from the fields; None until then.
        role: the kind of block, set by validation (`oarlock.rpc.http2.headers`): request, response or
            trailers; "" until then.
        content_length: declared length of the body, set by validation; None if it is not declared.
    """

    __slots__ = ("content_length", "fields", "memo", "oversize", "role")

    def __init__(self, fields: list[tuple[bytes, bytes]], oversize: bool = False) -> None:
        self.fields = fields
        self.oversize = oversize
        self.memo: Any = None
        self.role = ""
        self.content_length: int | None = None

    def get(self, name: bytes) -> bytes | None:
        """Return the value of the first field with this name."""
        for key, value in self.fields:
            if key == name:
                return value
        return None


class VersionedTable(HeaderTable):
    """The `hpack` library's dynamic table, with a version that increases on every change."""

    def __init__(self) -> None:
        super().__init__()
        self.version = 0

    def add(self, name: bytes, value: bytes) -> None:
        self.version += 1
        super().add(name, value)

    def resize(self, size: int) -> None:
        if size != self.maxsize:
            self.version += 1
            self.maxsize = size


class Decoder:
    """Decodes the peer's header blocks. Header blocks must be decoded in order of arrival.

    Attributes:
        cache: decoded blocks by their encoded bytes, valid until the dynamic table changes. The connection
            calls `decode` only on a cache miss.
    """

    def __init__(self, limits: Limits) -> None:
        self._table = VersionedTable()
        self._limit = limits.max_header_list
        self._table_limit = limits.header_table
        self._table.maxsize = limits.header_table
        self._capacity = limits.cached_blocks
        self._longest = limits.cached_block_size
        self.cache: dict[bytes, HeaderBlock] = {}

    def decode(self, data: bytes) -> HeaderBlock:
        """Decode one complete block, and cache it if that is safe.

        Raises:
            Http2ConnectionError: COMPRESSION_ERROR, because the client's and the server's dynamic tables may
                have diverged.
        """
        version = self._table.version
        try:
            block = self._decode(data)
        except (IndexError, HPACKError) as error:
            reason = (
                str(error) if isinstance(error, HPACKError) else "header block ends in the middle of a field"
            )
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, reason) from None
        if self._table.version != version:
            self.cache.clear()
        elif len(data) <= self._longest:
            if len(self.cache) >= self._capacity:
                self.cache.clear()
            self.cache[data] = block
        return block

    def _decode(self, data: bytes) -> HeaderBlock:
        fields: list[tuple[bytes, bytes]] = []
        total = 0
        pos = 0
        end = len(data)
        while pos < end:
            first = data[pos]
            if first & 0x80:  # 6.1: name and value from a table
                index, pos = _integer(data, pos, 0x7F)
                field = self._entry(index)
            elif first & 0xE0 == 0x20:  # 6.3: dynamic table size update
                if total:
                    raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, "table size update after a field")
                size, pos = _integer(data, pos, 0x1F)
                if size > self._table_limit:
                    raise Http2ConnectionError(
                        ErrorCode.COMPRESSION_ERROR, f"table size {size} over {self._table_limit}"
                    )
                self._table.resize(size)
                continue
            else:  # 6.2: a literal value, which may be added to the table
                index, pos = _integer(data, pos, 0x3F if first & 0x40 else 0x0F)
                if index:
                    name = self._entry(index)[0]
                else:
                    name, pos = _string(data, pos)
                value, pos = _string(data, pos)
                field = (name, value)
                if first & 0x40:
                    self._table.add(name, value)
            total += len(field[0]) + len(field[1]) + _ENTRY_OVERHEAD
            # The rest of an oversize list is still decoded, to update the table, but not stored.
            if total <= self._limit:
                fields.append(field)
        return HeaderBlock(fields, oversize=total > self._limit)

    def _entry(self, index: int) -> tuple[bytes, bytes]:
        if 0 < index <= _STATIC_SIZE:
            return _STATIC[index - 1]
        dynamic = self._table.dynamic_entries
        if not _STATIC_SIZE < index <= _STATIC_SIZE + len(dynamic):
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, f"no table entry {index}")
        return dynamic[index - _STATIC_SIZE - 1]


def _integer(data: bytes, pos: int, mask: int) -> tuple[int, int]:
    """Decode the prefix integer at ``pos`` (RFC 7541, 5.1). Return its value and the position after it."""
    value = data[pos] & mask
    pos += 1
    if value < mask:
        return value, pos
    for shift in range(0, 7 * _MAX_INTEGER_BYTES, 7):
        byte = data[pos]
        pos += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, pos
    raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, "integer of more than 35 bits")


def _string(data: bytes, pos: int) -> tuple[bytes, int]:
    """Decode the string literal at ``pos`` (RFC 7541, 5.2). Return its value and the position after it."""
    huffman = data[pos] & 0x80
    length, pos = _integer(data, pos, 0x7F)
    end = pos + length
    if end > len(data):
        raise IndexError
    text = data[pos:end]
    return (decode_huffman(text) if huffman else text), end


class Encoder:
    """Encodes a client's request headers using the dynamic table.

    Blocks must be sent in the order in which they were encoded, because both sides update their tables in
    that order.

    Attributes:
        table: the dynamic table. When the table's `version` changes, previously encoded header blocks must
            not be reused.
    """

    def __init__(self) -> None:
        self._encoder = LibraryEncoder()
        self.table = VersionedTable()
        self._encoder.header_table = self.table

    def resize(self, limit: int) -> None:
        """Handle the peer's SETTINGS_HEADER_TABLE_SIZE."""
        self.table.version += 1
        self._encoder.header_table_size = min(limit, HeaderTable.DEFAULT_SIZE)

    def encode(self, fields: Headers) -> tuple[bytes, bool]:
        """Return the encoded block, and whether it can be reused until the dynamic table changes."""
        before = self.table.version
        resized = self.table.resized
        block = self._encoder.encode([HeaderTuple(name, value) for name, value in fields], huffman=False)
        return block, before == self.table.version and not resized


_NAME_INDEX: Final = {name: index for index, (name, _) in reversed(list(enumerate(_STATIC, 1)))}
_FIELD_INDEX: Final = {field: index for index, field in reversed(list(enumerate(_STATIC, 1)))}


def encode_stateless(fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode a block without a dynamic table: static indices and literals without indexing.

    A block without dynamic table references has the same meaning on every connection at any time, so it can
    be pre-encoded and queued in any order."""
    out = bytearray()
    for name, value in fields:
        index = _FIELD_INDEX.get((name, value))
        if index is not None:
            out.append(0x80 | index)
            continue
        index = _NAME_INDEX.get(name, 0)
        out += _prefix_integer(index, 0x0F)
        if not index:
            out += _prefix_integer(len(name), 0x7F)
            out += name
        out += _prefix_integer(len(value), 0x7F)
        out += value
    return bytes(out)


def _prefix_integer(value: int, mask: int) -> bytes:
    if value < mask:
        return bytes((value,))
    out = bytearray((mask,))
    value -= mask
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
