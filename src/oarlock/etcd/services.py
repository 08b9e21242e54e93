"""Registers all etcd services of one member on a gRPC server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.etcd.access.gate import Gate
from oarlock.etcd.access.identity import Identity, SimpleTokens, TokenKind
from oarlock.etcd.access.passwords import Passwords
from oarlock.etcd.auth import AuthService
from oarlock.etcd.cluster import ClusterService
from oarlock.etcd.election import ElectionService
from oarlock.etcd.header import Headers
from oarlock.etcd.health import HealthService
from oarlock.etcd.kv import KvService
from oarlock.etcd.lease import LeaseService
from oarlock.etcd.limits import Limits
from oarlock.etcd.lock import Lines, LockService
from oarlock.etcd.maintenance import MaintenanceService
from oarlock.etcd.ports import Disk, ReplicaPort
from oarlock.etcd.service_base import Parts
from oarlock.etcd.upkeep.backup import Backups
from oarlock.etcd.upkeep.compaction import CompactionService
from oarlock.etcd.upkeep.corruption_check import Comparison
from oarlock.etcd.upkeep.quota import Room
from oarlock.etcd.upkeep.reclaim import Sweeper
from oarlock.etcd.upkeep.store_check import StoreCheck
from oarlock.etcd.watch import WatchService
from oarlock.etcd.watching.hub import Hub
from oarlock.etcd.watching.leadership import LeaderWatch
from oarlock.grpc import Server
from oarlock.kv import Store

Upkeep = Callable[[], Coroutine[Any, Any, None]]


class AuthSettings(msgspec.Struct, frozen=True):
    """How clients authenticate once access control is enabled."""

    tokens: str
    """`simple`, or `jwt,` with options: see `oarlock.etcd.access.jwt_tokens`. etcd's --auth-token."""
    token_seconds: float
    """Seconds for which a simple token stays valid after its last use: etcd's --auth-token-ttl."""
    password_cost: int
    """etcd's --bcrypt-cost."""


def register_services(
    server: Server,
    store: Store,
    replica: ReplicaPort,
    limits: Limits,
    auth: AuthSettings,
    log: Disk | None = None,
    hub: Hub | None = None,
    comparison: Comparison | None = None,
    store_check: StoreCheck | None = None,
) -> Upkeep:
    """Serve the etcd v3 API of this member on `server`.

    Args:
        log: the storage of the replica's log; puts are refused while it has no space.
        hub: tells watchers about changes. Pass one to keep access to it.
        comparison: checks this member's data for corruption. Pass one to keep access to it.
        store_check: compares this member's data with the others' all the time. None: that is not done.

    Returns:
        the member's background work, to be run as a task while it serves.

    Raises:
        UsageError: the token settings in `auth` are invalid.
    """
    hub = hub or Hub(store)
    comparison = comparison or Comparison(store, replica, limits.compare_seconds, limits.timeout)
    room = Room(store, replica, limits.quota_bytes, limits.timeout, store if log is None else log)
    gate = Gate(store, replica, Identity(_tokens(auth, store, replica, limits)), limits.timeout)
    comparison.on_corrupt.append(gate.close_keys)
    if store_check is not None:
        store_check.healing.on_leave.append(gate.close_keys)
    parts = Parts(store, replica, Headers(replica), limits, room, gate)
    kv, leases = KvService(parts), LeaseService(parts)
    lines = Lines(hub, kv, leases)
    sweeper = Sweeper(store, room)
    compaction = CompactionService(parts, sweeper)
    kv.register(server)
    leases.register(server)
    compaction.register(server)
    AuthService(parts, Passwords(auth.password_cost)).register(server)
    Backups(store, replica).register(server)
    ClusterService(parts).register(server)
    ElectionService(lines, parts.headers).register(server)
    LockService(lines, parts.headers).register(server)
    MaintenanceService(parts).register(server)
    WatchService(hub, parts.headers, limits, gate).register(server)
    server.put_in_front(gate.unary, gate.stream)
    server.admit = gate.admit
    LeaderWatch(replica, limits.leaderless).register(server)
    HealthService().register(server)  # after the gate, so not checked by it: probes have no login

    async def upkeep() -> None:
        async with asyncio.TaskGroup() as chores:
            chores.create_task(room.watch())
            chores.create_task(sweeper.run())
            chores.create_task(comparison.look())
            if store_check is not None:
                chores.create_task(store_check.run())
            if limits.compare_seconds:
                chores.create_task(comparison.tell())
            chores.create_task(leases.expire())
            if limits.keep_seconds:
                chores.create_task(compaction.keep_period())
            if limits.keep_revisions:
                chores.create_task(compaction.keep_revisions())

    return upkeep


def _tokens(auth: AuthSettings, store: Store, replica: ReplicaPort, limits: Limits) -> TokenKind:
    kind, _, options = auth.tokens.partition(",")
    if kind == "jwt":
        from oarlock.etcd.access.jwt_tokens import JwtTokens  # loads slowly, and few members need it

        return JwtTokens(store, options)
    if kind != "simple" or options:
        raise UsageError(f"--auth-token: {auth.tokens!r} is neither simple nor jwt with its options")
    return SimpleTokens(store, replica, auth.token_seconds, limits.timeout)
