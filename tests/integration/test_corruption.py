"""A member whose data differs from the others'."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.server.kv import Store
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import agreed_hash
from tests.polling import PATIENCE, eventually

pytestmark = pytest.mark.processes


def damage(directory: Path) -> None:
    """Change a value in the file without LMDB, like a bit that flips in memory."""
    store = Store.open(directory / "kv")
    with store._env.begin(write=True) as txn, txn.cursor(store._tables.revisions) as cursor:
        assert cursor.last()
        txn.put(cursor.key(), cursor.value().replace(b"right", b"wrong"), db=store._tables.revisions)
    store.close()


@pytest.mark.parametrize("flags", [(), ("--experimental-initial-corrupt-check",)])
async def test_a_member_with_different_data_rebuilds_its_store_while_it_runs(
    tmp_path: Path, flags: tuple[str, ...]
) -> None:
    async with ProcessCluster(tmp_path, flags=UNSYNCED) as cluster:
        member = cluster.members[2]
        async with Client(cluster.endpoints[:2], timeout=PATIENCE) as client:
            await client.put("k", "right")
            async with Client(member.endpoint, timeout=PATIENCE) as own:
                assert await own.get("k")  # now this member has applied the put
            assert await asyncio.to_thread(member.terminate) == 0
            damage(tmp_path / member.name)
            member.command += flags
            member.start()
            await eventually(lambda: has_recovered(member))
            assert not (await client.alarms()).alarms
            await client.put("k", "right")
        await agreed_hash(cluster.endpoints)


async def has_recovered(member: MemberProcess) -> bool:
    assert member.running, member.log_tail()
    return "this member has recovered" in member.log_file.read_text()
