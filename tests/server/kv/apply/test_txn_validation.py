"""The rules for the content of a transaction."""

import random

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import (
    DuplicateKey,
    InvalidSortOption,
    KeyNotFound,
    KeyNotProvided,
    LeaseProvided,
    TooManyOperations,
    ValueProvided,
)
from oarlock.server.kv.apply.txn_validation import _KeyIntervals, decode_txn
from tests.server.kv.apply.test_txn import delete, get, nested, put, txn

Compare = rpc_pb2.Compare


def check(request: rpc_pb2.TxnRequest, operations_max: int) -> None:
    decode_txn(request.SerializeToString(), operations_max)


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (txn(when=[Compare()]), KeyNotProvided),
        (txn(put(b"")), KeyNotProvided),
        (txn(get(b"")), KeyNotProvided),
        (txn(failure=[delete(b"")]), KeyNotProvided),
        (txn(put(b"a", b"1", ignore_value=True)), ValueProvided),
        (txn(put(b"a", lease=1, ignore_lease=True)), LeaseProvided),
        (txn(get(b"a", sort_target=7)), InvalidSortOption),
        (txn(rpc_pb2.RequestOp()), KeyNotFound),
        (txn(nested(txn(nested(txn(get(b"")))))), KeyNotProvided),
    ],
    ids=str,
)
def test_each_operation_is_validated(request_: rpc_pb2.TxnRequest, error: type[Exception]) -> None:
    with pytest.raises(error):
        check(request_, 128)


def test_a_transaction_writes_each_key_only_once() -> None:
    a, b = put(b"a"), put(b"b")
    for twice in (
        txn(a, b, a),
        txn(failure=[a, a]),
        txn(a, delete(b"a")),
        txn(delete(b"Z", b"aa"), a),
        txn(nested(txn(a)), a),
        txn(nested(txn(a)), nested(txn(failure=[a]))),
        txn(nested(txn(a)), delete(b"a")),
        txn(nested(txn(delete(b"a"))), nested(txn(a))),
        txn(nested(txn(nested(txn(delete(b"a"))))), a),
    ):
        with pytest.raises(DuplicateKey):
            check(twice, 128)
    for once in (
        txn(a, failure=[a]),
        txn(nested(txn(a, failure=[a]))),  # only one of the branches runs
        txn(a, delete(b"aa", b"b"), b),
        txn(delete(b"a", b"z"), delete(b"b")),
        # Gaps in etcd's rules:
        txn(nested(txn(a)), nested(txn(delete(b"a")))),
        txn(delete(b"a", b"\0"), a),
    ):
        check(once, 128)


def test_nested_operations_share_the_limit_of_their_parents() -> None:
    check(txn(get(b"a"), get(b"a"), nested(txn(get(b"a")))), 4)
    for many in (
        txn(*[get(b"a")] * 5),
        txn(when=[Compare(key=b"a")] * 5),
        txn(get(b"a"), get(b"a"), nested(txn(get(b"a"), get(b"a")))),
    ):
        with pytest.raises(TooManyOperations):
            check(many, 4)


def test_a_hundred_thousand_operations_are_refused_however_they_are_nested() -> None:
    inner = txn(*[delete(b"a")] * 100)
    check(txn(*[nested(inner)] * 28), 128)
    with pytest.raises(TooManyOperations):
        check(txn(*[nested(txn(*[nested(inner)] * 10))] * 18), 128)


def test_sets_of_keys_contain_what_was_added() -> None:
    chance = random.Random(5)
    names = [b"%c" % letter for letter in range(97, 117)]
    for _ in range(300):
        keys, other, expected = _KeyIntervals(), _KeyIntervals(), set()
        for _ in range(chance.randrange(8)):
            start, end = chance.choice(names), chance.choice(names)
            chance.choice((keys, other)).add(start, end)
            expected |= {name for name in names if start <= name < end}
        assert {name for name in names if name in keys.union(other)} == expected
