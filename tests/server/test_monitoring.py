"""etcd's dashboards and alerts work with Oarlock: their metrics exist, mean the same, and have values.

`DASHBOARDS` lists the metrics in the alerts and the dashboard of etcd's repository (contrib/mixin, 3.5 and
3.6), and `DOCUMENTED` the others on its page about metrics. Types and labels are those of a real cluster of
three members with etcd 3.5.1 and ``--metrics extensive``.
"""

import asyncio
from collections.abc import Iterator

import pytest
from prometheus_client import Metric
from prometheus_client.parser import text_string_to_metric_families

from oarlock.client import Client, txn
from oarlock.server.processes import MemberProcess, ProcessCluster, http_get
from tests.polling import PATIENCE, comes_true, eventually

pytestmark = pytest.mark.processes

ROUND_TRIP = "etcd_network_peer_round_trip_time_seconds"
CALL = {"grpc_type", "grpc_service", "grpc_method"}
DASHBOARDS: dict[str, tuple[str, set[str]]] = {
    "etcd_disk_backend_commit_duration_seconds_bucket": ("histogram", {"le"}),
    "etcd_disk_wal_fsync_duration_seconds_bucket": ("histogram", {"le"}),
    "etcd_disk_wal_write_duration_seconds_bucket": ("histogram", {"le"}),
    "etcd_mvcc_db_total_size_in_bytes": ("gauge", set()),
    "etcd_mvcc_db_total_size_in_use_in_bytes": ("gauge", set()),
    "etcd_network_client_grpc_received_bytes_total": ("counter", set()),
    "etcd_network_client_grpc_sent_bytes_total": ("counter", set()),
    "etcd_network_peer_received_bytes_total": ("counter", {"From"}),
    "etcd_network_peer_round_trip_time_seconds_bucket": ("histogram", {"To", "le"}),
    "etcd_network_peer_sent_bytes_total": ("counter", {"To"}),
    "etcd_network_peer_sent_failures_total": ("counter", {"To"}),
    "etcd_server_has_leader": ("gauge", set()),
    "etcd_server_leader_changes_seen_total": ("counter", set()),
    "etcd_server_proposals_applied_total": ("gauge", set()),
    "etcd_server_proposals_committed_total": ("gauge", set()),
    "etcd_server_proposals_failed_total": ("counter", set()),
    "etcd_server_proposals_pending": ("gauge", set()),
    "etcd_server_quota_backend_bytes": ("gauge", set()),
    "grpc_server_handled_total": ("counter", {*CALL, "grpc_code"}),
    "grpc_server_handling_seconds_bucket": ("histogram", {*CALL, "le"}),
    "grpc_server_started_total": ("counter", CALL),
    "process_resident_memory_bytes": ("gauge", set()),
}
DOCUMENTED: dict[str, tuple[str, set[str]]] = {
    "etcd_debugging_mvcc_keys_total": ("gauge", set()),
    "etcd_mvcc_delete_total": ("counter", set()),
    "etcd_mvcc_put_total": ("counter", set()),
    "etcd_mvcc_range_total": ("counter", set()),
    "etcd_mvcc_txn_total": ("counter", set()),
    "etcd_server_apply_duration_seconds_bucket": ("histogram", {"version", "op", "success", "le"}),
    "etcd_server_client_requests_total": ("counter", {"type", "client_api_version"}),
    "grpc_server_msg_received_total": ("counter", CALL),
    "grpc_server_msg_sent_total": ("counter", CALL),
    "os_fd_limit": ("gauge", set()),
    "os_fd_used": ("gauge", set()),
    "etcd_debugging_snap_save_total_duration_seconds_bucket": ("histogram", {"le"}),
    "etcd_network_peer_received_failures_total": ("counter", {"From"}),
    "process_max_fds": ("gauge", set()),
    "process_open_fds": ("gauge", set()),
}
MAY_BE_NONE = {
    "etcd_debugging_snap_save_total_duration_seconds_bucket",
    "etcd_network_peer_received_failures_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
}
"""Metrics that may be zero in a new, healthy cluster."""


async def families(port: int) -> list[Metric]:
    status, page = await http_get(port, "/metrics")
    assert status == 200
    return list(text_string_to_metric_families(page.decode()))


def look_up(page: list[Metric], name: str, **labels: str) -> tuple[str, set[str], float]:
    """The type and labels of a metric, and the sum of its samples with these label values."""
    for family in page:
        samples = [sample for sample in family.samples if sample.name == name]
        if samples:
            names = {label for sample in samples for label in sample.labels}
            return family.type, names, sum(s.value for s in samples if labels.items() <= s.labels.items())
    return "missing", set(), 0.0


async def page_of(member: MemberProcess) -> list[Metric]:
    """The metrics of a member, once it has measured the round trips to both others."""
    page: list[Metric] = []

    async def complete() -> bool:
        page[:] = await families(member.client_port)
        return look_up(page, f"{ROUND_TRIP}_bucket", le="+Inf")[2] >= 2

    await eventually(complete)
    return page


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("monitoring"), flags=("--unsafe-no-fsync",))
    try:
        cluster.start()
        asyncio.run(cluster.wait_ready())
        yield cluster
    finally:
        cluster.close()


async def test_every_metric_of_etcds_dashboards_and_alerts_has_a_value(cluster: ProcessCluster) -> None:
    asked = DASHBOARDS | DOCUMENTED
    for member in cluster.members:
        async with Client([member.endpoint], timeout=PATIENCE) as client:
            for number in range(10):
                await client.put("key", str(number))
                await client.get("key")
            await client.delete("key")
            await client.txn(then=[txn.put("key", "1"), txn.get("key")])

        async def answered(member: MemberProcess = member) -> None:
            page = await page_of(member)
            found = {name: look_up(page, name) for name in asked}
            assert {name: (kind, labels) for name, (kind, labels, _) in found.items()} == asked
            assert {name for name, (*_, value) in found.items() if value <= 0} <= MAY_BE_NONE

        await comes_true(answered)  # there may be an election at first


async def test_members_measure_the_round_trip_times_to_each_other(cluster: ProcessCluster) -> None:
    async with Client(cluster.endpoints, timeout=PATIENCE) as client:
        ids = {member.name: f"{member.id:x}" for member in (await client.members()).members}
    for member in cluster.members:
        page = await page_of(member)
        for peer in ids.keys() - {member.name}:
            _, _, count = look_up(page, f"{ROUND_TRIP}_count", To=ids[peer])
            _, _, seconds = look_up(page, f"{ROUND_TRIP}_sum", To=ids[peer])
            assert count >= 1
            assert 0 < seconds / count < 5


async def test_active_streams_and_call_durations_match_the_dashboards_queries(
    cluster: ProcessCluster,
) -> None:
    port = cluster.members[0].client_port
    watch = {"grpc_service": "etcdserverpb.Watch", "grpc_type": "bidi_stream"}

    async def streams() -> tuple[float, ...]:
        page = await families(port)
        started = look_up(page, "grpc_server_started_total", **watch)[2]
        return (
            started - look_up(page, "grpc_server_handled_total", **watch)[2],
            look_up(page, "etcd_debugging_mvcc_watch_stream_total")[2],
            look_up(page, "etcd_debugging_mvcc_watcher_total")[2],
            look_up(page, "etcd_debugging_mvcc_slow_watcher_total")[2],
        )

    async def two() -> bool:
        return await streams() == (2, 2, 2, 0)

    async def ended() -> bool:
        return await streams() == (0, 0, 0, 0)

    async with Client(cluster.endpoints[:1], timeout=PATIENCE) as client:
        async with client.watch("a"), client.watch("b"):
            await eventually(two)
        await eventually(ended)
        before = look_up(await families(port), "grpc_server_handling_seconds_count", grpc_method="Txn")[2]
        await client.txn(then=[])
        after = look_up(await families(port), "grpc_server_handling_seconds_count", grpc_method="Txn")[2]
        assert after == before + 1
