"""Registers all etcd services of one member on a gRPC server."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.rpc.grpc import Server
from oarlock.server.api.access.authenticator import Authenticator, SimpleTokens, TokenProvider
from oarlock.server.api.access.authorizer import Authorizer
from oarlock.server.api.access.passwords import PasswordHasher
from oarlock.server.api.auth import AuthService
from oarlock.server.api.background.backup import BackupService
from oarlock.server.api.background.compaction import CompactionService
from oarlock.server.api.background.corruption_check import CorruptionCheck
from oarlock.server.api.background.quota import Quota
from oarlock.server.api.background.reclaim import SpaceReclaimer
from oarlock.server.api.background.store_check import StoreCheck
from oarlock.server.api.cluster import ClusterService
from oarlock.server.api.election import ElectionService
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.health import HealthService
from oarlock.server.api.kv import KvService
from oarlock.server.api.lease import LeaseService
from oarlock.server.api.limits import Limits
from oarlock.server.api.lock import LockService, WaitQueues
from oarlock.server.api.maintenance import MaintenanceService
from oarlock.server.api.ports import Disk, ReplicaInterface
from oarlock.server.api.service_base import ServiceContext
from oarlock.server.api.watch import WatchService
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.api.watching.require_leader import RequireLeaderInterceptor
from oarlock.server.kv import Store

BackgroundTasks = Callable[[], Coroutine[Any, Any, None]]


class AuthSettings(msgspec.Struct, frozen=True):
    """How clients authenticate once access control is enabled."""

    tokens: str
    """`simple`, or `jwt,` with options: see `oarlock.server.api.access.jwt_tokens`. etcd's --auth-token."""
    token_seconds: float
    """Seconds for which a simple token stays valid after its last use: etcd's --auth-token-ttl."""
    password_cost: int
    """etcd's --bcrypt-cost."""


def register_services(
    server: Server,
    store: Store,
    replica: ReplicaInterface,
    limits: Limits,
    auth: AuthSettings,
    log: Disk | None = None,
    hub: WatchHub | None = None,
    corruption_check: CorruptionCheck | None = None,
    store_check: StoreCheck | None = None,
) -> BackgroundTasks:
    """Serve the etcd v3 API of this member on `server`.

    Args:
        log: the storage of the replica's log; puts are rejected while it has no space.
        hub: delivers changes to watchers. By default, a new hub is created.
        corruption_check: etcd's optional corruption check. By default, a new one is created.
        store_check: the online consistency check; None disables it.

    Returns:
        A coroutine function that runs the member's background tasks while it serves.

    Raises:
        UsageError: the token settings in `auth` are invalid.
    """
    hub = hub or WatchHub(store)
    corruption_check = corruption_check or CorruptionCheck(
        store, replica, limits.corrupt_check_seconds, limits.timeout
    )
    quota = Quota(store, replica, limits.quota_bytes, limits.timeout, store if log is None else log)
    authorizer = Authorizer(
        store, replica, Authenticator(_tokens(auth, store, replica, limits)), limits.timeout
    )
    corruption_check.on_corrupt.append(authorizer.close_keys)
    if store_check is not None:
        store_check.handler.on_leave.append(authorizer.close_keys)
    parts = ServiceContext(store, replica, HeaderEncoder(replica), limits, quota, authorizer)
    kv, leases = KvService(parts), LeaseService(parts)
    queues = WaitQueues(hub, kv, leases)
    reclaimer = SpaceReclaimer(store, quota)
    compaction = CompactionService(parts, reclaimer)
    kv.register(server)
    leases.register(server)
    compaction.register(server)
    AuthService(parts, PasswordHasher(auth.password_cost)).register(server)
    BackupService(store, replica).register(server)
    ClusterService(parts).register(server)
    ElectionService(queues, parts.headers).register(server)
    LockService(queues, parts.headers).register(server)
    MaintenanceService(parts).register(server)
    WatchService(hub, parts.headers, limits, authorizer).register(server)
    server.wrap_handlers(authorizer.unary, authorizer.stream, authorizer.admit)
    RequireLeaderInterceptor(replica, limits.leaderless).register(server)
    HealthService().register(server)  # registered after the interceptors: probes are anonymous

    async def background() -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(quota.watch())
            tasks.create_task(reclaimer.run())
            tasks.create_task(corruption_check.run())
            if store_check is not None:
                tasks.create_task(store_check.run())
            if limits.corrupt_check_seconds:
                tasks.create_task(corruption_check.report_periodically())
            tasks.create_task(leases.expire())
            if limits.keep_seconds:
                tasks.create_task(compaction.keep_period())
            if limits.keep_revisions:
                tasks.create_task(compaction.keep_revisions())

    return background


def _tokens(auth: AuthSettings, store: Store, replica: ReplicaInterface, limits: Limits) -> TokenProvider:
    kind, _, options = auth.tokens.partition(",")
    if kind == "jwt":
        from oarlock.server.api.access.jwt_tokens import JwtTokens  # slow to import, and rarely needed

        return JwtTokens(store, options)
    if kind != "simple" or options:
        raise UsageError(f"--auth-token: {auth.tokens!r} is neither simple nor jwt with its options")
    return SimpleTokens(store, replica, auth.token_seconds, limits.timeout)
