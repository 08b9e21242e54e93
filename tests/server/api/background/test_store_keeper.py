"""What follows when a member's store fails: a rebuild, a replacement, or a halt."""

import pytest

from oarlock.errors import DiskFull
from oarlock.machine.ports import Command
from oarlock.node.ports import HaltRequired, ReopenRequired
from oarlock.node.rules import LossCause
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api.background.store_manager import StoreManager
from oarlock.server.kv import Store
from oarlock.server.kv.commands import PUT
from oarlock.server.kv.errors import StoreDamaged
from oarlock.storage import DataDir


@pytest.fixture
def directory(tmp_path):
    opened = DataDir.open(tmp_path, cluster_id=7, member_id=3)
    yield opened
    opened.close(clean=False)


def put(store, index):
    store.apply([Command(index, 1, PUT + rpc_pb2.PutRequest(key=b"k").SerializeToString())], index)


async def after(keeper, directory, happen):
    """Open the store, let something fail, and return the diagnosis."""
    store = keeper.open(directory, Store.open)
    try:
        with pytest.raises(Exception) as raised:  # noqa: PT011
            happen(store)
        return await keeper.diagnose(raised.value)
    finally:
        store.close()


def raising(error):
    def happen(store):
        put(store, store.applied_index + 1)
        raise error

    return happen


async def test_a_contradicted_store_is_rebuilt_once_and_then_replaced(directory):
    keeper, differs = StoreManager(), raising(StoreDamaged("it differs"))
    assert isinstance(await after(keeper, directory, differs), ReopenRequired)
    assert (await after(keeper, directory, differs)).suspicion.cause is LossCause.DIVERGED


async def test_an_entry_that_fails_twice_halts_the_member(directory, monkeypatch):
    monkeypatch.setattr("oarlock.server.kv.store.execute", lambda *arguments: 1 / 0)
    keeper = StoreManager()
    assert isinstance(await after(keeper, directory, lambda store: put(store, 5)), ReopenRequired)
    halt = await after(keeper, directory, lambda store: put(store, 5))
    assert isinstance(halt, HaltRequired)
    assert "entry 5 cannot be applied" in str(halt)


async def test_a_full_disk_says_nothing_about_the_store(directory):
    keeper, full = StoreManager(), DiskFull("no space left")
    assert await after(keeper, directory, raising(full)) is full
    store = keeper.open(directory, Store.open)
    assert store.applied_index == 1
    store.close()
