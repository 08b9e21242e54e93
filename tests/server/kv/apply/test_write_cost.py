"""Limits for what a write may read, because all members apply it at the same time."""

from typing import Any

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import TooManyKeys
from oarlock.server.kv.apply import write_cost
from oarlock.server.kv.requests import Put, Transaction
from tests.server.kv.conftest import Feeder

Compare = rpc_pb2.Compare

ALL = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
COUNT = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
OLD = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=11)
ONE = rpc_pb2.RangeRequest(key=b"k1")
DELETE = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
DELETE_AND_TELL = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
PUT = Put(key=b"x", value=b"v")
PUT_AND_TELL = Put(key=b"big", prev_kv=True)


@pytest.fixture
def filled(kv: Feeder, monkeypatch: pytest.MonkeyPatch) -> Feeder:
    """Ten keys of 100 bytes, in revisions 2 to 11; then they become short, and a large one is added."""
    monkeypatch.setattr(write_cost, "KEYS_MAX", 100)
    monkeypatch.setattr(write_cost, "BYTES_MAX", 1000)
    for size in (100, 1):
        for number in range(10):
            kv.put(b"k%d" % number, bytes(size))
    kv.put(b"big", bytes(290))
    return kv


def txn(*requests: Any) -> Transaction:
    return Transaction((), requests, ())


@pytest.mark.parametrize(
    ("write", "work"),
    [
        (txn(), 0),
        (txn(ONE), 10 / 1000),
        (txn(COUNT), 11 / 100),
        (txn(COUNT, COUNT), 22 / 100),
        (txn(ALL), 434 / 1000),
        (txn(OLD), 1020 / 1000),
        (Transaction((), [COUNT], [COUNT]), 22 / 100),
        (txn(txn(COUNT)), 11 / 100),
        (Transaction([Compare(key=b"k1")] * 3, (), ()), 3 / 100),
        (Transaction([Compare(key=b"\0", range_end=b"\0")], (), ()), 11 / 100),
        (Transaction([Compare(key=b"big", target=Compare.VALUE)], (), ()), 300 / 1000),
        (txn(PUT), 4 / 100),
        (txn(PUT_AND_TELL), 300 / 1000),
        (PUT_AND_TELL, 300 / 1000),
        (Put(key=b"big", ignore_value=True), 300 / 1000),
        (DELETE, 14 / 100),
        (DELETE_AND_TELL, 14 / 100),
        (rpc_pb2.DeleteRangeRequest(key=b"big", prev_kv=True), 300 / 1000),
    ],
)
def test_the_work_of_a_write_counts_what_it_reads_and_puts(
    filled: Feeder, write: write_cost.Write, work: float
) -> None:
    """Ten short keys, their large previous pairs, and one that is still large."""
    if work > 1:
        with pytest.raises(TooManyKeys):
            filled.store.work_in_thread(write)
        return
    assert filled.store.work_of(write, 1) == pytest.approx(work, abs=0.03)
    assert filled.store.work_in_thread(write) == filled.store.work_of(write, 1)
    if work:
        with pytest.raises(TooManyKeys):
            filled.store.work_of(write, work / 2)


def test_deleted_keys_count_until_they_are_removed(filled: Feeder) -> None:
    before = filled.store.work_of(txn(COUNT), 1)
    filled.delete(b"k", b"l")
    assert filled.store.work_of(txn(COUNT), 1) == before
