"""The Election service: leader election among clients.

An election is a lock (see `oarlock.server.api.lock`) whose holder publishes a value. `Campaign` returns the
key of the new leader, and the revision that created the key. `Proclaim` and `Resign` require the key and its
revision, as proof that the caller has won the election.
"""

from contextlib import suppress
from typing import NoReturn

from oarlock.rpc.etcd_pb import election_pb2, rpc_pb2
from oarlock.rpc.grpc import RpcError, Server, ServerStream, StatusCode
from oarlock.server.api.handlers import parsed
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.lock import WaitQueues, created, leaving, single, while_served
from oarlock.server.api.watching.internal_watch import Subscription
from oarlock.server.api.watching.watcher_group import WatchFilter
from oarlock.server.kv import Compacted
from oarlock.server.kv.protobuf import field


class ElectionService:
    """Serves `v3electionpb.Election` for one member: elections between clients."""

    def __init__(self, queues: WaitQueues, headers: HeaderEncoder) -> None:
        self._queues = queues
        self._headers = headers

    def register(self, server: Server) -> None:
        server.add_stream("/v3electionpb.Election/Campaign", single(self.campaign))
        server.add_stream("/v3electionpb.Election/Proclaim", single(self.proclaim))
        server.add_stream("/v3electionpb.Election/Leader", single(self.leader))
        server.add_stream("/v3electionpb.Election/Observe", self.observe)
        server.add_stream("/v3electionpb.Election/Resign", single(self.resign))

    async def campaign(self, call: ServerStream, message: bytes) -> bytes:
        request = parsed(election_pb2.CampaignRequest, message)
        waiter = await self._queues.enqueue(call, request.name, request.lease, request.value)
        leader = election_pb2.LeaderKey(
            name=request.name, key=waiter.key, rev=waiter.token, lease=waiter.lease
        )
        if waiter.value != request.value:
            await self._proclaim(call, leader, request.value)
        if not await self._queues.acquire(call, request.name, waiter):
            _refuse("election: not leader")
        response = election_pb2.CampaignResponse(leader=leader)
        return self._headers.encode(waiter.revision) + response.SerializeToString()

    async def proclaim(self, call: ServerStream, message: bytes) -> bytes:
        request = parsed(election_pb2.ProclaimRequest, message)
        _check_leader(request)
        return self._headers.encode(await self._proclaim(call, request.leader, request.value))

    async def _proclaim(self, call: ServerStream, leader: election_pb2.LeaderKey, value: bytes) -> int:
        """Set the leader's value. Returns the revision."""
        lease_id = await self._queues.lease(call, leader.lease)
        request = rpc_pb2.TxnRequest(compare=[created(leader.key, leader.rev)])
        put = rpc_pb2.PutRequest(key=leader.key, value=value, lease=lease_id)
        request.success.add().request_put.CopyFrom(put)
        response = await self._queues.txn(call, request)
        if not response.succeeded:
            _refuse("election: not leader")
        return response.header.revision

    async def resign(self, call: ServerStream, message: bytes) -> bytes:
        """Resign leadership. As in etcd, this also succeeds if the client is no longer the leader."""
        request = parsed(election_pb2.ResignRequest, message)
        _check_leader(request)
        response = await self._queues.txn(call, leaving(request.leader.key, request.leader.rev))
        return self._headers.encode(response.header.revision)

    async def leader(self, call: ServerStream, message: bytes) -> bytes:
        found = await self._queues.first(call, parsed(election_pb2.LeaderRequest, message).name)
        if not found.kvs:
            _refuse("election: no leader")
        return self._encode_leader(found.header.revision, found.kvs[0].SerializeToString())

    async def observe(self, stream: ServerStream) -> None:
        """Stream the election's current leader and its value, and later changes to either.

        A short-lived leader or value may be skipped, but the latest leader and value are always sent.
        """
        name = parsed(election_pb2.LeaderRequest, await stream.receive() or b"").name
        await self._queues.first(stream, name)  # linearizable, so this member catches up first
        while True:
            with suppress(Compacted):  # retry the read
                await while_served(stream, self._follow(stream, name))

    async def _follow(self, stream: ServerStream, name: bytes) -> None:
        """Stream the values of the election's current leader, until that leader's key is deleted.

        If the election has no leader, wait for one first.
        """
        found = await self._queues.first(stream, name, here=True)
        revision = found.header.revision
        if found.kvs:
            key, pair = found.kvs[0].key, found.kvs[0].SerializeToString()
        else:
            anybody = WatchFilter(name + b"/", name + b"0", deletes=False)
            with Subscription(self._queues.hub, anybody, revision + 1) as candidates:
                change = await anext(candidates)
            key, pair, revision = change.key, change.record, change.revision
        await stream.send(self._encode_leader(revision, pair))
        with Subscription(self._queues.hub, WatchFilter(key), revision + 1) as changes:
            async for change in changes:
                if change.deleted:
                    return
                await stream.send(self._encode_leader(change.revision, change.record))

    def _encode_leader(self, revision: int, pair: bytes) -> bytes:
        """An encoded `LeaderResponse`."""
        return self._headers.encode(revision) + field(b"\x12", pair)


def _check_leader(request: election_pb2.ProclaimRequest | election_pb2.ResignRequest) -> None:
    if not request.HasField("leader"):
        _refuse('"leader" field must be provided')


def _refuse(text: str) -> NoReturn:
    """Fail the call with the exact error message that etcd's clients expect."""
    raise RpcError(StatusCode.UNKNOWN, text)
