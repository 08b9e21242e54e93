"""What clients see since etcd 3.6 is answered as by that release, or is missing in an older etcd.

`ETCD` names a directory with another etcd to compare with than 3.5.1.
"""

import http.client
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from google.protobuf.message import Message
from prometheus_client.parser import text_string_to_metric_families

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel
from oarlock.server.processes import HOST, ProcessCluster
from tests.compat.conftest import OURS

pytestmark = pytest.mark.processes

SINCE = (3, 6)
QUOTA = 123 << 20
FLAGS = ("--quota-backend-bytes", str(QUOTA))


class Ports(NamedTuple):
    etcd: int
    ours: int


@pytest.fixture
async def ports(tmp_path: Path, etcd_binary: str) -> AsyncIterator[Ports]:
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    async with (
        ProcessCluster(tmp_path / "etcd", size=1, program=program, flags=FLAGS) as etcd,
        ProcessCluster(tmp_path / "ours", size=1, program=OURS, flags=FLAGS) as ours,
    ):
        yield Ports(etcd.members[0].client_port, ours.members[0].client_port)


async def test_clients_see_what_3_6_added(ports: Ports, etcd_release: tuple[int, ...]) -> None:
    theirs, ours = [await _asked(port) for port in ports]
    assert ours.status == (QUOTA, True, False)
    assert [revision for _, revision in ours.hashes] == [3, 2]
    assert ours.alarms == [{"server_id": "7", "alarm_type": "CORRUPT"}]
    assert ours.version["storage"] == ours.version["etcdcluster"]
    if etcd_release >= SINCE:
        assert ours._replace(version={}) == theirs._replace(version={})
        assert ours.version.keys() == theirs.version.keys()
    else:
        assert theirs.status == (0, False, False)
        assert theirs.hashes == [(value, 0) for value, _ in ours.hashes]
        assert theirs.version.keys() == ours.version.keys() - {"storage"}


class Seen(NamedTuple):
    """What one server says."""

    status: tuple[int, bool, bool]
    hashes: list[tuple[int, int]]
    version: dict[str, str]
    alarms: list[dict[str, str]]


async def _asked(port: int) -> Seen:
    async def call(method: str, request: Message, response: type[Message]) -> Any:
        return response.FromString(
            await channel.unary(f"/etcdserverpb.{method}", request.SerializeToString())
        )

    channel = Channel(HOST, port)
    await channel.connect()
    try:
        for value in (b"1", b"2"):
            await call("KV/Put", rpc_pb2.PutRequest(key=b"k", value=value), rpc_pb2.PutResponse)
        status = await call("Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
        hashes = [
            await call("Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=to), rpc_pb2.HashKVResponse)
            for to in (0, 2)
        ]
        raised = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=7, alarm=rpc_pb2.CORRUPT)
        await call("Maintenance/Alarm", raised, rpc_pb2.AlarmResponse)
    finally:
        await channel.close()
    metrics = text_string_to_metric_families(_page(port, "/metrics"))
    return Seen(
        (status.dbSizeQuota, status.HasField("downgradeInfo"), status.downgradeInfo.enabled),
        [(found.hash, found.hash_revision) for found in hashes],
        json.loads(_page(port, "/version")),
        [
            sample.labels
            for family in metrics
            for sample in family.samples
            if sample.name == "etcd_debugging_server_alarms"
        ],
    )


def _page(port: int, path: str) -> str:
    connection = http.client.HTTPConnection(HOST, port, timeout=60)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    finally:
        connection.close()
