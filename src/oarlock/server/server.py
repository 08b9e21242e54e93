"""The etcd server: the key-value store and the etcd services, on top of a `Node`.

On shutdown, a leader first transfers leadership. During the transfer, it keeps serving clients and forwards
their requests to the new leader. The member then stops accepting requests, drains those in flight, closes the
Raft log and the store, and records the clean shutdown in the data directory.
"""

import asyncio
import logging
import math
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from random import Random
from typing import Any, cast, override

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.host.addresses import is_loopback
from oarlock.machine import Machine
from oarlock.monitoring.health import catch_up
from oarlock.monitoring.pages import StatusPages
from oarlock.node.instance import MemberInstance
from oarlock.node.node import Node
from oarlock.node.ports import Application, Environment, NodeSettings, OnRoundTrip
from oarlock.raft import Config, Member
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Limits as GrpcLimits
from oarlock.rpc.grpc import Server as GrpcServer
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.metrics import Histogram
from oarlock.runtime.owner import Services
from oarlock.runtime.pauses import watch_pauses
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import (
    COMMIT_DELAY,
    EARLY_BYTES_MAX,
    SERVER_CLOCK_INTERVAL,
    SPARE_INTERVAL,
    UNWATCHED_INTERVAL,
    Host,
    MemberAttributes,
    RuntimeLimits,
    SnapshotPolicy,
)
from oarlock.runtime.status import AlarmStatus
from oarlock.server import api, certificates
from oarlock.server.addresses import check_free, listen, resolve
from oarlock.server.api.background.store_manager import StoreManager
from oarlock.server.discovery import with_members
from oarlock.server.http_router import HttpRouter
from oarlock.server.identity import bootstrap_of, warn_of_mismatch
from oarlock.server.import_etcd import import_from_etcd
from oarlock.server.kv import Store
from oarlock.server.metrics import CALL_BOUNDS, Metrics
from oarlock.server.operation_counters import InstrumentedStore
from oarlock.server.settings import Settings
from oarlock.server.startup_listener import StartupListener
from oarlock.server.value_parsers import Address
from oarlock.storage import DataDir, DiskStorage, Files, RealFiles, UnsyncedFiles
from oarlock.storage.dirty_marker import STORE_FILE
from oarlock.storage.write_back import WriteBack
from oarlock.transport import TcpTransport

_log = logging.getLogger("oarlock.server")
_Alarm: Any = rpc_pb2.AlarmType

DRAIN_SECONDS = 5.0
"""How long a shutdown waits for requests in flight."""
GRPC_OVERHEAD_BYTES = 512 * 1024
"""Allowance for gRPC overhead on top of the largest request; as in etcd."""
OPENING_NS = 60_000_000_000
"""Upper bound on the time to open a store, which may include shrinking a large one."""
REQUEST_SECONDS = 5.0
"""Base request timeout, to which two election timeouts are added, as in etcd."""
BACKLOG_SECONDS = 30.0
"""How much longer a write may take while a slow link between the members is making progress."""
VERSION = {
    "etcdserver": api.ETCD_VERSION,
    "etcdcluster": api.CLUSTER_VERSION,
    "storage": api.CLUSTER_VERSION,
}


class Server(Application, Services):
    """A running member of a cluster. Start it inside a running event loop.

    Args:
        settings: The member's settings, made by `oarlock.server.settings.load_settings`.
        files: The file system for log and snapshots. None: the real one.
    """

    def __init__(self, settings: Settings, files: Files | None = None) -> None:
        # An absolute path, so that `os.chdir` has no effect.
        self.settings = replace(settings, data_dir=settings.data_dir.absolute())
        self._files = files or (UnsyncedFiles() if settings.unsafe_no_fsync else RealFiles())
        self._store_manager = StoreManager()
        self._latencies: defaultdict[str, Histogram] = defaultdict(lambda: Histogram(CALL_BOUNDS))
        self._node: Node | None = None
        self._hub: api.WatchHub | None = None
        self._stopping = False
        self._began = time.monotonic()
        # Set by `start` and `open`.
        self._contexts: certificates.TlsContexts
        self._startup_listener: StartupListener
        self._directory: DataDir
        self._store: InstrumentedStore

    @property
    def node(self) -> Node:
        if self._node is None:
            raise UsageError("the server has not been started")
        return self._node

    @property
    def replica(self) -> Runtime:
        if self.node.runtime is None:
            raise UsageError("the server has not been started")
        return self.node.runtime

    @property
    def node_id(self) -> int:
        return self.replica.node_id

    @property
    def cluster_id(self) -> int:
        return self.replica.cluster_id

    # ---- Startup and shutdown

    async def start(self) -> None:
        """Recover, connect to the other members, and serve clients. Raises as `Node.start` does."""
        await asyncio.to_thread(import_from_etcd, self.settings)
        self.settings = settings = await with_members(self.settings)
        self._contexts = certificates.contexts(settings)
        if not DataDir.in_use_before(settings.data_dir):
            # Check before bootstrapping, or a second attempt with corrected flags would find an existing
            # cluster.
            for flag, addresses in settings.listening.items():
                await check_free(flag, addresses)
        environment = Environment(
            make_transport=self._make_transport,
            ssl_client=self._contexts.to_peers,
            files=self._files,
            # The event loop's clock without its caching, because leases depend on it.
            host=partial(Host, clock=time.monotonic),
            probes_disk=True,
            watches_former_peers=True,
        )
        self._node = node = Node(node_settings(settings), self, environment)
        if self._stopping:
            node.stop()
        self._startup_listener = StartupListener(node, VERSION, self._listen_while_waiting, settings)
        self._startup_listener.open()
        try:
            await node.start()
        finally:
            await self._startup_listener.close()

    async def recover(self, error: BaseException) -> bool:
        """Resume serving after a failure. Return False if the process must exit instead."""
        self._began = time.monotonic()
        try:
            return await self.node.recover(error) is not None
        finally:
            await self._startup_listener.close()

    def stop(self) -> None:
        """Make `start` and `recover` raise `Stopped` instead of waiting for other members or an operator."""
        self._stopping = True
        if self._node is not None:
            self._node.stop()

    async def close(self) -> None:
        """Transfer leadership, then shut down cleanly. Idempotent.

        Raises:
            StorageError: The log or the store could not be closed properly.
        """
        if self._node is None:
            return
        replica = self._node.runtime
        if replica is not None and replica.removed.done():
            # Allow time to respond to the removal request. Other requests in flight can no longer complete.
            await asyncio.sleep(self.settings.heartbeat_interval)
            await replica.close()
        try:
            await self._node.close()
        finally:
            await self._startup_listener.close()

    # ---- Called by the node

    async def _make_transport(
        self, cluster_id: int, member_id: int, on_round_trip: OnRoundTrip
    ) -> TcpTransport:
        settings = self.settings
        secure = [address for address in settings.listen_peer if address.tls]
        plain = [address for address in settings.listen_peer if not address.tls]
        transport = TcpTransport(
            cluster_id,
            member_id,
            listen=[place for address in secure for place in await resolve(address)],
            listen_plain=[place for address in plain for place in await resolve(address)],
            ssl_server=self._contexts.from_peers,
            ssl_client=self._contexts.to_peers,
            random=Random(),
            silence_max=settings.election_timeout,
            on_round_trip=on_round_trip,
        )
        transport.handshaker.announce_renewals(are_unlogged=settings.unlogged_renewals)
        return transport

    def abilities(self, machine: Machine) -> Abilities:
        return Abilities.of_plain(machine)

    def open(self, directory: DataDir | None, parts: AsyncExitStack) -> InstrumentedStore:
        if directory is None:
            raise UsageError("a server needs a data directory")
        self._hub = None
        mark = directory.mark_store()
        mark.note_crashes()
        mark.writing(OPENING_NS)
        self._directory, self._store = directory, self._store_manager.open(directory, InstrumentedStore.open)
        parts.callback(self._store.close)
        self._store.mark = mark
        mark.written()
        return self._store

    def services(self) -> Services:
        return self

    @override
    def is_watched(self) -> bool:
        return self._hub is None or self._hub.has_synced()

    def has_started(self, learner: Member) -> bool:
        return bool(learner.name)

    async def diagnose(self, error: BaseException) -> BaseException:
        return await self._store_manager.diagnose(error)

    async def serve(self, runtime: Runtime, parts: AsyncExitStack) -> None:
        settings, directory, store = self.settings, self._directory, self._store
        identity = DataDir.identity(directory.path, self._files)
        warn_of_mismatch(settings, runtime, "" if identity is None else identity.token)
        parts.callback(runtime.spawn(watch_pauses(runtime)).cancel)
        await self._serve_clients(store, runtime, parts)
        if not settings.unsafe_no_fsync:  # not earlier: repairing the store needs the services
            lost = partial(_lost_pages, directory, store)
            write_back = WriteBack(
                directory.kv_dir / STORE_FILE, lambda: store.applied_index, lost, lambda: store.applied_bytes
            )
            parts.callback(write_back.close)
        _log.info(
            "member %s (%x) of cluster %x is serving after %.2f s: clients %s, peers %s, data in %s",
            *(settings.name, runtime.node_id, runtime.cluster_id, time.monotonic() - self._began),
            ", ".join(address.url for address in settings.listen_client),
            ", ".join(address.url for address in settings.listen_peer),
            settings.data_dir,
        )

    # ---- Clients

    async def _serve_clients(self, store: InstrumentedStore, replica: Runtime, parts: AsyncExitStack) -> None:
        settings = self.settings
        connection = GrpcLimits(
            max_concurrent_streams=settings.max_concurrent_streams,
            keepalive_interval=settings.grpc_keepalive_interval,
            keepalive_timeout=settings.grpc_keepalive_timeout,
        )
        server = GrpcServer(
            limits=connection, max_message_bytes=settings.max_request_bytes + GRPC_OVERHEAD_BYTES
        )

        def alarms() -> tuple[AlarmStatus, ...]:
            """The active alarms.

            A member that has found its own data to be corrupt keeps reporting CORRUPT, even after an operator
            has disarmed the alarm.
            """
            own = (rpc_pb2.CORRUPT, replica.node_id)
            unlisted = corruption_check.corrupt and own not in store.alarms
            active = (*store.alarms, own) if unlisted else store.alarms
            return tuple(AlarmStatus(_Alarm.Name(kind), f"{member:x}") for kind, member in active)

        pages = StatusPages(replica, VERSION, alarms)
        self._hub = hub = api.WatchHub(store)
        metrics = Metrics(replica, store, server, hub, self._latencies, settings.quota_backend_bytes)
        gateway = api.Gateway(server) if settings.enable_grpc_gateway else pages
        server.http = HttpRouter(settings, gateway, metrics, pages)
        watching = asyncio.get_running_loop().create_task(catch_up(replica, settings.heartbeat_interval))
        parts.callback(watching.cancel)
        limits = service_limits(settings)
        auth = api.AuthSettings(
            tokens=settings.auth_token,
            token_seconds=settings.auth_token_ttl,
            password_cost=settings.bcrypt_cost,
        )
        check = self._store_manager.watch(store, replica, limits.timeout)
        corruption_check = api.CorruptionCheck(
            store, replica, limits.corrupt_check_seconds, limits.timeout, check.handler.differs
        )
        disk = cast(DiskStorage, cast(MemberInstance, self.node.instance).storage)
        background = api.register_services(
            server, store, replica, limits, auth, disk, hub, corruption_check, check
        )
        server.time_calls(lambda method, seconds: self._latencies[method].add(seconds))
        parts.callback(replica.spawn(background()).cancel)
        if settings.initial_corrupt_check:
            await corruption_check.check_initially()
        await self._startup_listener.close()
        parts.callback(self._startup_listener.open)
        parts.push_async_callback(server.close, DRAIN_SECONDS)
        await self._listen("listen-client-urls", settings.listen_client, server)
        if settings.listen_metrics:
            monitored = GrpcServer()  # HTTP only
            monitored.http = HttpRouter(settings, None, metrics, pages)
            parts.push_async_callback(monitored.close, DRAIN_SECONDS)
            await self._listen("listen-metrics-urls", settings.listen_metrics, monitored)

    async def _listen_while_waiting(self, clients: GrpcServer, monitored: GrpcServer) -> None:
        await self._listen("listen-client-urls", self.settings.listen_client, clients)
        await self._listen("listen-metrics-urls", self.settings.listen_metrics, monitored)

    async def _listen(self, flag: str, addresses: Sequence[Address], server: GrpcServer) -> None:
        # --trusted-ca-file alone does not authenticate users, as in etcd.
        identify = self.settings.client_tls.client_cert_auth
        for address in addresses:
            context = self._contexts.clients if address.tls else None
            for host, port in await resolve(address):
                await listen(flag, [address], server.listen(host, port, ssl=context, identify=identify))


def node_settings(settings: Settings) -> NodeSettings:
    """The settings of a server's `Node`."""
    limits = RuntimeLimits()
    batch_bytes_max = max(limits.batch_bytes_max, settings.max_request_bytes + GRPC_OVERHEAD_BYTES)
    is_on_loopback = all(is_loopback(each.host) for each in settings.listen_peer)
    return NodeSettings(
        name=settings.name,
        peer_urls=settings.advertise_peer_urls,
        data_dir=settings.data_dir,
        bootstrap=bootstrap_of(settings),
        join=settings.join,
        token="" if settings.join else settings.initial_cluster_token,
        config=Config(
            id=1,
            election_timeout=settings.election_timeout,
            heartbeat_interval=settings.heartbeat_interval,
            commit_delay=COMMIT_DELAY,
            clock_interval=SERVER_CLOCK_INTERVAL,
            spare_interval=SPARE_INTERVAL,
            unwatched_interval=UNWATCHED_INTERVAL,
            early_bytes_max=EARLY_BYTES_MAX,
            lease_reads=settings.lease_reads,
            strict_reconfiguration=settings.strict_reconfig_check,
        ),
        own=MemberAttributes(
            name=settings.name, client_urls=settings.advertise_client_urls, priority=settings.member_priority
        ),
        policy=snapshot_policy(settings.snapshot_count),
        limits=replace(limits, batch_bytes_max=batch_bytes_max),
        refuse_when_full=True,
        backlog_seconds=BACKLOG_SECONDS,
        skip_bootstrap_check=settings.unsafe_skip_bootstrap_check,
        auto_replace=settings.auto_replace,
        force_new_cluster=settings.force_new_cluster,
        is_local=is_on_loopback and not settings.peer_tls.trusted_ca_file,
    )


def service_limits(settings: Settings) -> api.Limits:
    """The limits of the etcd services.

    Limits that have no flag are derived from the election timeout, as in etcd.
    """
    return api.Limits(
        request_bytes=settings.max_request_bytes,
        txn_operations=settings.max_txn_ops,
        quota_bytes=settings.quota_backend_bytes,
        timeout=REQUEST_SECONDS + 2 * settings.election_timeout,
        lease_ttl_min=math.ceil(1.5 * settings.election_timeout),
        unlogged_renewals=settings.unlogged_renewals,
        learners_max=settings.max_learners,
        keep_seconds=settings.keep_seconds,
        keep_revisions=settings.keep_revisions,
        corrupt_check_seconds=settings.corrupt_check_time,
        leaderless=3 * settings.election_timeout,
        progress_interval=settings.watch_progress_notify_interval,
    )


def snapshot_policy(entries: int) -> SnapshotPolicy:
    """The policy for `--snapshot-count`, which also limits the entries kept after a snapshot."""
    usual = SnapshotPolicy(entries=entries)
    return replace(usual, trailing_entries=min(usual.trailing_entries, entries))


def _lost_pages(data_dir: DataDir, store: Store, error: OSError) -> None:
    """Schedule a rebuild of the store after a writeback error: the kernel may drop the dirty pages."""
    data_dir.doubt_store(f"{type(error).__name__}: {error}")
    store.report_damage(error)
