"""Assembles a member: opens its parts from the bottom up, and closes them from the top down.

::

    identity → data directory (lock) → log, snapshots → peers' connections → store → replica → etcd services
    → clients' port

If a part cannot be opened, those that were opened before it are closed again.

During a shutdown, a leader first hands over its leadership. It still serves clients meanwhile, and forwards
their requests to the new leader. Then the member accepts no new requests, answers the pending ones, closes
the log and the store, and records in the data directory that it was closed cleanly.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from msgspec.structs import replace

from oarlock import etcd, grpc
from oarlock.errors import LOST_DATA, DataDirError, DataLost, DiskFull, StorageError, UsageError
from oarlock.etcd_pb import rpc_pb2
from oarlock.kv import Store
from oarlock.kv.errors import StoreDamaged
from oarlock.monitoring.health import catch_up
from oarlock.monitoring.pages import StatusPages
from oarlock.raft import Config
from oarlock.runtime import (
    COMMIT_DELAY,
    EARLY_BYTES_MAX,
    SPARE_INTERVAL,
    Host,
    OwnEntry,
    RuntimeLimits,
    SnapshotPolicy,
)
from oarlock.runtime.status import AlarmStatus
from oarlock.server import certificates
from oarlock.server.addresses import check_free, listen, places_of
from oarlock.server.discovery import with_members
from oarlock.server.forcing import force_new_cluster, remember_flag
from oarlock.server.http_router import HttpRouter
from oarlock.server.identity import identify, join, other_members, warn_of_others
from oarlock.server.latencies import Latencies
from oarlock.server.metrics import Metrics
from oarlock.server.operations import CountedStore
from oarlock.server.replica import MemberReplica
from oarlock.server.settings import Settings
from oarlock.server.values import Address
from oarlock.storage import (
    DataDir,
    DiskSnapshots,
    DiskSpace,
    DiskStorage,
    Incarnations,
    RealFiles,
    UnsyncedFiles,
)
from oarlock.storage.files import Files
from oarlock.storage.lost_data import PeersFile, give_up, lost_data, mark_as_lost
from oarlock.storage.store_mark import STORE_FILE
from oarlock.storage.write_back import WriteBack
from oarlock.transport import Founding, TcpTransport
from oarlock.transport.identity import Identity
from oarlock.transport.succession import STARTING, Successions
from oarlock.wire.handshake import Invitation, Join, Refusal

log = logging.getLogger("oarlock.server")
_Alarm: Any = rpc_pb2.AlarmType

GROUP = 1
"""The ID of the only Raft group of a server."""
DRAIN_SECONDS = 5.0
"""How long a member that shuts down waits for pending requests."""
GRPC_OVERHEAD_BYTES = 512 * 1024
"""How much larger a message may be than the largest request, the same as in etcd."""
OPENING_NS = 60_000_000_000
"""How long opening a store may take, because a large one may be shrunk then."""
REQUEST_SECONDS = 5.0
"""Time limit of a request, to which two election timeouts are added, as in etcd."""


class Server:
    """A running member of a cluster. Start it inside a running event loop.

    Args:
        settings: The member's settings, made by `oarlock.server.settings.load_settings`.
        files: The file system for log and snapshots. None: the real one.
        after: The error for which this member went out of service before, in this process.

    Attributes:
        identity: The member's ID and its cluster's ID. None until `start` has found them out: a new member
            may have to ask the cluster for them.
    """

    def __init__(
        self, settings: Settings, files: Files | None = None, after: StorageError | None = None
    ) -> None:
        # An absolute path, so that `os.chdir` has no effect.
        self.settings = replace(settings, data_dir=settings.data_dir.absolute())
        self._files = UnsyncedFiles() if files is None and settings.unsafe_no_fsync else files
        self._after = after
        self._healing: etcd.Healing | None = None
        self._opened = AsyncExitStack()
        self.identity: Identity | None = None
        self._contexts: certificates.Contexts
        self._replica: MemberReplica | None = None
        self._successions: Successions | None = None
        self._latencies = Latencies()
        self._stopping = False

    @property
    def replica(self) -> MemberReplica:
        if self._replica is None:
            raise UsageError("the server has not been started")
        return self._replica

    @property
    def node_id(self) -> int:
        return self.replica.node_id

    @property
    def cluster_id(self) -> int:
        return self.replica.cluster_id

    async def start(self) -> None:
        """Recover, connect to the other members, and serve clients.

        Raises:
            UsageError: An address cannot be listened on, or the cluster to join does not know this server.
            StorageError: The data directory or its contents cannot be used. If only data are lost, the member
                returns to its cluster as a new one, unless it knows no other member.
        """
        while True:
            try:
                return await self._open()
            except BaseException as error:
                await self._opened.__aexit__(type(error), error, error.__traceback__)
                if not self.survives(error):
                    raise
            self._opened = AsyncExitStack()
            self.identity = self._healing = None

    def survives(self, error: BaseException) -> bool:
        """Return whether the member can start again after this error, with a new store or as a new member."""
        if not isinstance(error, (*LOST_DATA, StoreDamaged)):
            return False
        before = self._after if self._healing is None else self._healing.after
        self._after = error
        if isinstance(error, StoreDamaged) and not isinstance(before, StoreDamaged):
            log.error("%s. This member rebuilds its store from its snapshot and log", error)
            return True
        return give_up(self.settings.data_dir, error, other_members(self.settings, error))

    async def _open(self) -> None:
        began = time.monotonic()
        refuse_data_of_etcd(self.settings.data_dir)
        self.settings = settings = await with_members(self.settings)
        self._contexts = contexts = certificates.contexts(settings)
        if settings.force_new_cluster:
            await asyncio.to_thread(force_new_cluster, settings.data_dir)
        if lost_data(settings.data_dir) is None and DataDir.identity(settings.data_dir) is None:
            # Before a cluster is founded: otherwise a second attempt with corrected flags would find one.
            for flag, addresses in settings.listening.items():
                await check_free(flag, addresses)
        self.identity = identity = await identify(settings, contexts.to_peers)
        data_dir = DataDir.open(
            settings.data_dir,
            cluster_id=identity.cluster_id,
            member_id=identity.member_id,
            token="" if settings.join else settings.initial_cluster_token,
            files=self._files,
        )
        self._opened.push(self._leave(data_dir))
        remember_flag(data_dir, settings.force_new_cluster)
        secure = [address for address in settings.listen_peer if address.tls]
        plain = [address for address in settings.listen_peer if not address.tls]
        transport = TcpTransport(
            identity.cluster_id,
            identity.member_id,
            listen=[place for address in secure for place in await places_of(address)],
            listen_plain=[place for address in plain for place in await places_of(address)],
            ssl_server=contexts.from_peers,
            ssl_client=contexts.to_peers,
            random=Random(),
            silence_max=settings.election_timeout,
            on_round_trip=lambda peer, seconds: replica.observations.round_trip(peer, seconds),
        )
        transport.answer_joins(self._answer_join)
        transport.introductions.share_memories(GROUP)
        transport.introductions.unlogged_renewals = settings.unlogged_renewals
        founding = Founding(
            Incarnations(data_dir, identity.fellow_founders),
            transport,
            patience=settings.election_timeout,
            skip=settings.unsafe_skip_founding_check,
        )
        await listen("listen-peer-urls", settings.listen_peer, transport.start())
        self._opened.push_async_callback(transport.close)
        store = open_store(data_dir)
        self._opened.callback(store.close)
        space = DiskSpace(self._files or RealFiles(), data_dir.snapshots_dir)
        snapshots = DiskSnapshots(data_dir.snapshots_dir, files=self._files, space=space)
        self._opened.callback(snapshots.close)
        storage = DiskStorage(
            data_dir.wal_dir,
            durable_index=store.applied_index,
            snapshot_index=snapshots.newest_index(),
            space=space,
            files=self._files,
        )
        replica = self._make_replica(identity, store, storage, snapshots, transport, founding)
        self._opened.push_async_callback(replica.close)
        replica.failed.add_done_callback(partial(_doubt_store, data_dir))
        had_data = store.applied_index > 0
        await replica.start()
        # Data on the disk may have been damaged since they were written. `StoreCheck` compares them.
        replica.doubt_state(had_data or self._after is not None)
        self._replica = replica
        self._successions = Successions(identity.cluster_id, replica, lambda learner: bool(learner.name))
        self._opened.push_async_callback(self._successions.close)
        peers = PeersFile(settings.data_dir, identity.member_id)
        replica.configuration_observers.append(peers.update)
        peers.update(replica.configuration)
        warn_of_others(settings, identity, replica.configuration)
        if settings.join and not identity.peers and not replica.configuration.voters:
            # It crashed after it got its identity but before it had a log, so it does not know the others.
            transport.set_members(GROUP, (await join(settings, contexts.to_peers, identity.member_id)).peers)
        await self._serve_clients(store, storage, replica)
        if not settings.unsafe_no_fsync:  # only now can the member heal its store
            lost = partial(_lost_pages, data_dir, store)
            write_back = WriteBack(data_dir.kv_dir / STORE_FILE, lambda: store.applied_index, lost)
            self._opened.callback(write_back.close)
        log.info(
            "member %s (%x) of cluster %x is serving after %.2f s: clients %s, peers %s, data in %s",
            *(settings.name, self.node_id, self.cluster_id, time.monotonic() - began),
            ", ".join(address.url for address in settings.listen_client),
            ", ".join(address.url for address in settings.listen_peer),
            settings.data_dir,
        )

    def _make_replica(
        self,
        identity: Identity,
        store: Store,
        storage: DiskStorage,
        snapshots: DiskSnapshots,
        transport: TcpTransport,
        founding: Founding,
    ) -> MemberReplica:
        settings = self.settings
        limits = RuntimeLimits()
        batch_bytes_max = max(limits.batch_bytes_max, settings.max_request_bytes + GRPC_OVERHEAD_BYTES)
        replica = MemberReplica(
            store,
            config=Config(
                id=identity.member_id,
                election_timeout=settings.election_timeout,
                heartbeat_interval=settings.heartbeat_interval,
                commit_delay=COMMIT_DELAY,
                spare_interval=SPARE_INTERVAL,
                early_bytes_max=EARLY_BYTES_MAX,
                lease_reads=settings.lease_reads,
                strict_reconfiguration=settings.strict_reconfig_check,
            ),
            initial=identity.founding,
            peers=identity.peers,
            own=OwnEntry(
                name=settings.name,
                client_urls=settings.advertise_client_urls,
                priority=settings.member_priority,
            ),
            storage=storage,
            snapshots=snapshots,
            policy=snapshot_policy(settings.snapshot_count),
            transport=transport,
            group=GROUP,
            # The event loop's clock, but read each time: leases depend on it.
            host=Host(clock=time.monotonic),
            limits=replace(limits, batch_bytes_max=batch_bytes_max),
            founding=founding,
        )
        replica.cluster_id = identity.cluster_id
        return replica

    def _answer_join(self, join: Join) -> Invitation | Refusal:
        """Answer a server that asks to join the cluster."""
        return STARTING if self._successions is None else self._successions.answer(join)

    async def _serve_clients(self, store: CountedStore, storage: DiskStorage, replica: MemberReplica) -> None:
        settings = self.settings
        connection = grpc.Limits(
            max_concurrent_streams=settings.max_concurrent_streams,
            keepalive_interval=settings.grpc_keepalive_interval,
            keepalive_timeout=settings.grpc_keepalive_timeout,
        )
        server = grpc.Server(
            limits=connection, max_message_bytes=settings.max_request_bytes + GRPC_OVERHEAD_BYTES
        )

        def alarms() -> tuple[AlarmStatus, ...]:
            """The active alarms. A member that found its data corrupt reports that even after a disarm."""
            own = (rpc_pb2.CORRUPT, replica.node_id)
            unlisted = comparison.corrupt and own not in store.alarms
            active = (*store.alarms, own) if unlisted else store.alarms
            return tuple(AlarmStatus(_Alarm.Name(kind), f"{member:x}") for kind, member in active)

        version = {
            "etcdserver": etcd.ETCD_VERSION,
            "etcdcluster": etcd.CLUSTER_VERSION,
            "storage": etcd.CLUSTER_VERSION,
        }
        pages = StatusPages(replica, version, alarms)
        hub = etcd.Hub(store)
        metrics = Metrics(replica, store, server, hub, self._latencies, settings.quota_backend_bytes)
        gateway = etcd.Gateway(server) if settings.enable_grpc_gateway else pages
        server.http = HttpRouter(gateway, metrics, pages, settings.cors, settings.host_whitelist)
        watching = asyncio.get_running_loop().create_task(catch_up(replica, settings.heartbeat_interval))
        self._opened.callback(watching.cancel)
        limits = service_limits(settings)
        auth = etcd.AuthSettings(
            tokens=settings.auth_token,
            token_seconds=settings.auth_token_ttl,
            password_cost=settings.bcrypt_cost,
        )
        comparison = etcd.Comparison(store, replica, limits.compare_seconds, limits.timeout)
        healing = etcd.Healing(store, replica, replica.leave, after=self._after, timeout=limits.timeout)
        self._healing = healing
        comparison.heal = healing.differs
        loop = asyncio.get_running_loop()

        def damaged(error: Exception) -> None:
            loop.call_soon_threadsafe(healing.damaged, error)

        store.on_damage = damaged
        check = etcd.StoreCheck(store, replica, replica, healing)
        upkeep = etcd.register_services(server, store, replica, limits, auth, storage, hub, comparison, check)
        server.time_calls(self._latencies.add_call)
        self._opened.callback(replica.run_beside(upkeep()).cancel)
        if settings.compare_first:
            await comparison.check_first()
        await self._listen("listen-client-urls", settings.listen_client, server)
        if settings.listen_metrics:
            monitored = grpc.Server()  # without any method
            monitored.http = HttpRouter(pages, metrics, pages, ())
            await self._listen("listen-metrics-urls", settings.listen_metrics, monitored)

    async def _listen(self, flag: str, addresses: Sequence[Address], server: grpc.Server) -> None:
        self._opened.push_async_callback(server.close, DRAIN_SECONDS)
        # --trusted-ca-file alone does not identify users, as in etcd.
        identify = self.settings.client_tls.client_cert_auth
        for address in addresses:
            context = self._contexts.clients if address.tls else None
            for host, port in await places_of(address):
                await listen(flag, [address], server.listen(host, port, ssl=context, identify=identify))

    async def close(self) -> None:
        """Hand over leadership, then shut down cleanly. Idempotent.

        Raises:
            StorageError: The log or the store could not be closed properly.
        """
        first, self._stopping = not self._stopping, True
        if first and self._replica is not None and not self._replica.failed.done():
            await self._take_leave(self._replica)
        await self._opened.aclose()

    async def _take_leave(self, replica: MemberReplica) -> None:
        if replica.removed.done():
            # Leave time to answer the request for the removal. Other pending requests would wait in vain.
            await asyncio.sleep(self.settings.heartbeat_interval)
            await replica.close()
        elif successor := await replica.hand_over():
            log.info("handed leadership over to %x", successor)

    def _leave(self, data_dir: DataDir) -> Callable[..., None]:
        """The last step of a shutdown: mark the directory as clean only if every step before succeeded."""

        def leave(problem: type[BaseException] | None, error: BaseException | None, *_: object) -> None:
            if error is not None:
                doubt_store(data_dir, error)
            data_dir.close(clean=problem is None and self._stopping)

        return leave


def refuse_data_of_etcd(directory: Path) -> None:
    """Raise `DataDirError` for a data directory of etcd, where a member would serve an empty store."""
    parts = [directory / "member" / name for name in ("snap", "wal")]
    if any(part.is_dir() for part in parts) and DataDir.identity(directory) is None:
        raise DataDirError(
            f"{directory}: this is a data directory of etcd, which Oarlock cannot read. Give this member "
            "another --data-dir, and create that from etcd's data with `oarlock snapshot restore "
            f"{directory / 'member' / 'snap' / 'db'}` (docs/guide/space.md#coming-from-etcd)"
        )


def service_limits(settings: Settings) -> etcd.Limits:
    """The limits of the etcd services. Those without a flag depend on the election timeout, as in etcd."""
    return etcd.Limits(
        request_bytes=settings.max_request_bytes,
        txn_operations=settings.max_txn_ops,
        quota_bytes=settings.quota_backend_bytes,
        timeout=REQUEST_SECONDS + 2 * settings.election_timeout,
        lease_ttl_min=math.ceil(1.5 * settings.election_timeout),
        unlogged_renewals=settings.unlogged_renewals,
        learners_max=settings.max_learners,
        keep_seconds=settings.keep_seconds,
        keep_revisions=settings.keep_revisions,
        compare_seconds=settings.corrupt_check_time,
        leaderless=3 * settings.election_timeout,
        progress_interval=settings.watch_progress_notify_interval,
    )


def snapshot_policy(entries: int) -> SnapshotPolicy:
    """The policy for `--snapshot-count`, which also limits the old entries that stay in the log."""
    usual = SnapshotPolicy(entries=entries)
    return replace(usual, trailing_entries=min(usual.trailing_entries, entries))


def _doubt_store(data_dir: DataDir, failed: asyncio.Future[BaseException]) -> None:
    if not failed.cancelled():
        error = failed.result()
        doubt_store(data_dir, error)
        if isinstance(error, DataLost):
            mark_as_lost(data_dir.path, error)


def _lost_pages(data_dir: DataDir, store: Store, error: OSError) -> None:
    """Have the store rebuilt, now or at the next start: the system may drop what the disk did not take."""
    doubt_store(data_dir, error)
    store.on_damage(error)


def doubt_store(data_dir: DataDir, error: BaseException) -> None:
    """Mark the store as suspect if it may have caused a fatal error, which each start would repeat."""
    if isinstance(error, Exception) and not isinstance(error, DiskFull | UsageError):
        data_dir.doubt_store(f"{type(error).__name__}: {error}")


def open_store(data_dir: DataDir) -> CountedStore:
    """Open the key-value store. If it cannot be read, it is deleted and rebuilt from the log."""
    mark = data_dir.mark_store()
    mark.note_crashes()
    mark.writing(OPENING_NS)
    try:
        store = CountedStore.open(data_dir.kv_dir)
    except DataDirError as error:
        log.warning("%s; rebuilding it from the log", error)
        CountedStore.destroy(data_dir.kv_dir)
        store = CountedStore.open(data_dir.kv_dir)
    store.mark = mark
    mark.written()
    return store
