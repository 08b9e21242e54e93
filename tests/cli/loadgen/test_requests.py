"""Requests assembled from bytes decode to what protobuf itself would have encoded."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.cli.loadgen.requests import (
    key_of,
    put_requests,
    range_requests,
    stm_reads,
    stm_write,
    txn_put_requests,
    txn_requests,
)
from oarlock.errors import UsageError
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2


@pytest.mark.slow
@given(st.integers(5, 256), st.integers(0, 2000), st.integers(1, 99_999))
def test_a_put_request_has_the_requested_sizes(key_size: int, value_size: int, keys: int) -> None:
    request = rpc_pb2.PutRequest.FromString(put_requests(Random(1), keys, key_size, value_size)())
    assert len(request.key) == key_size
    assert int(request.key) < keys
    assert len(request.value) == value_size


@pytest.mark.parametrize("linearizable", [True, False])
def test_a_range_request_asks_for_a_key_that_was_written(linearizable: bool) -> None:
    request = rpc_pb2.RangeRequest.FromString(range_requests(Random(1), 50, 8, linearizable)())
    assert request.key in {key_of(number, 8) for number in range(50)}
    assert request.serializable is not linearizable
    assert request.range_end == b""


@pytest.mark.slow
@given(st.integers(1, 256), st.integers(0, 300))
def test_a_transaction_uses_one_key_throughout(key_size: int, value_size: int) -> None:
    request = rpc_pb2.TxnRequest.FromString(txn_requests(Random(1), 9, key_size, value_size)())
    put, get = request.success
    keys = {request.compare[0].key, put.request_put.key, get.request_range.key}
    assert keys | {request.failure[0].request_put.key} <= {key_of(number, key_size) for number in range(9)}
    assert len(keys) == 1


def test_a_transaction_with_one_put_has_nothing_else() -> None:
    request = rpc_pb2.TxnRequest.FromString(txn_put_requests(Random(1), 9, 8, 16)())
    (operation,) = request.success
    assert operation.request_put.key in {key_of(number, 8) for number in range(9)}
    assert len(operation.request_put.value) == 16
    assert not request.compare
    assert not request.failure


@pytest.mark.parametrize("revision", [0, 7])
def test_an_stm_write_depends_on_the_revision_that_was_read(revision: int) -> None:
    read = stm_reads(Random(1), 9, 8)()
    key = rpc_pb2.TxnRequest.FromString(read).success[0].request_range.key
    pairs = [kv_pb2.KeyValue(key=key, mod_revision=revision)] if revision else []
    found = rpc_pb2.ResponseOp(response_range=rpc_pb2.RangeResponse(kvs=pairs))
    answer = rpc_pb2.TxnResponse(responses=[found]).SerializeToString()
    request = rpc_pb2.TxnRequest.FromString(stm_write(read, answer, b"new"))
    (compare,), (operation,) = request.compare, request.success
    assert (compare.key, compare.target, compare.mod_revision) == (key, rpc_pb2.Compare.MOD, revision)
    assert (operation.request_put.key, operation.request_put.value) == (key, b"new")


def test_equal_seeds_give_equal_requests() -> None:
    first, second = (put_requests(Random(7), 1000, 8, 16) for _ in range(2))
    assert [first() for _ in range(20)] == [second() for _ in range(20)]


@pytest.mark.parametrize(("keys", "key_size"), [(11, 1), (0, 8), (10, 0), (10, 257)])
def test_more_keys_than_the_key_size_allows_are_refused(keys: int, key_size: int) -> None:
    with pytest.raises(UsageError):
        put_requests(Random(1), keys, key_size, 8)
