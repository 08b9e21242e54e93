"""The client's maintenance calls work on Oarlock and on etcd."""

import os
from pathlib import Path

import pytest

from oarlock.client import Client

pytestmark = pytest.mark.processes


async def test_history_is_compacted(client: Client, prefix: str) -> None:
    await client.put(prefix, "1")
    last = (await client.put(prefix, "2")).header.revision
    await client.compact(last, physical=True)
    assert (await client.hash_kv()).compact_revision == last


async def test_a_member_is_defragmented_and_has_no_alarms(client: Client) -> None:
    await client.defragment()
    assert (await client.alarms()).alarms == []
    status = await client.status()
    assert 0 < status.db_size_in_use <= status.db_size


async def test_a_snapshot_file_is_complete_or_absent(client: Client, tmp_path: Path) -> None:
    size = await client.snapshot(tmp_path / "backup.db")
    assert {file.name: file.stat().st_size for file in os.scandir(tmp_path)} == {"backup.db": size}
