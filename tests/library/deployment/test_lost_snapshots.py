"""Somebody deletes the snapshot that a switch of builds offers."""

import shutil
from typing import Any

import pytest

from oarlock.runtime import snapshot_writer
from oarlock.storage.snapshots import DiskSnapshots
from tests.library.deployment.test_deployment import NewShop, Shop, Shops, shops
from tests.polling import until

__all__ = ["shops"]
pytestmark = pytest.mark.slow


async def test_a_switch_goes_on_after_its_snapshot_was_deleted(shops: Shops, monkeypatch: Any) -> None:
    monkeypatch.setattr(snapshot_writer, "_FILE_CHECK_SECONDS", 0.1, raising=False)
    await shops.with_canary()
    await shops["c"].submit(Shop.sell, 1)
    await shops.stop("b")
    await shops["c"].submit(Shop.sell, 2)  # Only c has executed this one.
    open_snapshot, doomed = DiskSnapshots.open, [shops.directory / "c" / "snapshots"]

    def delete_first(storage: DiskSnapshots, index: int) -> Any:
        if storage._directory in doomed:
            shutil.rmtree(doomed.pop())
        return open_snapshot(storage, index)

    monkeypatch.setattr(DiskSnapshots, "open", delete_first)
    await shops.start("b", NewShop)
    await until(lambda: not doomed)
    assert await shops["a"].submit(Shop.sell, 3) == "NewShop"
    assert await shops["b"].query(Shop.sold) == [(1, "Shop"), (2, "Shop"), (3, "NewShop")]
