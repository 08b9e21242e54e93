"""Assembles the requests of a benchmark cheaply from pre-encoded parts.

All requests of one benchmark are the same except for the key. Splicing the key into pre-encoded bytes is much
faster than building and encoding a message per request.
"""

from collections.abc import Callable
from itertools import groupby
from random import Random

from google.protobuf.message import Message

from oarlock.errors import UsageError
from oarlock.rpc.etcd_pb import rpc_pb2

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
TXN = "/etcdserverpb.KV/Txn"
KEY_BYTES_RANGE = (1, 256)


def key_of(number: int, size: int) -> bytes:
    """Format `number` as a decimal key, zero-padded to `size` bytes."""
    return b"%0*d" % (size, number)


def put_requests(
    random: Random, keys: int, key_size: int, value_size: int, prefix: bytes = b""
) -> Callable[[], bytes]:
    """Return a factory of PutRequests, each for a key chosen at random."""
    value = _value(random, value_size)
    return _with_keys(random, keys, key_size, lambda key: rpc_pb2.PutRequest(key=prefix + key, value=value))


def range_requests(random: Random, keys: int, key_size: int, linearizable: bool) -> Callable[[], bytes]:
    """Return a factory of RangeRequests for single keys."""
    return _with_keys(
        random, keys, key_size, lambda key: rpc_pb2.RangeRequest(key=key, serializable=not linearizable)
    )


def txn_requests(random: Random, keys: int, key_size: int, value_size: int) -> Callable[[], bytes]:
    """Return a factory of TxnRequests that write a key, and also read the key if it already exists."""
    value = _value(random, value_size)

    def build(key: bytes) -> Message:
        there = rpc_pb2.Compare(
            key=key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.GREATER, create_revision=0
        )
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
        get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
        return rpc_pb2.TxnRequest(compare=[there], success=[put, get], failure=[put])

    return _with_keys(random, keys, key_size, build)


def txn_put_requests(random: Random, keys: int, key_size: int, value_size: int) -> Callable[[], bytes]:
    """Return a factory of TxnRequests that only put a key."""
    value = _value(random, value_size)

    def build(key: bytes) -> Message:
        put = rpc_pb2.PutRequest(key=key, value=value)
        return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put)])

    return _with_keys(random, keys, key_size, build)


def stm_reads(random: Random, keys: int, key_size: int) -> Callable[[], bytes]:
    """Return a factory of TxnRequests that read a key, to be followed by `stm_write`."""

    def build(key: bytes) -> Message:
        get = rpc_pb2.RangeRequest(key=key, serializable=True)
        return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=get)])

    return _with_keys(random, keys, key_size, build)


def stm_write(read: bytes, answer: bytes, value: bytes) -> bytes:
    """Return the compare-and-swap TxnRequest that follows a read from `stm_reads`.

    Args:
        answer: the server's response to `read`.
    """
    key = rpc_pb2.TxnRequest.FromString(read).success[0].request_range.key
    found = rpc_pb2.TxnResponse.FromString(answer).responses[0].response_range.kvs
    revision = found[0].mod_revision if found else 0
    unchanged = rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.EQUAL, mod_revision=revision
    )
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
    return rpc_pb2.TxnRequest(compare=[unchanged], success=[put]).SerializeToString()


def _value(random: Random, size: int) -> bytes:
    return bytes(random.choices(b"abcdefghijklmnopqrstuvwxyz", k=size))


def _with_keys(
    random: Random, keys: int, key_size: int, build: Callable[[bytes], Message]
) -> Callable[[], bytes]:
    """Return a factory that splices a random key into a request template created by `build`."""
    low, high = KEY_BYTES_RANGE
    if not low <= key_size <= high:
        raise UsageError(f"key size must be in {low} … {high} bytes, not {key_size}")
    if not 1 <= keys <= 10**key_size:
        raise UsageError(f"{keys} different keys do not fit in {key_size} digits")
    # The two examples differ exactly where the key is, because their keys have no byte in common.
    first, second = (build(digit * key_size).SerializeToString() for digit in (b"0", b"1"))
    runs = groupby(zip(first, second, strict=True), lambda pair: pair[0] == pair[1])
    pieces = [bytes(byte for byte, _ in run) for same, run in runs if same]
    if first.endswith(b"0" * key_size) and second.endswith(b"1" * key_size):
        pieces.append(b"")
    draw = random.random

    def make() -> bytes:
        return (b"%0*d" % (key_size, int(draw() * keys))).join(pieces)

    return make
