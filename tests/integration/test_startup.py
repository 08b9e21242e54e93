"""A member's status lists its unfinished startup steps, and the harness waits for them."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.accidents import Cluster, Replicas, Servers, data_of, shows

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("kind", [Servers, Replicas])
async def test_a_start_is_unfinished_until_its_results_are_on_all_members(
    tmp_path: Path, kind: type[Cluster]
) -> None:
    with closing(kind(tmp_path)) as cluster:
        first, *others = cluster.members
        first.start()
        await first.wait_serving(page="/livez")
        await shows(
            first, lambda status: {"open", "catch_up", "publish", "history_id"} <= {*status["starting"]}
        )
        for member in others:
            member.start()
        await cluster.wait_ready()
        for member in cluster.members:
            status = await member.status()
            assert status.starting == ()
            assert status.caught_up
            assert status.history.id
            assert all(each.client_urls for each in status.configuration.members)
            assert (data_of(member) / "PEERS").exists()
            if kind is Replicas:
                assert status.machine.members == {"m1": 1, "m2": 1, "m3": 1}
