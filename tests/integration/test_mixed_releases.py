"""Members of the previous release and of this one in the same cluster."""

import asyncio
import shutil
from collections.abc import Mapping
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.server.processes import MemberProcess, ProcessCluster
from oarlock.web.live import Live
from tests.integration.conftest import UNSYNCED
from tests.integration.test_returning import put, returns
from tests.integration.traffic import agreed_hash, leader_of, status_of, write_keys
from tests.polling import PATIENCE, comes_true
from tests.slow_writes import outweigh_slow_writes

pytestmark = pytest.mark.processes


async def test_the_lab_shows_a_cluster_with_an_older_leader_and_its_votes(
    older: Mapping[str, str], tmp_path: Path
) -> None:
    environments = dict.fromkeys(("m1", "m2", "m3"), older)
    cluster = ProcessCluster(tmp_path, flags=UNSYNCED, environments=environments)
    async with cluster, Live(cluster.endpoints) as live:

        async def shown() -> None:
            view = live.view()
            assert view["severity"] == "fine"
            assert [row["name"] for row in view["members"]] == ["m1", "m2", "m3"]
            assert any("m3 follows m" in point["text"] for point in view["story"])

        await outweigh_slow_writes(cluster)
        cluster.members[2].terminate()  # so that an older member leads
        cluster.members[2].environment = {}
        cluster.members[2].start()
        await comes_true(shown)
        assert any(point["kind"] == "vote" for point in live.view()["story"])


async def lead(cluster: ProcessCluster, number: int) -> None:
    """Let a member of the cluster lead, counted from 0."""
    member = cluster.members[number]

    async def leads() -> None:
        leader = await leader_of(cluster.members)
        if leader is not member:
            async with Client(leader.endpoint, timeout=PATIENCE) as client:
                ids = {each.name: each.id for each in (await client.members()).members}
                await client.move_leader(ids[member.name])
        assert await leader_of(cluster.members) is member

    await comes_true(leads, OarlockError)


async def lose(member: MemberProcess) -> None:
    member.kill()
    await asyncio.to_thread(shutil.rmtree, member.directory / member.name)


async def test_members_that_lost_their_data_return_to_a_mixed_cluster(
    older: Mapping[str, str], tmp_path: Path
) -> None:
    environments = dict.fromkeys(("m1", "m2", "m3"), older)
    async with ProcessCluster(tmp_path, flags=UNSYNCED, environments=environments) as cluster:
        _, another, lost = cluster.members

        async def restart(member: MemberProcess, environment: Mapping[str, str], keys: int) -> None:
            """Run a member with a release."""
            await put(cluster, f"k{keys}")
            member.terminate()
            member.environment = environment
            await returns(cluster, member, keys)

        await restart(lost, {}, 1)
        await lose(lost)
        await returns(cluster, lost, 1)

        await restart(another, {}, 2)
        await lead(cluster, 1)
        await lose(lost)
        lost.environment = older
        await returns(cluster, lost, 2)

        await restart(another, older, 3)


async def test_members_of_both_releases_get_snapshots_from_each_other(
    older: Mapping[str, str], tmp_path: Path
) -> None:
    flags = (*UNSYNCED, "--snapshot-count", "100")
    async with ProcessCluster(tmp_path, flags=flags, environments={"m1": older}) as cluster:
        old, new, other = cluster.members
        for leader, lagging in ((new, old), (old, new)):
            await lead(cluster, cluster.members.index(leader))
            lagging.kill()
            last_index = max([(await status_of(each))["last_index"] for each in (leader, other)])

            async def needs_a_snapshot(leader: MemberProcess = leader, last_index: int = last_index) -> None:
                await write_keys(leader.endpoint, range(200))
                for each in (leader, other):
                    assert last_index + 1 < (await status_of(each))["first_index"]

            await comes_true(needs_a_snapshot)
            await lead(cluster, cluster.members.index(leader))  # a pause may have caused an election
            lagging.start()
            await lagging.wait_ready(PATIENCE, page="/readyz")
            assert "installed a snapshot of" in lagging.log_file.read_text()
        assert other.running
        await agreed_hash(cluster.endpoints)
