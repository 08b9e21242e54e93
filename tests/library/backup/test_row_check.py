"""A row that has changed on a member's disk stays out of its backups."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest

import oarlock
from oarlock.library.consistency.replica_check import ReplicaCheck
from tests.polling import comes_true
from tests.sqlite import conftest
from tests.sqlite.members import Bank

pytestmark = pytest.mark.slow
cluster = conftest.cluster


@pytest.fixture
async def replicas(cluster, monkeypatch):
    monkeypatch.setattr(ReplicaCheck, "_request_if_due", lambda self: None)  # It might repair the row first.
    replicas = await cluster.start_three(Bank)
    async with await replicas[0].session() as session:
        await session.submit(Bank.transfer, "ann", "bob", 5)
    return replicas


async def test_only_the_member_with_the_damaged_row_refuses(replicas, tmp_path):
    a, b, _ = replicas
    await a.backup(tmp_path / "before")
    with closing(sqlite3.connect(a._adapter.backend.store.copy.path)) as disk, disk:
        disk.execute("update accounts set cents = cents + 1 where name = 'eve'")
    for save in (partial(a.backup, tmp_path / "bad"), a.snapshot):
        with pytest.raises(oarlock.StorageError, match="rows in accounts differ from those on"):
            await save()
    await comes_true(partial(b.backup, tmp_path / "good"), oarlock.RequestError)
    oarlock.replay(bank := Bank(), tmp_path / "good")
    assert bank.balances()["eve"] == 1000


async def test_a_member_that_nobody_answers_gets_its_backup(replicas, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(ReplicaCheck, "_capture_at", lambda self, index: None)
    assert await replicas[0].backup(tmp_path / "backup")
    assert "no other member has confirmed" in caplog.text
