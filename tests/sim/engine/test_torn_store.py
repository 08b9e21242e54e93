"""A power cut damages a store so that it still looks intact."""

from pathlib import Path
from random import Random

import pytest

from oarlock.machine import Command
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import Store
from oarlock.server.kv.commands import PUT
from oarlock.sim.engine.torn_store import tear

MAP_BYTES = 256 << 10


def fill(path: Path, count: int) -> None:
    store = Store.open(path, map_bytes=MAP_BYTES)
    for index in range(1, count + 1):
        put = rpc_pb2.PutRequest(key=b"k%d" % (index % 5), value=b"v%d" % index)
        store.apply([Command(index, 1, PUT + put.SerializeToString())], index)
    store.close()


@pytest.mark.slow
def test_a_torn_store_keeps_its_applied_index_but_loses_data(tmp_path: Path) -> None:
    for seed in range(20):
        sound, torn = tmp_path / f"sound{seed}", tmp_path / f"torn{seed}"
        fill(sound, 30)
        fill(torn, 30)
        lost = tear(torn, Random(seed))
        assert 1 <= lost <= 30
        one, other = Store.open(sound, map_bytes=MAP_BYTES), Store.open(torn, map_bytes=MAP_BYTES)
        assert (one.applied_index, one.revision) == (other.applied_index, other.revision)
        assert one.hash() != other.hash()
        other.get(b"k1")
        one.close()
        other.close()


def test_an_empty_store_loses_nothing(tmp_path: Path) -> None:
    fill(tmp_path / "kv", 0)
    assert tear(tmp_path / "kv", Random(1)) == 0
