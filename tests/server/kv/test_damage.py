"""A store whose file is damaged: reads and writes that meet the damage report it."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import PUT, Store
from oarlock.server.kv.errors import StoreDamaged


def put(store: Store, **options: Any) -> None:
    index = store.applied_index + 1
    request = rpc_pb2.PutRequest(key=b"k", value=b"v", **options)
    store.apply([Command(index, 1, PUT + request.SerializeToString())], index)


@pytest.fixture
def damaged(tmp_path: Path) -> Iterator[Store]:
    """A store whose index names a record that does not exist."""
    store = Store.open(tmp_path)
    put(store)
    with store._env.begin(write=True) as txn:
        txn.drop(store._tables.revisions, delete=False)
    yield store
    store.close()


EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")


@pytest.mark.parametrize(
    "read",
    [
        lambda store: store.get(b"k"),
        lambda store: store.range(EVERYTHING),
        lambda store: store.range_in_thread(EVERYTHING),
    ],
)
def test_a_read_reports_the_damage(damaged: Store, read: Callable[[Store], object]) -> None:
    found: list[Exception] = []
    damaged.on_damage.append(found.append)
    with pytest.raises(StoreDamaged):
        read(damaged)
    assert [type(error) for error in found] == [StoreDamaged]


def test_a_write_that_needs_the_damaged_record_fails_and_others_do_not(damaged: Store) -> None:
    put(damaged)
    with damaged._env.begin(write=True) as txn:
        txn.drop(damaged._tables.revisions, delete=False)
    with pytest.raises(StoreDamaged):
        put(damaged, prev_kv=True)
    assert damaged.applied_index == 2
