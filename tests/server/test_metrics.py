"""`/metrics` has the right numbers. tests/compat compares their names with etcd's."""

from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from oarlock.client import Client
from oarlock.server.processes import ProcessCluster, http_get
from tests.polling import PATIENCE, comes_true


async def read(port: int) -> dict[str, float]:
    """All samples of a member, summed over the labels."""
    _, page = await http_get(port, "/metrics")
    samples: dict[str, float] = {}
    for family in text_string_to_metric_families(page.decode()):
        for sample in family.samples:
            samples[sample.name] = samples.get(sample.name, 0.0) + sample.value
    return samples


@pytest.mark.processes
async def test_the_metrics_of_all_members_match_the_activity(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, size=3, flags=("--unsafe-no-fsync",)) as cluster:
        async with Client(cluster.endpoints[0], timeout=PATIENCE) as client:
            for number in range(20):
                await client.put("key", str(number))

        async def counted() -> None:
            """May fail while the state changes, because the members are read one after the other."""
            every = [await read(member.client_port) for member in cluster.members]
            leaders = [one for one in every if one["etcd_server_is_leader"]]
            assert len(leaders) == 1
            assert every[0]["grpc_server_handled_total"] == every[0]["grpc_server_started_total"] >= 20
            for one in every:
                assert one["etcd_server_has_leader"] == 1
                assert one["etcd_server_leader_changes_seen_total"] >= 1
                assert one["etcd_server_proposals_committed_total"] > 20
                assert one["etcd_disk_wal_fsync_duration_seconds_count"] >= 3
                assert one["etcd_disk_backend_commit_duration_seconds_sum"] > 0
                assert one["etcd_network_active_peers"] == 2
                assert one["etcd_network_peer_sent_bytes_total"] > 100
                assert one["etcd_network_peer_received_bytes_total"] > 100
                assert one["etcd_debugging_mvcc_current_revision"] == 21
                assert ("oarlock_follower_lag_entries" in one) == (one is leaders[0])
            assert leaders[0]["oarlock_follower_lag_entries"] == 0
            assert leaders[0]["oarlock_follower_silence_seconds"] < 10

        await comes_true(counted)
