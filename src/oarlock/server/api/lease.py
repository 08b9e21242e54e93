"""The Lease service: grants, renews, revokes and looks up leases, and revokes those that have expired.

Any member can serve any call of the Lease service. Changes go through the log;
`oarlock.server.kv.apply.leases` explains how the members agree on when a lease expires. With
`--unlogged-renewals`, the leader keeps most renewals in memory (`oarlock.server.api.unlogged_renewals`).
"""

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any

import msgspec
from google.protobuf.message import DecodeError, Message

from oarlock.errors import RequestError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, ServerCall, ServerStream
from oarlock.server.api.errors import LEASE_TTL_TOO_LARGE, NO_SPACE, failure, status_of
from oarlock.server.api.handlers import awaited, parsed
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.api.scheduling.worker import Worker
from oarlock.server.api.service_base import Service, ServiceContext
from oarlock.server.api.unlogged_renewals import (
    BATCH_MAX,
    EXPIRE_MAX,
    NO_LEASE,
    POLL_SECONDS,
    TIMESTAMP_SECONDS,
    UnloggedRenewals,
)
from oarlock.server.kv import (
    LEASE_EXPIRE,
    LEASE_GRANT,
    LEASE_KEEP_ALIVE,
    LEASE_REVOKE,
    DeleteResult,
    Expire,
    KeepAlive,
    LeaseResult,
)
from oarlock.server.kv.lease_table import Leases
from oarlock.server.kv.store import Store

_log = logging.getLogger("oarlock.etcd")

TTL_MAX = 9_000_000_000
"""The maximum TTL in seconds; as in etcd."""
IN_FLIGHT_MAX = 10_000
"""Maximum keepalives in flight per stream. At the limit, the server stops reading from the stream."""
BATCH_SECONDS = 0.005
"""Minimum interval between two batches of renewals."""
FILL_SECONDS = 0.05
"""Maximum interval between two batches, if the second one is waiting to reach its target size."""
FILL_SECONDS_PER_RENEWAL = 0.0001
"""How long a batch may wait per renewal of its target size, so that a small target adds no delay."""
PEAK_HALF_LIFE_SECONDS = 0.25
"""How quickly the target size of a batch falls after a burst of renewals."""
TIMEOUT_SECONDS = 2.5
"""Timeout of a renewal.

The timeout is short, so that a client can usually retry on another member before its lease expires. A leader
election usually finishes within the timeout.
"""

_KeepAliveRequest = rpc_pb2.LeaseKeepAliveRequest.FromString
OnRenewed = Callable[[int, int, LeaseResult | BaseException], None]
"""The callback for a renewal.

Its arguments are the lease ID, the TTL in seconds (0 if the lease does not exist), and the result or error of
the batched command.
"""


class LeaseService(Service):
    """Serves `etcdserverpb.Lease` for one member, and revokes expired leases while it is the leader."""

    def __init__(self, parts: ServiceContext) -> None:
        super().__init__(parts)
        self._unlogged: UnloggedRenewals | None = None
        if self._limits.unlogged_renewals:
            self._unlogged = UnloggedRenewals(self._store, self._replica, self._limits.timeout)
        self._renewals = RenewalBatcher(self._store, self._replica, self._unlogged)
        self._renewal = rpc_pb2.LeaseKeepAliveResponse()
        """Reused for every response, which is faster than creating a message."""
        self._worker = Worker()

    def register(self, server: Server) -> None:
        server.add_unary("/etcdserverpb.Lease/LeaseGrant", awaited(self.grant))
        server.add_unary("/etcdserverpb.Lease/LeaseRevoke", awaited(self.revoke))
        server.add_stream("/etcdserverpb.Lease/LeaseKeepAlive", self.keep_alive, self._renew_without_task)
        server.add_unary("/etcdserverpb.Lease/LeaseTimeToLive", awaited(self.time_to_live))
        server.add_unary("/etcdserverpb.Lease/LeaseLeases", awaited(self.leases))

    # ---- Granting and revoking

    async def grant(self, call: ServerCall, message: bytes) -> rpc_pb2.LeaseGrantResponse:
        request = parsed(rpc_pb2.LeaseGrantRequest, message)
        if not self._quota.admits_write(len(message)):
            raise RpcError(*NO_SPACE)
        if request.TTL > TTL_MAX:
            raise RpcError(*LEASE_TTL_TOO_LARGE)
        request.TTL = max(request.TTL, self._limits.lease_ttl_min)
        request.ID = request.ID or new_lease_id()
        result: LeaseResult = await self._submit(LEASE_GRANT + request.SerializeToString(), request)
        header = self._headers.message(result.revision)
        return rpc_pb2.LeaseGrantResponse(header=header, ID=request.ID, TTL=result.ttls[0])

    async def revoke(self, call: Call, message: bytes) -> Message:
        request = parsed(rpc_pb2.LeaseRevokeRequest, message)
        command = self._authorizer.signed(call, LEASE_REVOKE + message)
        result: DeleteResult = await self._submit(command, request)
        return rpc_pb2.LeaseRevokeResponse(header=self._headers.message(result.revision))

    async def _submit(self, command: bytes, request: Any) -> Any:
        return await self._replica.submit(command, request, self._limits.timeout)

    # ---- Renewing

    async def keep_alive(self, stream: ServerStream) -> None:
        """Renew leases. Requests are pipelined, because one client may keep thousands of leases alive."""
        client: _KeepAliveStream = stream.begun or _KeepAliveStream(stream, self._encode_renewal)
        if client.problem is not None:
            raise RpcError(*status_of(client.problem))
        client.handler = asyncio.current_task()
        try:
            async for message in stream.messages():
                client.in_flight += 1
                self._renewals.add(parsed(rpc_pb2.LeaseKeepAliveRequest, message).ID, client.renewed)
                await stream.drain()
                if client.in_flight >= IN_FLIGHT_MAX:
                    await client.drained()
            await client.drained()
        except asyncio.CancelledError:
            if client.problem is None:
                raise
            raise RpcError(*status_of(client.problem)) from None

    def _renew_without_task(self, stream: ServerStream, message: bytes) -> bool:
        """Fast path: start a renewal without a task if auth is disabled. Return whether it was started."""
        if self._store.auth is not None:
            return False  # the caller has to be authorized first
        try:
            lease_id = _KeepAliveRequest(message).ID
        except DecodeError:
            return False
        client: _KeepAliveStream = stream.begun or _KeepAliveStream(stream, self._encode_renewal)
        stream.begun = client
        client.in_flight += 1
        self._renewals.add(lease_id, client.renewed)
        return True

    def _encode_renewal(self, lease_id: int, ttl: int, revision: int) -> bytes:
        response = self._renewal
        response.ID, response.TTL = lease_id, ttl
        return self._headers.encode(revision) + response.SerializeToString()

    # ---- Queries

    async def time_to_live(self, call: Call, message: bytes) -> bytes:
        """Report a lease's remaining time, and its keys if requested.

        Lease deadlines refer to the timestamps in the Raft log, so the member proposes a command to get the
        current time. Any client may see the TTL; only listing the keys requires permissions.
        """
        request = parsed(rpc_pb2.LeaseTimeToLiveRequest, message)
        now = await self._now()
        lease, keys = self._store.leases.get(request.ID), list[bytes]()
        if lease is not None and request.keys:
            self._authorizer.require(call, lambda access: access.lease_keys(request.ID))
            keys = await self._in_thread(call, lambda leases: leases.keys(request.ID))
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        if lease is not None:
            deadline = lease.deadline if self._unlogged is None else self._unlogged.deadline(lease)
            response.TTL = max(deadline - now, 0) // 1000
            response.grantedTTL = lease.ttl
            response.keys.extend(keys)
        return self._headers.encode(self._store.revision) + response.SerializeToString()

    async def leases(self, call: Call, message: bytes) -> bytes:
        """List all leases, sorted by expiry."""
        parsed(rpc_pb2.LeaseLeasesRequest, message)
        await self._replica.barrier(self._limits.timeout)
        return self._headers.encode(self._store.revision) + await self._in_thread(call, _encode_all)

    async def _in_thread[Result](self, call: Call, read: Callable[[Leases], Result]) -> Result:
        """Run `read` in a worker thread, for reads whose cost grows with the number of leases or keys."""
        return await self._worker.run(call, lambda: self._store.leases_in_thread(read))

    async def _now(self) -> int:
        """Return the cluster time by committing a no-op command, which also acts as a read barrier."""
        nothing = KeepAlive((NO_LEASE,))
        command = LEASE_KEEP_ALIVE + msgspec.msgpack.encode(nothing)
        result: LeaseResult = await self._submit(command, nothing)
        return result.time

    # ---- Expiry

    async def expire(self) -> None:
        """Revoke expired leases while this member is the leader. Runs until cancelled."""
        if self._unlogged is not None:
            await self._unlogged.run()
        replica, logged_at = self._replica, 0
        while True:
            await asyncio.sleep(POLL_SECONDS)
            try:
                while replica.leader_id == replica.node_id:
                    now = replica.cluster_time
                    due = self._store.leases.due(now, EXPIRE_MAX)
                    if not due and (
                        now - logged_at < 1000 * TIMESTAMP_SECONDS or not self._store.leases.any()
                    ):
                        break
                    command = LEASE_EXPIRE + msgspec.msgpack.encode(Expire(tuple(due)))
                    await replica.submit(command, timeout=self._limits.timeout)
                    logged_at = now
            except RequestError as error:
                _log.debug("could not revoke the expired leases yet: %s", error)


class RenewalBatcher:
    """Batches the lease renewals of all clients.

    A command costs the cluster about as much as a hundred renewals, so a batch waits until it has reached a
    target size: half the recent peak of logged renewals in flight. With many clients, the members then work
    on one half while the clients work on the other.

    Args:
        unlogged: handles the renewals that need not be logged. If `unlogged` is None, every renewal goes
            through the Raft log.
    """

    def __init__(self, store: Store, replica: ReplicaInterface, unlogged: UnloggedRenewals | None) -> None:
        self._store = store
        self._replica = replica
        self._unlogged = unlogged
        self._waiting: list[tuple[int, OnRenewed]] = []
        self._target = 0
        """The target size of the batch in `_waiting`."""
        self._sent_at = -inf
        self._in_flight = 0
        """Number of renewals that were proposed and have no result yet."""
        self._peak = 0.0
        """The maximum of `_in_flight`, decaying with time."""

    def add(self, lease_id: int, on_done: OnRenewed) -> None:
        waiting = self._waiting
        waiting.append((lease_id, on_done))
        size = len(waiting)
        if size == 1:
            self._target = int(self._peak / 2)
            self._send_after(max(BATCH_SECONDS, min(self._target * FILL_SECONDS_PER_RENEWAL, FILL_SECONDS)))
        elif size == BATCH_MAX:
            self._send(waiting)
        elif size == self._target:
            self._send_after(BATCH_SECONDS)

    def _send_after(self, interval: float) -> None:
        """Send the current batch once `interval` has passed since the previous one."""
        loop = asyncio.get_running_loop()
        delay = min(max(self._sent_at + interval - loop.time(), 0), interval)
        loop.call_later(delay, self._send, self._waiting)

    def _send(self, waiting: list[tuple[int, OnRenewed]]) -> None:
        if waiting is not self._waiting:
            return  # the batch was already sent, because it reached its target or `BATCH_MAX`
        self._waiting = []
        previous, self._sent_at = self._sent_at, asyncio.get_running_loop().time()
        self._peak *= 0.5 ** (max(self._sent_at - previous, 0) / PEAK_HALF_LIFE_SECONDS)
        if self._unlogged is None:
            self._log(waiting)
        else:
            lease_ids = [lease_id for lease_id, _ in waiting]
            self._unlogged.renew(lease_ids, partial(self._renewed, waiting), TIMEOUT_SECONDS)

    def _renewed(
        self,
        waiting: list[tuple[int, OnRenewed]],
        ttls: Sequence[int | None],
        error: BaseException | None,
    ) -> None:
        """Acknowledge the leases that the leader renewed in memory, and renew the rest through the log."""
        if error is not None:
            return self._done(waiting, None, error)
        result = LeaseResult(self._store.revision, self._replica.cluster_time, ())
        to_log: list[tuple[int, OnRenewed]] = []
        for (lease_id, on_done), ttl in zip(waiting, ttls, strict=True):
            if ttl is None:
                to_log.append((lease_id, on_done))
            else:
                on_done(lease_id, ttl, result)
        if to_log:
            self._log(to_log)

    def _log(self, waiting: list[tuple[int, OnRenewed]]) -> None:
        self._in_flight += len(waiting)
        self._peak = max(self._peak, self._in_flight)
        request = KeepAlive(tuple([lease_id for lease_id, _ in waiting]))
        command = LEASE_KEEP_ALIVE + msgspec.msgpack.encode(request)
        self._replica.propose(command, partial(self._logged, waiting), request, TIMEOUT_SECONDS)

    def _logged(self, waiting: list[tuple[int, OnRenewed]], result: Any, error: BaseException | None) -> None:
        self._in_flight -= len(waiting)
        self._done(waiting, result, error)

    def _done(self, waiting: list[tuple[int, OnRenewed]], result: Any, error: BaseException | None) -> None:
        if type(result) is LeaseResult:
            for (lease_id, on_done), ttl in zip(waiting, result.ttls, strict=True):
                on_done(lease_id, ttl, result)
        else:
            problem = failure(result, error)
            for lease_id, on_done in waiting:
                on_done(lease_id, 0, problem)


class _KeepAliveStream:
    """One client's keepalive stream, with its number of renewals in flight."""

    def __init__(self, stream: ServerStream, encode: Callable[[int, int, int], bytes]) -> None:
        self._stream = stream
        self._encode = encode
        self.handler: asyncio.Task[Any] | None = None
        """The task that serves the stream, once there is one."""
        self._idle: asyncio.Future[None] | None = None
        self.in_flight = 0
        self.problem: BaseException | None = None
        """The error that terminated the stream, if any."""

    def renewed(self, lease_id: int, ttl: int, outcome: LeaseResult | BaseException) -> None:
        self.in_flight -= 1
        if isinstance(outcome, LeaseResult):
            self._stream.write(self._encode(lease_id, ttl, outcome.revision))
        elif self.problem is None:
            self.problem = outcome
            if self.handler is None:
                self._stream.start()
            else:
                self.handler.cancel()
        if not self.in_flight and self._idle is not None and not self._idle.done():
            self._idle.set_result(None)

    async def drained(self) -> None:
        while self.in_flight:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle


def new_lease_id() -> int:
    """A random lease ID.

    The member that proposes the lease grant chooses the ID, because applying a command must be deterministic.
    """
    return random.randrange(1, 1 << 63)


def _encode_all(leases: Leases) -> bytes:
    """An encoded `LeaseLeasesResponse` without its header."""
    found = [rpc_pb2.LeaseStatus(ID=lease.id) for lease in leases.all()]
    return rpc_pb2.LeaseLeasesResponse(leases=found).SerializeToString()
