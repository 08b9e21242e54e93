"""Transactions on one store. tests/compat compares them with a real etcd's."""

from typing import Any

import pytest

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import (
    TXN,
    Compacted,
    DeleteResult,
    FutureRevision,
    KeyNotFound,
    LeaseNotFound,
    PutResult,
    TooManyKeys,
    TxnResult,
)
from oarlock.server.kv.requests import Transaction
from tests.server.kv.conftest import Feeder, pairs

Compare = rpc_pb2.Compare


def put(key: bytes, value: bytes = b"", **options: Any) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, **options))


def delete(key: bytes, end: bytes = b"", **options: Any) -> rpc_pb2.RequestOp:
    request = rpc_pb2.DeleteRangeRequest(key=key, range_end=end, **options)
    return rpc_pb2.RequestOp(request_delete_range=request)


def get(key: bytes, end: bytes = b"", **options: Any) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key, range_end=end, **options))


def txn(
    *success: rpc_pb2.RequestOp,
    when: list[Compare] | None = None,
    failure: list[rpc_pb2.RequestOp] | None = None,
) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(compare=when or [], success=success, failure=failure or [])


def nested(request: rpc_pb2.TxnRequest) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_txn=request)


def carry_out(kv: Feeder, request: rpc_pb2.TxnRequest) -> Any:
    return kv.apply(TXN + request.SerializeToString())[0]


def test_all_changes_share_a_revision_and_later_parts_see_earlier_ones(kv: Feeder) -> None:
    kv.put(b"old", b"1")
    result = carry_out(
        kv, txn(get(b"\0", b"\0"), put(b"a", b"1"), get(b"\0", b"\0"), delete(b"old"), get(b"old"))
    )
    before, written, between, deleted, after = result.results
    assert (result.revision, result.succeeded, kv.store.revision) == (3, True, 3)
    assert [pair.key for pair in pairs(before)] == [b"old"]
    assert [pair.key for pair in pairs(between)] == [b"a", b"old"]
    assert after.kvs == []
    assert (before.revision, between.revision, written, deleted) == (2, 3, PutResult(3), DeleteResult(3, 1))
    assert kv.put(b"b").revision == 4


def test_a_transaction_that_changes_nothing_takes_no_revision(kv: Feeder) -> None:
    assert carry_out(kv, txn(delete(b"nothing"))) == TxnResult(1, True, [DeleteResult(1, 0)])
    assert kv.put(b"a").revision == 2


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (Compare(key=b"a", version=2), True),
        (Compare(key=b"a", result=Compare.NOT_EQUAL, version=2), False),
        (Compare(key=b"a", result=Compare.GREATER, target=Compare.MOD, mod_revision=2), True),
        (Compare(key=b"a", result=Compare.LESS, target=Compare.CREATE, create_revision=2), False),
        (Compare(key=b"a", target=Compare.VALUE, value=b"2"), True),
        (Compare(key=b"a", target=Compare.LEASE), True),
        (Compare(key=b"a", target=Compare.MOD, version=3), False),  # version is not the target's field
        (Compare(key=b"none", version=0), True),
        (Compare(key=b"none", target=Compare.VALUE, value=b""), False),  # a missing value is not an empty one
        (Compare(key=b"none", target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"x"), False),
        (Compare(key=b"a", range_end=b"c", version=2), False),  # b has version 1
        (Compare(key=b"a", range_end=b"c", result=Compare.GREATER, version=0), True),
        (Compare(key=b"a", range_end=b"\0", result=Compare.GREATER, version=0), True),
        (Compare(key=b"x", range_end=b"z", target=Compare.CREATE, create_revision=0), True),
        (Compare(key=b"a", target=9), True),  # type: ignore[arg-type]
        (Compare(key=b"a", result=9), True),  # type: ignore[arg-type]
    ],
    ids=str,
)
def test_compares(kv: Feeder, compare: Compare, holds: bool) -> None:
    kv.put(b"a", b"1")
    kv.put(b"a", b"2")
    kv.put(b"b", b"3")
    request = txn(when=[compare])
    assert carry_out(kv, request).succeeded is holds
    assert kv.store.read_txn(Transaction.of(request)).succeeded is holds


def test_nested_compares_see_the_state_before_the_whole_transaction(kv: Feeder) -> None:
    absent = Compare(key=b"a", version=0)
    inner = txn(put(b"b", b"then"), when=[absent], failure=[put(b"b", b"else")])
    result = carry_out(kv, txn(put(b"a"), nested(inner), get(b"b"), when=[absent]))
    assert result.results[1] == TxnResult(2, True, [PutResult(2)])
    assert [pair.value for pair in pairs(result.results[2])] == [b"then"]
    assert not carry_out(kv, txn(nested(inner))).results[0].succeeded


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        (put(b"none", ignore_value=True), KeyNotFound),
        (put(b"b", lease=7), LeaseNotFound),
        (get(b"a", revision=4), FutureRevision),  # its own revision, which does not exist yet when checked
        (get(b"a", revision=-2), Compacted),
        (nested(txn(get(b"a", revision=99))), FutureRevision),
    ],
    ids=["no key", "no lease", "future", "below zero", "nested"],
)
def test_a_transaction_that_is_refused_leaves_no_trace(
    kv: Feeder, operation: rpc_pb2.RequestOp, error: type[Exception]
) -> None:
    kv.put(b"a", b"1")
    kv.put(b"a", b"2")
    digest = kv.store.hash()
    assert isinstance(carry_out(kv, txn(put(b"x"), delete(b"a"), operation)), error)
    assert (kv.store.revision, kv.store.hash()) == (3, digest)


def test_a_key_deleted_by_the_same_transaction_has_no_value_to_keep(kv: Feeder) -> None:
    """Only a deletion without an end gets this far: others conflict with the put. It crashes etcd."""
    kv.put(b"b", b"1")
    assert isinstance(carry_out(kv, txn(delete(b"a", b"\0"), put(b"b", ignore_value=True))), KeyNotFound)
    assert kv.keys(b"b") == [b"b"]
    result = carry_out(kv, txn(delete(b"a", b"\0"), put(b"b", b"2", prev_kv=True)))
    assert result.results == [DeleteResult(3, 1), PutResult(3)]
    (pair,) = pairs(kv.range(b"b"))
    assert pair == kv_pb2.KeyValue(key=b"b", value=b"2", create_revision=3, mod_revision=3, version=1)


def test_a_past_revision_shows_the_last_of_several_changes_of_a_key(kv: Feeder) -> None:
    carry_out(kv, txn(nested(txn(put(b"a", b"1"))), nested(txn(delete(b"a")))))
    kv.put(b"a", b"2")
    assert kv.keys(b"a", revision=2) == []
    assert pairs(kv.range(b"a"))[0].version == 1


def test_a_read_only_transaction(kv: Feeder) -> None:
    kv.put(b"a", b"1")
    kv.put(b"a", b"2")
    request = txn(get(b"a", revision=2), get(b"a"))
    result = kv.store.read_txn(Transaction.of(request))
    assert [pairs(found)[0].value for found in result.results] == [b"1", b"2"]
    assert kv.store.read_txn_in_thread(Transaction.of(request)) == result
    with pytest.raises(FutureRevision):
        kv.store.read_txn(Transaction.of(txn(get(b"a", revision=4))))


def test_the_parts_of_a_read_share_its_key_limit(kv: Feeder) -> None:
    for number in range(4):
        kv.put(b"%d" % number)
    assert kv.store.read_txn(Transaction.of(txn(get(b"0", b"\0"))), at_most=4).succeeded
    with pytest.raises(TooManyKeys):
        kv.store.read_txn(Transaction.of(txn(get(b"0", b"\0"), get(b"0", b"\0"))), at_most=4)


def test_compared_pairs_count_towards_the_size_limit_of_a_read(kv: Feeder) -> None:
    """These pairs are not in the answer, but reading them takes just as long."""
    for number in range(4):
        kv.put(b"%d" % number, bytes(100))
    compare = Compare(key=b"0", range_end=b"\0", target=Compare.VALUE, value=bytes(100))
    request = txn(get(b"x"), when=[compare])
    assert kv.store.read_txn(Transaction.of(request), bytes_max=1000).succeeded
    with pytest.raises(TooManyKeys):
        kv.store.read_txn(Transaction.of(request), bytes_max=600)


def test_the_answer_of_a_read_in_a_worker_thread_is_limited(
    kv: Feeder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit applies to the pairs in the answer, not to those that were read for it."""
    for number in range(10):
        kv.put(b"%d" % number, bytes(100))
    everything: dict[str, Any] = {"key": b"0", "range_end": b"\0"}
    asked = [
        rpc_pb2.RangeRequest(**everything),
        rpc_pb2.RangeRequest(**everything, sort_target=rpc_pb2.RangeRequest.VALUE),
        rpc_pb2.RangeRequest(**everything, min_mod_revision=3),
    ]
    small = [
        rpc_pb2.RangeRequest(**everything, keys_only=True),
        rpc_pb2.RangeRequest(**everything, count_only=True),
        rpc_pb2.RangeRequest(**everything, min_mod_revision=8),
        rpc_pb2.RangeRequest(**everything, limit=5),
        rpc_pb2.RangeRequest(**everything, limit=2, min_mod_revision=2),
        *(
            rpc_pb2.RangeRequest(**everything, limit=2, sort_order=order, sort_target=target)
            for order in (1, 2)
            for target in range(5)
        ),
    ]
    halves = Transaction.of(txn(get(b"0", b"5"), get(b"5", b"\0")))
    expected = [kv.store.range_in_thread(request) for request in small]
    assert kv.store.read_txn_in_thread(halves).succeeded
    monkeypatch.setattr("oarlock.server.kv.reads.RESPONSE_BYTES_MAX", 800)
    for request in asked:
        with pytest.raises(TooManyKeys):
            kv.store.range_in_thread(request)
    assert [kv.store.range_in_thread(request) for request in small] == expected
    with pytest.raises(TooManyKeys):
        kv.store.read_txn_in_thread(halves)
