"""The Maintenance service: status, alarms, hashes and leadership transfer.

The service's other methods are in `oarlock.server.api.background`: Snapshot in `backup`, Defragment in
`compaction`.
"""

import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from google.protobuf.message import Message

from oarlock.errors import NotLeader
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, StatusCode
from oarlock.server.api.errors import NOT_LEADER
from oarlock.server.api.handlers import awaited, parsed
from oarlock.server.api.scheduling.worker import Worker
from oarlock.server.api.service_base import Service, ServiceContext
from oarlock.server.kv import ALARM, AlarmResult
from oarlock.server.kv.results import HistoryHash

ETCD_VERSION = "3.5.33"
"""The etcd version whose API is served, as reported to clients.

kubeadm rejects old releases, and Kubernetes disables some features if the reported version is old."""
CLUSTER_VERSION = f"{ETCD_VERSION.rpartition('.')[0]}.0"
"""The cluster version, which is also the storage version. etcd 3.6 clients display both."""

_Alarm: Any = rpc_pb2.AlarmType
_Downgrade = rpc_pb2.DowngradeRequest


class MaintenanceService(Service):
    """Serves `etcdserverpb.Maintenance` for one member: status, alarms, hashes, leadership transfer."""

    def __init__(self, parts: ServiceContext) -> None:
        super().__init__(parts)
        self._worker = Worker()

    def register(self, server: Server) -> None:
        server.add_unary("/etcdserverpb.Maintenance/Alarm", awaited(self.alarm))
        server.add_unary("/etcdserverpb.Maintenance/Downgrade", awaited(self.downgrade))
        server.add_unary("/etcdserverpb.Maintenance/Hash", awaited(self.hash))
        server.add_unary("/etcdserverpb.Maintenance/HashKV", awaited(self.hash_kv))
        server.add_unary("/etcdserverpb.Maintenance/MoveLeader", awaited(self.move_leader))
        server.add_unary("/etcdserverpb.Maintenance/Status", self.status)

    def status(self, call: Call, message: bytes) -> None:
        """Report this member's local status. Works without a leader."""
        replica, store = self._replica, self._store
        response = rpc_pb2.StatusResponse(
            header=self._headers.message(store.revision),
            version=ETCD_VERSION,
            dbSize=store.size,
            dbSizeInUse=store.in_use,
            leader=replica.leader_id,
            raftIndex=replica.commit_index,
            raftAppliedIndex=replica.applied_index,
            raftTerm=replica.term,
            isLearner=replica.node_id in replica.configuration.learners,
            storageVersion=CLUSTER_VERSION,
            dbSizeQuota=self._limits.quota_bytes,
            downgradeInfo=rpc_pb2.DowngradeInfo(),
        )
        if not replica.leader_id:
            response.errors.append("etcdserver: no leader")
        for kind, member in store.alarms:
            response.errors.append(f"memberID:{member} alarm:{_Alarm.Name(kind)} ")
        call.reply(response.SerializeToString())

    async def alarm(self, call: Call, message: bytes) -> Message:
        """List, raise or disarm alarms."""
        request = parsed(rpc_pb2.AlarmRequest, message)
        alarms: Sequence[tuple[int, int]]
        if request.action == rpc_pb2.AlarmRequest.GET:
            await self._replica.barrier(self._limits.timeout)
            alarms = [each for each in self._store.alarms if request.alarm in (rpc_pb2.NONE, each[0])]
        else:
            changed: AlarmResult = await self._replica.submit(ALARM + message, request, self._limits.timeout)
            alarms = changed.alarms
        response = rpc_pb2.AlarmResponse(header=self._headers.message(self._store.revision))
        for kind, member in alarms:
            response.alarms.add(memberID=member, alarm=kind)
        return response

    async def move_leader(self, call: Call, message: bytes) -> Message:
        """Transfer leadership to another member.

        As in etcd, only the leader accepts this request. Unlike in etcd, a target ID of 0 lets the leader
        choose its successor.
        """
        replica, target = self._replica, parsed(rpc_pb2.MoveLeaderRequest, message).targetID
        if replica.leader_id != replica.node_id:
            raise RpcError(*NOT_LEADER)
        if target != replica.node_id:
            try:
                await replica.transfer_leadership(target, self._limits.timeout)
            except NotLeader:
                raise RpcError(*NOT_LEADER) from None
        return rpc_pb2.MoveLeaderResponse()

    async def downgrade(self, call: Call, message: bytes) -> Message:
        """Reject the request: there is no older etcd version to downgrade to."""
        request = parsed(_Downgrade, message)
        if request.action == _Downgrade.CANCEL:
            raise RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job")
        known = re.fullmatch(r"\d+\.\d+(\.\d+)?", request.version)
        problem = "invalid downgrade target version" if known else "wrong downgrade target version format"
        raise RpcError(StatusCode.INVALID_ARGUMENT, f"etcdserver: {problem}")

    # ---- Hashes

    async def hash(self, call: Call, message: bytes) -> Message:
        """Return the same hash as `HashKV`.

        In etcd, this method hashes the whole database file, which differs between members.
        """
        found = await self._hash(call, 0)
        return rpc_pb2.HashResponse(header=self._headers.message(found.revision), hash=found.hash)

    async def hash_kv(self, call: Call, message: bytes) -> Message:
        """The hash of this member's history, for comparing members at the same revision."""
        revision = parsed(rpc_pb2.HashKVRequest, message).revision
        found = await self._hash(call, revision)
        return rpc_pb2.HashKVResponse(
            header=self._headers.message(found.revision),
            hash=found.hash,
            compact_revision=found.compact_revision,
            hash_revision=revision or found.revision,
        )

    async def _hash(self, call: Call, revision: int) -> HistoryHash:
        return await self._worker.run(call, partial(self._store.hash_history, revision))
