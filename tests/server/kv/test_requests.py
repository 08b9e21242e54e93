"""A decoded request is the same whichever way it was decoded."""

from collections.abc import Callable, Iterator
from random import Random

import pytest
from google.protobuf.message import DecodeError

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import TooManyOperations
from oarlock.server.kv.requests import Put, Transaction, decode_put, plain_get, plain_get_in_txn, plain_put
from tests.server.kv.apply.test_txn import delete, get, nested, put, txn


@pytest.mark.parametrize("sizes", [range(300), range(16_300, 16_500), range(2_097_100, 2_097_200, 7)])
def test_a_single_put_or_range_is_decoded_like_any_transaction(sizes: range) -> None:
    """The sizes are those at which the encoded lengths need another byte."""
    for size in sizes:
        for request in (txn(put(b"k", bytes(size))), txn(get(bytes(size)))):
            assert Transaction.decode(request.SerializeToString()) == Transaction.of(request)


@pytest.mark.parametrize(
    "request_",
    [
        txn(),
        txn(put(b"")),
        txn(get(b"a"), put(b"b")),
        txn(put(b"a"), failure=[get(b"a")]),
        txn(failure=[put(b"a")]),
        txn(put(b"a"), when=[rpc_pb2.Compare(key=b"a")]),
        txn(rpc_pb2.RequestOp()),
        txn(delete(b"a")),
        txn(nested(txn(put(b"a")))),
    ],
    ids=str,
)
def test_other_transactions_are_not_mistaken_for_a_single_put_or_range(request_: rpc_pb2.TxnRequest) -> None:
    assert Transaction.decode(request_.SerializeToString()) == Transaction.of(request_)


def test_no_more_operations_are_converted_than_allowed() -> None:
    """A client can send a million operations of two bytes."""
    five = txn(*[get(b"a")] * 2, when=[rpc_pb2.Compare()], failure=[nested(txn(get(b"b")))])
    assert Transaction.of(five, 5) == Transaction.of(five)
    with pytest.raises(TooManyOperations):
        Transaction.of(five, 4)
    with pytest.raises(TooManyOperations):
        Transaction.decode(b"\x12\x00" * 1_000_000, 8_000)


def test_a_malformed_transaction_is_refused() -> None:
    encoded = txn(put(b"key", b"value")).SerializeToString()
    for damaged in (encoded[:-1], encoded + b"\x01", encoded[:4] + b"\xff" + encoded[5:]):
        with pytest.raises(DecodeError):
            Transaction.decode(damaged)


def test_the_kinds_of_a_transaction_include_both_branches_and_nested_ones() -> None:
    alone = Transaction.of(txn(delete(b"a"), failure=[get(b"b")]))
    assert alone.kinds() == {rpc_pb2.DeleteRangeRequest, rpc_pb2.RangeRequest}
    outer = Transaction.of(txn(nested(txn(failure=[put(b"b")]))))
    assert outer.kinds() == {Transaction, Put}


def variations(message: bytes) -> Iterator[bytes]:
    """The message, cut, extended, and with other bytes where its tags and lengths are."""
    random = Random(len(message))
    yield message
    for position in range(min(len(message), 24)):
        yield message[:position]
        yield message[: -position - 1]
        near = [(message[position] + step) % 256 for step in (-1, 1, 128)]
        for byte in (0, 0x0A, 0x12, 0x7F, 0x80, *near, random.randrange(256)):
            yield message[:position] + bytes([byte]) + message[position + 1 :]
    for more in (b"\0", b"\x18\x05", b"\x20\x01", b"\x38\x01", b"\x38\x00", b"\x12\x00", b"\x0a\x01z"):
        yield message + more


def outcome(decode: Callable[[bytes], object], message: bytes) -> object:
    try:
        return decode(message)
    except DecodeError:
        return DecodeError


@pytest.mark.slow
@pytest.mark.parametrize("key", [b"", b"k", b"\x12" * 127, b"\x12" * 128], ids=len)
def test_shortcuts_for_writes_agree_with_the_library(key: bytes) -> None:
    for size in (0, 1, *range(118, 131), 16_375, 16_383, 16_384):
        operation = put(key, b"\x01" * size)
        for message in variations(operation.request_put.SerializeToString()):
            expected = outcome(lambda data: Put.of(rpc_pb2.PutRequest.FromString(data)), message)
            assert outcome(decode_put, message) == expected
        for request in (txn(operation), txn(operation, when=[rpc_pb2.Compare(key=key, version=3)])):
            for message in variations(request.SerializeToString()):
                expected = outcome(lambda data: Transaction.of(rpc_pb2.TxnRequest.FromString(data)), message)
                assert outcome(Transaction.decode, message) == expected


@pytest.mark.parametrize("size", [1, 127, 128, 16_383])
def test_a_usual_put_takes_the_shortcut(size: int) -> None:
    message = rpc_pb2.PutRequest(key=b"k", value=bytes(size)).SerializeToString()
    assert plain_put(b"ab" + message, 2) == Put(b"k", bytes(size))


@pytest.mark.parametrize("serializable", [False, True])
@pytest.mark.parametrize("key", [b"k", b"k\x38\x01", b"k" * 127], ids=len)
def test_shortcuts_for_reads_agree_with_the_library(key: bytes, serializable: bool) -> None:
    def alone(key: bytes, serializable: bool) -> rpc_pb2.RangeRequest:
        return rpc_pb2.RangeRequest(key=key, serializable=serializable)

    def in_txn(key: bytes, serializable: bool) -> rpc_pb2.TxnRequest:
        return txn(rpc_pb2.RequestOp(request_range=alone(key, serializable)))

    for shortcut, build in ((plain_get, alone), (plain_get_in_txn, in_txn)):
        request = build(key, serializable)
        assert shortcut(request.SerializeToString()) == (key, serializable)
        for message in variations(request.SerializeToString()):
            if found := shortcut(message):
                assert request.FromString(message) == build(*found)
