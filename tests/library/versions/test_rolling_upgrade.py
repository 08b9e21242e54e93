"""A cluster of the previous release is upgraded under load, and rolls back."""

import pytest

from oarlock.machine.levels import LEVEL
from oarlock.transport.handshake import TOO_OLD
from tests.library.versions.clusters import MEMBERS, NEW, LibraryCluster, ReadyCluster, cluster_of
from tests.older_release import RELEASE_0_11, environment_of

pytestmark = [pytest.mark.peers, pytest.mark.processes, pytest.mark.usefixtures("fork_programs")]


@pytest.mark.lengthy
@pytest.mark.parametrize("kind", [LibraryCluster, ReadyCluster])
async def test_a_cluster_is_upgraded_under_load_and_rolls_back(kind, tmp_path, tmp_path_factory):
    old = environment_of(RELEASE_0_11, tmp_path_factory)
    async with cluster_of(kind, tmp_path) as cluster:
        for name in (*MEMBERS, "old client"):
            await cluster.start(name, old)
        await cluster.start("new client", NEW)
        await cluster.check()
        await cluster.until_at_level(LEVEL)
        await cluster.deploy(MEMBERS, NEW)
        await cluster.deploy(MEMBERS, old)
        assert await cluster.levels() == {LEVEL}
        assert not [name for name in MEMBERS if TOO_OLD in cluster.log(name)]
        assert not [name for name in MEMBERS if "differ" in cluster.log(name)]
