"""A client's put or transaction, decoded once for validation, authorization, cost estimation and execution.

Accessing a protobuf message's fields, especially repeated ones, is slower than decoding it, so each request
is converted once to plain fields and lists. The most common requests bypass protobuf entirely. The fast
decoders must give exactly the same result as the protobuf library, because members of every release must
agree on the meaning of a command in the Raft log.
"""

from collections.abc import Sequence
from math import inf
from typing import Any

import msgspec

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.errors import TooManyOperations
from oarlock.server.kv.protobuf import last_field

# Protobuf field tags.
_KEY, _VALUE = 0x0A, 0x12
_COMPARE, _SUCCESS = 0x0A, 0x12
_REQUEST_RANGE, _REQUEST_PUT = 0x0A, 0x12
_SHORT = 0x80
"""A length below this value is encoded in one byte."""
_SERIALIZABLE = b"\x38\x01"
"""The encoded form of the `serializable` field of a `RangeRequest`."""


class Put(msgspec.Struct, frozen=True, gc=False):
    """A put, with the fields of a `PutRequest`."""

    key: bytes
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False

    @classmethod
    def of(cls, put: rpc_pb2.PutRequest) -> Put:
        return cls(put.key, put.value, put.lease, put.prev_kv, put.ignore_value, put.ignore_lease)


def decode_put(message: bytes) -> Put:
    """Decode a `PutRequest`. Raises `DecodeError`."""
    return plain_put(message, 0) or Put.of(rpc_pb2.PutRequest.FromString(message))


def plain_put(message: bytes, start: int) -> Put | None:
    """Fast path: decode the `PutRequest` at `start` if it has only a short key and a value."""
    if len(message) > start + 1 and message[start] == _KEY and (size := message[start + 1]) < _SHORT:
        key = start + 2
        if value := last_field(message, key + size, _VALUE):
            return Put(message[key : key + size], message[value:])
    return None


def plain_get(message: bytes) -> tuple[bytes, bool] | None:
    """Fast path: return (key, serializable) if a `RangeRequest` has only those fields and a short key."""
    if len(message) > 2 and message[0] == _KEY and 0 < (size := message[1]) < _SHORT:
        if len(message) == 2 + size:
            return message[2:], False
        if message[2 + size :] == _SERIALIZABLE:
            return message[2:-2], True
    return None


def plain_get_in_txn(message: bytes) -> tuple[bytes, bool] | None:
    """Fast path: return (key, serializable) if a `TxnRequest` is just one single-key read."""
    operation = last_field(message, 0, _SUCCESS)
    request = operation and last_field(message, operation, _REQUEST_RANGE)
    return plain_get(message[request:]) if request else None


class Transaction(msgspec.Struct, frozen=True):
    """A transaction: if all compares hold, `success` is executed, otherwise `failure`.

    Each operation is a `Put`, `RangeRequest`, `DeleteRangeRequest` or `Transaction`. An operation is None if
    the client sent it without a request, which `oarlock.server.kv.apply.txn_validation` rejects.
    """

    compares: Sequence[rpc_pb2.Compare]
    success: Sequence[Any]
    failure: Sequence[Any]

    @classmethod
    def of(cls, request: rpc_pb2.TxnRequest, operations_max: float = inf) -> Transaction:
        """Convert a `TxnRequest` and its nested transactions.

        Raises:
            TooManyOperations: the request has more than `operations_max` compares and operations, including
                those of nested transactions. Without this limit, a large request could take a second to
                convert.
        """
        return _TxnConverter(operations_max).of(request)

    @classmethod
    def decode(cls, message: bytes, operations_max: float = inf) -> Transaction:
        """Decode a `TxnRequest`. Raises `DecodeError`, and `TooManyOperations` as `of` does."""
        # Many transactions are one put, after at most one compare.
        start = 2 + message[1] if len(message) > 1 and message[0] == _COMPARE and message[1] < _SHORT else 0
        operation = last_field(message, start, _SUCCESS)
        request = operation and last_field(message, operation, _REQUEST_PUT)
        if request and (put := plain_put(message, request)):
            return cls([rpc_pb2.Compare.FromString(message[2:start])] if start else [], [put], [])
        return cls.of(rpc_pb2.TxnRequest.FromString(message), operations_max)

    def kinds(self) -> set[type]:
        """The types of all operations in both branches, including those of nested transactions."""
        kinds: set[type] = set()
        for operation in (*self.success, *self.failure):
            kinds.add(type(operation))
            if type(operation) is Transaction:
                kinds |= operation.kinds()
        return kinds


class _TxnConverter:
    """Converts a `TxnRequest` and its nested transactions, with a limit on their compares and operations."""

    __slots__ = ("_left",)

    def __init__(self, operations_max: float) -> None:
        self._left = operations_max

    def of(self, request: rpc_pb2.TxnRequest) -> Transaction:
        compares, success, failure = request.compare, request.success, request.failure
        self._left -= len(compares) + len(success) + len(failure)
        if self._left < 0:
            raise TooManyOperations
        # Slicing a repeated field is twice as fast as iterating over it.
        return Transaction(compares[:], self._requests(success[:]), self._requests(failure[:]))

    def _requests(self, operations: list[rpc_pb2.RequestOp]) -> list[Any]:
        requests: list[Any] = []
        for operation in operations:
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                requests.append(Put.of(operation.request_put))
            elif kind == "request_txn":
                requests.append(self.of(operation.request_txn))
            else:
                requests.append(None if kind is None else getattr(operation, kind))
        return requests
