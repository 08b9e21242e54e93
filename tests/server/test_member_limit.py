"""A cluster cannot be founded with more members than it could get by adding them."""

import pytest

import oarlock
from oarlock.batteries import Counter
from oarlock.errors import UsageError
from oarlock.server.discovery import with_members
from oarlock.server.settings import load_settings
from tests.name_server import name_server, with_records


def members(count: int) -> str:
    return ",".join(f"m{number}=http://127.0.0.1:{7000 + number}" for number in range(count))


def test_a_server_refuses_65_members() -> None:
    assert len(load_settings(["--name=m0", f"--initial-cluster={members(64)}"], {}).initial_cluster) == 64
    with pytest.raises(UsageError, match="has 65 members, but a cluster can have at most 64"):
        load_settings(["--name=m0", f"--initial-cluster={members(65)}"], {})


def test_a_replica_refuses_65_members() -> None:
    with pytest.raises(UsageError, match="has 65 members, but at most 64"):
        oarlock.Replica(Counter(), name="m0", data_dir=None, initial_cluster=members(65))


async def test_65_members_in_dns_are_refused() -> None:
    records = {"_etcd-server._tcp.example.test": [f"0 0 {2380 + number} localhost." for number in range(65)]}
    with name_server(with_records(records)), pytest.raises(UsageError, match="DNS names 65 members"):
        await with_members(load_settings(["--discovery-srv=example.test"], {}))
