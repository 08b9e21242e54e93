"""A single member without consensus: the real store and services on the real gRPC server.

The behaviour of replicas is tested elsewhere; here a proposal is applied immediately.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import TracebackType
from typing import Any

from msgspec.structs import replace

from oarlock.client import Client
from oarlock.machine.ports import Command
from oarlock.raft.types import Configuration, Member
from oarlock.rpc.grpc import Channel, RpcError, Server
from oarlock.server.api import AuthSettings, Limits, WatchHub, cluster_id, member_id, register_services
from oarlock.server.api.ports import Disk
from oarlock.server.kv import Store
from oarlock.server.server import service_limits
from oarlock.server.settings import load_settings
from tests.polling import eventually


def limits_with(**changes: float) -> Limits:
    """Return a server's default limits with some changes."""
    return replace(service_limits(load_settings([], {})), **changes)


def auth_with(tokens: str = "simple", token_seconds: float = 300) -> AuthSettings:
    """Return settings for access control with passwords that are hashed quickly."""
    return AuthSettings(tokens, token_seconds, password_cost=4)


class LocalReplica:
    """Implements `ReplicaInterface`. If `failure` is set, every request fails with it."""

    def __init__(self, store: Store) -> None:
        urls = ("http://127.0.0.1:2380",)
        self.node_id = member_id(urls, "etcd-cluster")
        self.cluster_id = cluster_id([self.node_id])
        self.configuration = Configuration(
            voters=(self.node_id,),
            members=(Member(self.node_id, "default", urls, ("http://127.0.0.1:2379",)),),
        )
        self.term = 2
        self.leader_id = self.node_id
        self.applied_index = self.commit_index = store.applied_index
        self.cluster_time = 0
        """In milliseconds. It passes only when a test changes it."""
        self.all_renew_unlogged = True
        self.failure: BaseException | None = None
        self.proposed: list[tuple[bytes, Any, float | None]] = []
        self._store = store

    def all_peers_support(self, capability: str) -> bool:
        return capability == "unlogged_renewals" and self.all_renew_unlogged

    @property
    def committed_configuration(self) -> Configuration:
        return self.configuration

    def propose(
        self,
        data: bytes,
        on_done: Callable[[Any, BaseException | None], None],
        request: Any = None,
        timeout: float | None = None,
        only_in: int = 0,
    ) -> None:
        self.proposed.append((data, request, timeout))
        if self.failure is not None:
            return on_done(None, self.failure)
        self.applied_index = self.commit_index = self.applied_index + 1
        command = Command(self.applied_index, self.term, data, request, self.cluster_time)
        on_done(self._store.apply([command], self.applied_index)[0], None)

    async def submit(
        self, data: bytes, request: Any = None, timeout: float | None = None, only_in: int = 0
    ) -> Any:
        outcome: list[Any] = []
        self.propose(data, lambda result, error: outcome.append(error or result), request, timeout)
        if isinstance(outcome[0], BaseException):
            raise outcome[0]
        return outcome[0]

    async def barrier(self, timeout: float | None = None) -> None:
        if self.failure is not None:
            raise self.failure

    def read_barrier(
        self, on_ready: Callable[[BaseException | None], None], timeout: float | None = None
    ) -> None:
        on_ready(self.failure)


class SingleMember:
    """One member on a real port: `async with SingleMember(path) as member: … member.endpoint`."""

    def __init__(
        self,
        path: Path,
        limits: Limits | None = None,
        log: Disk | None = None,
        auth: AuthSettings | None = None,
    ) -> None:
        self.store = Store.open(path)
        self.replica = LocalReplica(self.store)
        self.server = Server()
        self.port = 0
        limits = limits or limits_with()
        auth = auth or auth_with()
        self.hub = WatchHub(self.store)
        self._upkeep = register_services(self.server, self.store, self.replica, limits, auth, log, self.hub)

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.port}"

    def client(self) -> Client:
        """A client with a long timeout, because the machine may stall for a while."""
        return Client(self.endpoint, timeout=60)

    async def give_up_calls(self, method: str, count: int) -> None:
        """Start `count` calls at once, and disconnect when all of them are in progress."""

        def under_way(expected: int) -> Callable[[], Awaitable[bool]]:
            async def holds() -> bool:
                return self.server.count()[method].in_flight == expected

            return holds

        channel = Channel("127.0.0.1", self.port)
        await channel.connect()
        calls = [asyncio.ensure_future(channel.unary(method, b"")) for _ in range(count)]
        await eventually(under_way(count))
        await channel.close()
        assert all(
            isinstance(error, RpcError) for error in await asyncio.gather(*calls, return_exceptions=True)
        )
        await eventually(under_way(0))

    async def __aenter__(self) -> SingleMember:
        _, self.port = await self.server.listen("127.0.0.1", 0)
        self._tasks = asyncio.create_task(self._upkeep())
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._tasks.cancel()
        await self.server.close(0)
        self.store.close()
