"""Encodes the responses of the KV service.

Key-value pairs are stored encoded, so each response is assembled from bytes. In all functions, the parameter
`head` is the encoded response header.
"""

from oarlock.server.kv import DeleteResult, PutResult, RangeResult, TxnResult
from oarlock.server.kv.protobuf import field, varint
from oarlock.server.kv.results import LazyKeyValues

_EMPTY_HEAD = b"\x0a\x00"
"""The empty header of a nested transaction's response: etcd fills in only the outermost header."""
SUCCEEDED = b"\x10\x01"


def inner_head(revision: int) -> bytes:
    """The response header for one operation in a transaction. The header contains only a revision."""
    return field(b"\x0a", b"\x18" + varint(revision))


def encode_get(head: bytes, pair: bytes | None) -> bytes:
    """An encoded `RangeResponse` for a single key."""
    return head if pair is None else b"".join((head, b"\x12", varint(len(pair)), pair, b"\x20\x01"))


def encode_put(head: bytes, result: PutResult) -> bytes:
    """An encoded `PutResponse`."""
    return head if result.prev_kv is None else head + field(b"\x12", result.prev_kv)


def encode_delete(head: bytes, result: DeleteResult) -> bytes:
    """An encoded `DeleteRangeResponse`."""
    parts = [head]
    if result.deleted:
        parts.append(b"\x10" + varint(result.deleted))
    parts.extend([field(b"\x1a", pair) for pair in result.prev_kvs])
    return b"".join(parts)


def encode_range(head: bytes, found: RangeResult) -> bytes:
    """An encoded `RangeResponse`."""
    parts = [head]
    for pair in found.kvs:  # may be large, so avoid copying it to prepend the tag
        parts += (b"\x12" + varint(len(pair)), pair)
    if found.more:
        parts.append(b"\x18\x01")
    if found.count:
        parts.append(b"\x20" + varint(found.count))
    return b"".join(parts)


def encode_txn(head: bytes, result: TxnResult) -> bytes:
    """An encoded `TxnResponse`."""
    parts = [head, SUCCEEDED] if result.succeeded else [head]
    for inner in result.results:
        operation = _encode_operation(inner)
        parts += (b"\x1a", varint(len(operation)), operation)
    return b"".join(parts)


def _encode_operation(result: PutResult | RangeResult | DeleteResult | TxnResult) -> bytes:
    """An encoded `ResponseOp`."""
    if isinstance(result, TxnResult):
        return field(b"\x22", encode_txn(_EMPTY_HEAD, result))
    head = inner_head(result.revision)
    if isinstance(result, PutResult):
        return field(b"\x12", encode_put(head, result))
    if isinstance(result, RangeResult):
        return field(b"\x0a", encode_range(head, result))
    return field(b"\x1a", encode_delete(head, result))


def encode_in_parts(head: bytes, result: RangeResult | TxnResult) -> list[bytes | LazyKeyValues]:
    """Encode a read's response, with placeholders for the key-value pairs that are loaded lazily."""
    if isinstance(result, RangeResult):
        if result.unread is None:
            return [encode_range(head, result)]
        tail = encode_range(b"", RangeResult(result.revision, (), result.more, result.count))
        return [encode_range(head, RangeResult(result.revision, result.kvs, False, 0)), result.unread, tail]
    parts: list[bytes | LazyKeyValues] = [head + SUCCEEDED if result.succeeded else head]
    for found in result.results:
        inner = encode_in_parts(inner_head(found.revision), found)
        size = sum(map(len, inner))
        lead = b"\x0a" + varint(size)
        parts += (b"\x1a" + varint(len(lead) + size) + lead, *inner)
    return parts


def encode_pairs(pairs: list[bytes]) -> bytes:
    """Encode a chunk of the `kvs` of a `RangeResponse`."""
    return encode_range(b"", RangeResult(0, pairs, False, 0))
