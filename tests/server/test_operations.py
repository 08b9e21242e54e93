"""The operations of the store are counted as in etcd."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from oarlock.machine.ports import Command, TakesLong
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server import operation_counters
from oarlock.server.kv import DELETE_RANGE, LEASE_EXPIRE, LEASE_GRANT, PUT, TXN
from oarlock.server.kv.requests import Transaction
from oarlock.server.operation_counters import InstrumentedStore
from tests.polling import eventually

_Op = rpc_pb2.RequestOp


@pytest.fixture
def store(tmp_path: Path) -> Iterator[InstrumentedStore]:
    opened = InstrumentedStore.open(tmp_path)
    yield opened
    opened.close()


def put(key: bytes, **options: Any) -> bytes:
    return PUT + rpc_pb2.PutRequest(key=key, **options).SerializeToString()


def apply(store: InstrumentedStore, *commands: bytes) -> None:
    first = store.applied_index + 1
    batch = [Command(first + number, 1, data) for number, data in enumerate(commands)]
    store.apply(batch, batch[-1].index)


def test_operations_are_counted_alone_and_in_transactions(store: InstrumentedStore) -> None:
    request_put = rpc_pb2.PutRequest(key=b"t")
    read = _Op(request_range=rpc_pb2.RangeRequest(key=b"t"))
    delete = rpc_pb2.DeleteRangeRequest(key=b"a")
    several = rpc_pb2.TxnRequest(
        success=[_Op(request_put=request_put), read, _Op(request_delete_range=delete)]
    )
    one = rpc_pb2.TxnRequest(success=[_Op(request_put=request_put)])
    apply(
        store,
        put(b"a"),
        put(b"b"),
        put(b"c", ignore_value=True),  # fails: there is no such key
        DELETE_RANGE + delete.SerializeToString(),
        TXN + several.SerializeToString(),
        TXN + one.SerializeToString(),
        LEASE_GRANT + rpc_pb2.LeaseGrantRequest(ID=7, TTL=9).SerializeToString(),
        LEASE_EXPIRE + b"\x91\x90",
    )
    store.read_txn(Transaction.of(rpc_pb2.TxnRequest(success=[read, read])))
    counted = store.operations
    assert (counted.puts, counted.deletes, counted.ranges, counted.txns) == (4, 2, 3, 2)
    assert {kind: sum(histogram.counts) for kind, histogram in counted.applied.items()} == {
        ("Put", True): 2,
        ("Put", False): 1,
        ("DeleteRange", True): 1,
        ("Txn", True): 2,
        ("LeaseGrant", True): 1,
        ("LeaseRevoke", True): 1,
    }


async def test_a_long_running_batch_is_counted(store: InstrumentedStore) -> None:
    apply(store, put(b"a"), put(b"b"))
    store.inline_keys_max = 1
    everything = rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
    with pytest.raises(TakesLong) as caught:
        apply(store, DELETE_RANGE + everything)
    await caught.value.beside(asyncio.to_thread)
    assert (store.operations.deletes, store.count_keys()) == (1, 0)


def test_a_bug_in_the_counters_does_not_fail_a_batch(store, caplog, monkeypatch) -> None:
    monkeypatch.setattr(store.operations, "applied", None)
    apply(store, put(b"a"))
    assert store.get(b"a") is not None
    assert "cannot count a batch" in caplog.text


async def test_a_batch_without_commands_waits_for_defragmentation(store: InstrumentedStore, caplog) -> None:
    """A new leader's no-op entry, for example, reaches the store as an empty batch."""
    apply(store, put(b"a"))
    rewrite = asyncio.create_task(store.rewrite())
    await asyncio.sleep(0)
    with pytest.raises(TakesLong) as caught:
        store.apply([], 2)
    assert await caught.value.beside(asyncio.to_thread) == []
    await rewrite
    assert (store.applied_index, store.operations.puts, caplog.text) == (2, 1, "")


async def test_keys_are_counted_in_steps(store: InstrumentedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operation_counters, "INLINE_KEYS_MAX", 3)
    monkeypatch.setattr(operation_counters, "PAUSE_SECONDS", 0)
    assert store.count_keys() == 0
    apply(store, *(put(b"%d" % number) for number in range(10)), put(b"1"))
    apply(store, DELETE_RANGE + rpc_pb2.DeleteRangeRequest(key=b"5").SerializeToString())
    assert store.count_keys() == 0, "the result of the last complete count"

    async def counted() -> bool:
        return store.count_keys() == 9

    await eventually(counted)
