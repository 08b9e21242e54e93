"""A member whose data differs from the others'."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.server.kv import Store
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.accidents import Servers, doctor, oarlock, persist, set_flags, take_data
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import agreed_hash, status_of
from tests.polling import PATIENCE, comes_true, eventually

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


async def test_a_dispute_without_a_majority_ends_as_doctor_advises(tmp_path: Path) -> None:
    async with Servers(tmp_path, 2) as cluster:
        right, wrong = cluster.members
        async with Client(right.endpoint, timeout=PATIENCE) as client:
            await client.put("k", "right")
        await cluster.serves({"k"})
        old = (await status_of(wrong))["id"]
        assert await asyncio.to_thread(wrong.terminate) == 0
        damage(tmp_path / wrong.name)
        wrong.start()

        async def advises() -> None:
            assert "remove the others and add them again, with empty data" in await doctor(right)

        await comes_true(advises)
        await persist(partial(oarlock, "member", "remove", old, "--endpoints", right.endpoint))
        take_data(wrong, "corrupt")
        await persist(partial(cluster.add, right, wrong))
        set_flags(wrong, initial_cluster=None, join=right.peer_url)
        wrong.start()
        await oarlock("alarm", "disarm", "--endpoints", right.endpoint)
        await cluster.serves({"k"} | await cluster.write(right, "later"))
        async with Client(wrong.endpoint, timeout=PATIENCE) as client:
            assert (await client.get("k")).kvs[0].value == b"right"


async def has_recovered(member: MemberProcess) -> bool:
    assert member.running, member.log_tail()
    return "this member has recovered" in member.log_file.read_text()
