"""Creates and starts the parts of a `Replica`: data directory, log, snapshots, transport and runtime.

`oarlock.server.server` does the same for `oarlock serve`.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec

from oarlock.errors import LOST_DATA, DataDirError, DataLost, UsageError
from oarlock.host.clock import monotonic
from oarlock.library.handover import when_released
from oarlock.library.identity import Origin, identify
from oarlock.library.monitoring import watch
from oarlock.library.replica_check import ReplicaCheck
from oarlock.machine import Machine, MachineAdapter
from oarlock.raft import Config
from oarlock.runtime import (
    Host,
    LogStorage,
    OwnEntry,
    Runtime,
    RuntimeLimits,
    SnapshotPolicy,
    SnapshotStorage,
)
from oarlock.storage import (
    DataDir,
    DiskSnapshots,
    DiskSpace,
    DiskStorage,
    Incarnations,
    MemorySnapshots,
    MemoryStorage,
    RealFiles,
)
from oarlock.storage.lost_data import PeersFile, give_up, mark_as_lost
from oarlock.tls import Certificates, client_context, server_context
from oarlock.transport import Address, Founding, TcpTransport
from oarlock.transport.identity import Identity
from oarlock.transport.succession import Successions

_GROUP = 1


class Assembly(msgspec.Struct, frozen=True, kw_only=True):
    """Creates and starts the parts of one `Replica` from its settings.

    Raises:
        UsageError: An address is an https URL, but there is no certificate.
    """

    origin: Origin
    data_dir: Path | None
    """None: keep everything in memory."""
    address: Address
    """The address to listen on for the other members."""
    monitor: Address | None
    """Where to serve the pages for monitoring."""
    certificates: Certificates
    config: Config
    """The core's settings. The `id` is ignored, because the member's ID is determined later."""
    own: OwnEntry
    policy: SnapshotPolicy | None
    limits: RuntimeLimits
    skip_founding_check: bool

    def __post_init__(self) -> None:
        for address in (self.address, self.monitor):
            if address is not None and address.tls and not self.certificates.cert_file:
                raise UsageError(
                    f"listening on {address} needs tls=oarlock.Certificates(cert_file=…, key_file=…)"
                )

    async def start(self, machine: Machine, parts: AsyncExitStack) -> Runtime:
        """Recover the stored state, and take part in the cluster.

        Args:
            parts: Receives a callback for each part that has to be closed in the end.

        Raises:
            UsageError, StorageError: See `Replica.start`.
        """
        return await when_released(self.data_dir, lambda: self._start(machine, parts))

    async def _start(self, machine: Machine, parts: AsyncExitStack) -> Runtime:
        while True:
            try:
                async with AsyncExitStack() as opened:
                    runtime = await self._open(machine, opened)
                    parts.push_async_exit(opened.pop_all())
                    return runtime
            except LOST_DATA as error:
                others = () if self.data_dir is None else self.origin.other_members(self.data_dir, error)
                if self.data_dir is None or not give_up(self.data_dir, error, others):
                    raise
                if machine.applied_index:
                    raise DataLost(
                        f"{error}. Start this member again, with a new state machine: it then returns to its "
                        "cluster, and gets the data from the others"
                    ) from error

    async def _open(self, machine: Machine, parts: AsyncExitStack) -> Runtime:
        ssl_client = client_context(self.certificates)
        identity = await identify(self.origin, self.data_dir, ssl_client)
        directory = self._open_directory(identity, parts)
        incarnations = Incarnations(directory, identity.fellow_founders)
        log, snapshots = self._open_storage(directory, parts)
        transport = TcpTransport(
            identity.cluster_id,
            identity.member_id,
            listen=[(self.address.host, self.address.port)],
            random=random.Random(),
            silence_max=self.config.election_timeout,
            on_round_trip=lambda peer, seconds: runtime.observations.round_trip(peer, seconds),
            ssl_server=server_context(self.certificates) if self.address.tls else None,
            ssl_client=ssl_client,
        )
        parts.push_async_callback(transport.close)
        transport.introductions.share_memories(_GROUP)
        founding = Founding(
            incarnations, transport, patience=self.config.election_timeout, skip=self.skip_founding_check
        )
        await transport.start()
        runtime = Runtime(
            machine,
            config=msgspec.structs.replace(self.config, id=identity.member_id),
            initial=identity.founding,
            storage=log,
            snapshots=snapshots,
            transport=transport,
            peers=identity.peers,
            own=self.own,
            policy=self.policy,
            group=_GROUP,
            host=Host(clock=monotonic),
            limits=self.limits,
            founding=founding,
        )
        runtime.cluster_id = identity.cluster_id
        parts.push_async_callback(runtime.close, hand_over=True)
        await runtime.start()
        self._check_identity(identity, runtime)
        if self.origin.join and not identity.peers and not runtime.configuration.voters:
            # It crashed after it got its identity but before it had a log, so it does not know the others.
            invited = await self.origin.ask_to_join(ssl_client, identity.member_id)
            transport.set_members(_GROUP, invited.peers)
        successions = Successions(identity.cluster_id, runtime)
        parts.push_async_callback(successions.close)
        transport.answer_joins(successions.answer)
        if directory is not None:
            self._follow(runtime, directory)
        if isinstance(machine, MachineAdapter):
            comparing = asyncio.get_running_loop().create_task(ReplicaCheck(runtime, machine).run())
            parts.callback(comparing.cancel)
        await watch(runtime, self.monitor, self.certificates, parts)
        return runtime

    def _follow(self, runtime: Runtime, directory: DataDir) -> None:
        """Store what this member needs if it loses its data, or is found to have lost them."""
        peers = PeersFile(directory.path, runtime.node_id)
        runtime.configuration_observers.append(peers.update)
        peers.update(runtime.configuration)

        def failed(future: asyncio.Future[BaseException]) -> None:
            if not future.cancelled() and isinstance(future.result(), DataLost):
                mark_as_lost(directory.path, future.result())

        runtime.failed.add_done_callback(failed)

    def _open_directory(self, identity: Identity, parts: AsyncExitStack) -> DataDir | None:
        if self.data_dir is None:
            return None
        try:
            directory = DataDir.open(
                self.data_dir, cluster_id=identity.cluster_id, member_id=identity.member_id
            )
        except DataDirError as error:
            if isinstance(error.__cause__, BlockingIOError):
                advice = "to let several processes use one member, give each of them shared=True"
                raise DataDirError(f"{error}; {advice}") from None
            raise
        parts.push(lambda kind, error, traceback: directory.close(clean=error is None))
        return directory

    def _open_storage(
        self, directory: DataDir | None, parts: AsyncExitStack
    ) -> tuple[LogStorage, SnapshotStorage]:
        if directory is None:
            return MemoryStorage(), MemorySnapshots()
        space = DiskSpace(RealFiles(), directory.snapshots_dir)
        snapshots = DiskSnapshots(directory.snapshots_dir, space=space)
        parts.callback(snapshots.close)
        newest = snapshots.newest_index()
        return DiskStorage(directory.wal_dir, snapshot_index=newest, space=space), snapshots

    def _check_identity(self, identity: Identity, runtime: Runtime) -> None:
        """Raise `DataDirError` if the data directory belongs to another member."""
        member = runtime.configuration.member(identity.member_id)
        if member is not None and member.name and member.name != self.origin.name:
            raise DataDirError(
                f"{self.data_dir}: belongs to member {member.name!r}, not to {self.origin.name!r}: "
                "give this member its own data directory, or the name with which it was created"
            )
        foreign = self.origin.founders and identity.cluster_id != self.origin.founded_cluster
        invited = identity.peers != self.origin.founders  # for example by a cluster that replaced the old one
        if foreign and not invited and not runtime.raft.log.last_index:
            raise DataDirError(
                f"{self.data_dir}: belongs to cluster {identity.cluster_id:x}, which has other founding "
                "members or another token, and its log is empty: give this member its own data directory, or "
                "the initial_cluster and token with which it was created"
            )
