"""A Python client for any etcd v3 server.

::

    async with Client(["127.0.0.1:2379", "127.0.0.1:22379"], timeout=5) as client:
        await client.put("greeting", "hello")
        found = await client.get("greeting")
        async with client.lock("door", ttl=10):
            ...

To study the code, start with the modules `client`, `calls` (failover), `retry` (which calls are safe to
retry) and `endpoints`. Each of the other modules covers one part of the API: `keys`, `txn`, `watch`, `lease`,
`lock`, `election`, `cluster`, `auth`, `maintenance`.
"""

# ruff: noqa: E402

from oarlock.host.extras import ETCD_CLIENT, require_etcd

require_etcd("the etcd client", ETCD_CLIENT)

from oarlock.client import txn
from oarlock.client.client import Client
from oarlock.client.election import Election, Leadership
from oarlock.client.errors import ClusterRestored, Compacted, LeaseLost
from oarlock.client.keys import prefix_end
from oarlock.client.lease import Lease
from oarlock.client.lock import Lock
from oarlock.client.results import (
    AlarmResponse,
    AuthStatusResponse,
    CompactResponse,
    DeleteResponse,
    GetResponse,
    HashResponse,
    Header,
    KeyValue,
    LeaseGrantResponse,
    LeaseTimeToLiveResponse,
    Member,
    MemberAddResponse,
    MemberListResponse,
    MoveLeaderResponse,
    Permission,
    PutResponse,
    StatusResponse,
    TxnResponse,
)
from oarlock.client.watch import Batch, Event, Watch
from oarlock.rpc.grpc import RpcError, StatusCode

__all__ = [
    "AlarmResponse",
    "AuthStatusResponse",
    "Batch",
    "Client",
    "ClusterRestored",
    "CompactResponse",
    "Compacted",
    "DeleteResponse",
    "Election",
    "Event",
    "GetResponse",
    "HashResponse",
    "Header",
    "KeyValue",
    "Leadership",
    "Lease",
    "LeaseGrantResponse",
    "LeaseLost",
    "LeaseTimeToLiveResponse",
    "Lock",
    "Member",
    "MemberAddResponse",
    "MemberListResponse",
    "MoveLeaderResponse",
    "Permission",
    "PutResponse",
    "RpcError",
    "StatusCode",
    "StatusResponse",
    "TxnResponse",
    "Watch",
    "prefix_end",
    "txn",
]
