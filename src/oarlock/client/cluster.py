"""Cluster membership and leadership transfer."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec
from google.protobuf.message import Message

from oarlock.client import results
from oarlock.client.calls import Calls, decoded
from oarlock.client.endpoints import Endpoint
from oarlock.client.results import MemberAddResponse, MemberListResponse, MoveLeaderResponse
from oarlock.client.retry import RetryDecision, classify
from oarlock.host.concurrency.loop_affinity import running_loop
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, StatusCode

NOT_LEADER = "etcdserver: not leader"


class Cluster(Calls):
    """The part of `Client` that lists and changes the members."""

    async def members(
        self, *, serializable: bool = False, timeout: float | None = None
    ) -> MemberListResponse:
        """List the members. With `serializable`, return the endpoint's local view, which needs no leader.

        Example::

            print([member.name for member in (await client.members()).members])
        """
        return await self._member_list("MemberList", timeout, linearizable=not serializable)

    async def member_add(
        self, peer_urls: Sequence[str], *, learner: bool = False, timeout: float | None = None
    ) -> MemberAddResponse:
        """Add a member to the cluster.

        Call this method before you start the new member. A `learner` replicates the log but does not vote.
        """
        response = await self._send(
            "Cluster/MemberAdd", write=True, timeout=timeout, peerURLs=peer_urls, isLearner=learner
        )
        listed = results.member_list(response)
        return MemberAddResponse(listed.header, results.member(response.member), listed.members)

    async def member_remove(self, member_id: int, *, timeout: float | None = None) -> MemberListResponse:
        """Remove a member permanently, and return the remaining members."""
        return await self._member_list("MemberRemove", timeout, write=True, ID=member_id)

    async def member_update(
        self, member_id: int, peer_urls: Sequence[str], *, timeout: float | None = None
    ) -> MemberListResponse:
        """Change a member's peer URLs."""
        return await self._member_list("MemberUpdate", timeout, write=True, ID=member_id, peerURLs=peer_urls)

    async def member_promote(self, member_id: int, *, timeout: float | None = None) -> MemberListResponse:
        """Promote a learner to a voter. The request is rejected until the learner has caught up."""
        return await self._member_list("MemberPromote", timeout, write=True, ID=member_id)

    async def _member_list(self, method: str, timeout: float | None, **options: Any) -> MemberListResponse:
        """Make a call that returns the member list. `options` are passed to `_send`."""
        return results.member_list(await self._send(f"Cluster/{method}", timeout=timeout, **options))

    async def change_members(
        self,
        *,
        promote: Iterable[int] = (),
        demote: Iterable[int] = (),
        remove: Iterable[int] = (),
        priorities: Mapping[int, int] | None = None,
        timeout: float | None = None,
    ) -> MemberListResponse:
        """Make several membership changes atomically. Oarlock only: etcd returns UNIMPLEMENTED.

        The leader transfers leadership to any up-to-date voter whose leader priority is higher than its own.
        Every member's leader priority is initially 0.
        """
        body = {
            "promote": [f"{node:x}" for node in promote],
            "demote": [f"{node:x}" for node in demote],
            "remove": [f"{node:x}" for node in remove],
            "priorities": {f"{node:x}": priority for node, priority in (priorities or {}).items()},
        }
        reply = await self._unary("/oarlock.Cluster/Change", msgspec.json.encode(body), True, timeout)
        return results.member_list(decoded("Change", reply, rpc_pb2.MemberListResponse))

    async def move_leader(self, target: int, *, timeout: float | None = None) -> MoveLeaderResponse:
        """Transfer leadership to another voting member.

        Only the leader accepts this call, so the client tries each endpoint.

        Args:
            target: The member's ID, or 0 to let the leader choose the best candidate (Oarlock only).

        Raises:
            RpcError: "etcdserver: not leader" if the leader is not among the endpoints, or the leader's error
                if it rejects the transfer.
        """
        loop = running_loop()
        deadline = loop.time() + (self._timeout if timeout is None else timeout)
        problem = RpcError(StatusCode.FAILED_PRECONDITION, NOT_LEADER)
        for endpoint in self._pool.here().endpoints:
            try:
                return MoveLeaderResponse(await self._transfer_leadership(endpoint, target, deadline))
            except RpcError as error:
                if error.message != NOT_LEADER and classify(error, write=False) is RetryDecision.FINAL:
                    raise
                if error.message != NOT_LEADER:
                    problem = error
            if loop.time() > deadline:
                break
        raise problem

    async def _transfer_leadership(self, endpoint: Endpoint, target: int, deadline: float) -> int:
        """Request a leadership transfer from the leader's endpoint, and return the old leader's ID."""
        loop = asyncio.get_running_loop()
        channel = await endpoint.channel(deadline - loop.time())
        if self._login.needed:
            await self._login.renew(channel, deadline - loop.time(), self._pool.here().logging_in)

        async def ask(method: str, request: Message) -> bytes:
            path, data = f"/etcdserverpb.Maintenance/{method}", request.SerializeToString()
            left = deadline - loop.time()
            return await channel.unary(path, data, timeout=left, metadata=self._login.token)

        reply = await ask("Status", rpc_pb2.StatusRequest())
        status = decoded("Status", reply, rpc_pb2.StatusResponse)
        if status.leader != status.header.member_id:
            raise RpcError(StatusCode.FAILED_PRECONDITION, NOT_LEADER)
        await ask("MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=target))
        return status.leader
