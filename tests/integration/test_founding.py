"""Members that found a cluster, and one that lost its data and must not found it again."""

import asyncio
import re
import shutil
import signal
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.server.processes import ProcessCluster, http_status
from tests.integration.conftest import UNSYNCED
from tests.polling import PATIENCE, comes_true

pytestmark = pytest.mark.processes


async def test_a_member_that_lost_its_data_cannot_help_to_forget_acknowledged_writes(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, flags=UNSYNCED)
    witness, forgetful, absent = cluster.members
    try:
        cluster.start()
        await cluster.wait_ready()

        async def knows_a_commit() -> None:
            assert (tmp_path / absent.name / "LANDMARKS").exists()

        await comes_true(knows_a_commit)  # otherwise, it cannot show that its cluster has ever worked
        absent.kill()
        async with Client([witness.endpoint, forgetful.endpoint], timeout=PATIENCE) as client:
            for number in range(10):
                await client.put(f"k{number}", "acknowledged")
        cluster.kill()

        shutil.rmtree(tmp_path / forgetful.name)
        absent.start()
        forgetful.start()

        async def waits() -> None:
            assert re.search(
                "has lost its data and is being replaced: .* This member keeps retrying", forgetful.log_tail()
            )

        await comes_true(waits)
        assert await http_status(absent.client_port, "/health") != 200

        witness.start()
        await cluster.wait_ready()
        for member in cluster.members:
            async with Client(member.endpoint, timeout=PATIENCE) as client:
                assert (await client.get("k", prefix=True)).count == 10
    finally:
        cluster.close()


async def test_a_founding_member_names_the_missing_ones_and_can_be_stopped(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, flags=UNSYNCED)
    first, second, third = cluster.members
    try:
        first.start()
        second.start()

        async def named() -> None:
            assert f"waiting for {third.name}" in first.log_tail()

        await comes_true(named)
        second.signal(signal.SIGTERM)
        assert second.wait(PATIENCE) == 0
        second.start()
        third.start()
        await cluster.wait_ready()
    finally:
        cluster.close()


async def test_two_of_three_members_can_found_a_cluster_if_the_check_is_disabled(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, flags=(*UNSYNCED, "--unsafe-skip-bootstrap-check"))
    try:
        for member in cluster.members[:2]:
            member.start()
        await asyncio.gather(*(member.wait_ready() for member in cluster.members[:2]))
    finally:
        cluster.close()
