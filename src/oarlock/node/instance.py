"""Opens a member's components in dependency order, and closes them in reverse.

The components are opened in this order: data directory lock, history ID, transport, state machine, snapshots
and log, runtime, background tasks.
"""

import asyncio
import logging
from collections.abc import Collection
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol, override

from msgspec.structs import astuple, replace

from oarlock.errors import RequestError, StorageError
from oarlock.machine.ports import Machine
from oarlock.node import quarantine, rules
from oarlock.node.background_files import BackgroundFiles
from oarlock.node.disk_probe import start_probing
from oarlock.node.force_new_cluster import remember_flag
from oarlock.node.former_peers import FormerPeers, read_former_peers
from oarlock.node.healing import Healer
from oarlock.node.history import (
    HISTORY,
    LANDMARKS,
    HistoryTracker,
    check_log_belongs,
    id_of_log,
    logged_id,
    read_history,
    write_history,
)
from oarlock.node.locator import Locator
from oarlock.node.ports import GROUP, Application, Environment, NodeSettings, NodeTransport
from oarlock.node.replacement import JoinHandler
from oarlock.node.self_adding import VOTER, SelfPromotion, VoterFile, has_added_itself, was_voter
from oarlock.node.suspect_data import PEERS, stored_peers
from oarlock.node.vetting import Vetting
from oarlock.raft import Configuration, Index, Member, NodeId, Role, Term
from oarlock.raft.types import Change
from oarlock.runtime.addresses import settle
from oarlock.runtime.owner import Owner
from oarlock.runtime.ports import LogStorage, SnapshotStorage
from oarlock.runtime.replacement import is_lost_voter
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step
from oarlock.runtime.status import Status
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
from oarlock.storage.datadir import PeersFileContent, unusable
from oarlock.storage.files import DirectoryReplaced
from oarlock.wire.handshake import History, JoinResponse, Origin

_log = logging.getLogger("oarlock.node")

SWEEP_SECONDS = 2.0
"""How often to check whether quarantined data has been deleted or is no longer needed."""
MOUNT_SECONDS = 1.0
"""How often to check whether a volume has been mounted over the data directory."""


class MemberIds(NamedTuple):
    """A member's ID and its cluster's ID; both 0 while they are not known."""

    cluster_id: int = 0
    member_id: NodeId = 0


class LifeCycle(Protocol):
    """What a `MemberInstance` asks of the `Node` that has opened it."""

    def hold(self, reason: str) -> bool:
        """See `VettedMember.hold`."""

    def on_admitted(self) -> None:
        """See `VettedMember.on_admitted`."""

    def describe(self, status: Status) -> Status:
        """See `Owner.describe`."""


class MemberInstance(Owner):
    """The components of a running member, and the owner of its runtime.

    A new instance is created whenever the member is reopened or gets a new ID.

    Args:
        quarantines: the directories of quarantined old data in the data directory. The instance keeps this
            dictionary up to date.
        incarnations: those of an earlier instance that had no disk, if this one continues its bootstrap.

    Attributes:
        parts: an exit stack that closes all opened components, even if `open` has failed.
        machine: the state machine; None until it is open.
        locator: set by `open` if the member takes part in surveys.
        incarnations, history, transport, vetting, storage, runtime, joins: set by `open`.
    """

    def __init__(
        self,
        life_cycle: LifeCycle,
        application: Application,
        settings: NodeSettings,
        environment: Environment,
        identity: MemberIds,
        quarantines: dict[Path, quarantine.QuarantineRecord],
        incarnations: Incarnations | None = None,
    ) -> None:
        self.incarnations = incarnations
        self.parts = AsyncExitStack()
        self.machine: Machine | None = None
        self.locator: Locator | None = None
        self.history: HistoryTracker
        self.transport: NodeTransport
        self.vetting: Vetting
        self.storage: LogStorage
        self.runtime: Runtime
        self.joins: JoinHandler
        self._life_cycle = life_cycle
        self._application = application
        self._settings = settings
        self._environment = environment
        self._files = environment.files
        self._identity = identity
        self._quarantines = quarantines
        self._background: BackgroundFiles
        self._healer: Healer | None = None
        self._promotion: SelfPromotion | None = None
        self._is_new = False
        """Whether this start creates the log of an initial member."""

    async def open(self, plan: rules.Plan, join_response: JoinResponse | None) -> None:
        """Open everything except the application's services. Raises like `Runtime.start`.

        Args:
            join_response: the join response, if the member has just received its ID.
            plan: see `Vetting`.
        """
        settings, environment, parts = self._settings, self._environment, self.parts
        application, (cluster_id, member_id) = self._application, self._identity
        directory = self._open_directory()
        stored = self._stored_history(directory)
        initial = self._initial_configuration(stored)
        others = () if initial is None else [voter for voter in initial.voters if voter != member_id]
        if settings.bootstrap is not None and settings.bootstrap.is_agreed:
            others = ()
        incarnations = self.incarnations or Incarnations(directory, others, environment.random)
        self.incarnations = incarnations
        self._is_new = is_new = initial is not None and (directory is None or not directory.has_log())
        history = stored or self._new_history(join_response, incarnations, is_new)
        known = incarnations.known(member_id) | dict(history.incarnations)
        self.history = self._track_history(
            directory, rules.with_incarnations(history, member_id, known), stored
        )
        parts.callback(self.history.close)

        self.transport = transport = await environment.make_transport(
            cluster_id, member_id, lambda peer, seconds: self.runtime.observations.round_trip(peer, seconds)
        )
        transport.handshaker.announce_process(environment.random.getrandbits(64))
        self.vetting = Vetting(
            incarnations,
            transport,
            self.history,
            self,
            patience=settings.config.election_timeout,
            skip=settings.skip_bootstrap_check,
            peer_urls=settings.peer_urls,
            bootstraps=is_new,
            plan=plan,
        )
        # Inbound peers are dialed back before the log is loaded, and need our address if the log lacks it.
        itself = Member(member_id, "", settings.peer_urls)
        transport.set_members(GROUP, [itself])
        parts.push_async_callback(transport.close)
        await transport.start()
        self.machine = application.open(directory, parts)
        self.storage, snapshots = self._open_storage(directory, self.machine)
        peers = None if directory is None else stored_peers(directory.path, self._files)
        former_peers = self._stored_former_peers(directory)
        settled = None if peers is None or join_response else peers.settled
        self.services = application.services()
        self.cluster_id, self.parent_history_id = cluster_id, history.parent[1]
        self.was_bootstrapped = bool(history.id) or history.origin in (Origin.RESTORE, Origin.RECOVERY)
        self.runtime = runtime = Runtime(
            self.machine,
            abilities=application.abilities(self.machine),
            owner=self,
            config=replace(settings.config, id=member_id),
            initial=initial,
            storage=self.storage,
            snapshots=snapshots,
            transport=transport,
            peers=(itself, *settings.peers) if join_response is None else join_response.members,
            settled=settled,
            own=settings.own,
            policy=settings.policy,
            group=GROUP,
            host=environment.host(),
            limits=settings.limits,
            vetting=self.vetting,
            refuse_when_full=settings.refuse_when_full,
            backlog_seconds=settings.backlog_seconds,
        )
        self.locator = locator = (
            Locator(settings, environment, runtime, transport, self.history) if environment.surveys else None
        )
        parts.push_async_callback(runtime.close)
        await runtime.start()

        parts.callback(self.history.update)
        self.joins = joins = JoinHandler(
            runtime,
            application.has_started,
            self.history.current,
            settings.callers,
            in_memory=directory is None,
            token=settings.token,
        )
        parts.push_async_callback(joins.close)
        transport.answer_joins(joins.answer)
        parts.callback(runtime.spawn(self._commit_history_id()).cancel)
        runtime.startup.require(
            Step.HISTORY_ID, lambda: bool(logged_id(runtime.raft) and self.history.current().id)
        )
        if settings.bootstrap_expect or (settings.add_self and has_added_itself(member_id)):
            self._promote_itself(directory)
        if locator is not None:
            self._run_surveys(locator, has_joined=join_response is not None)
        if directory is not None:
            runtime.startup.require(Step.PEERS_FILE, lambda: not self._background.is_pending(PEERS))
            parts.callback(runtime.spawn(self._sweep(directory.path)).cancel)
            if isinstance(self._files, RealFiles):
                parts.callback(runtime.spawn(self._watch_mount(self._files, directory.path)).cancel)
            if environment.probes_disk:
                start_probing(runtime, environment.host(), self._files, directory.wal_dir, parts)
            self._watch_former_peers(former_peers)
            self._store_peers(peers, settled)

    def _run_surveys(self, locator: Locator, *, has_joined: bool) -> None:
        runtime, settings = self.runtime, self._settings
        self.transport.answer_joins(
            lambda join: self.joins.answer(join) if join.presence is None else locator.answer(join.presence)
        )
        self.parts.callback(self.transport.answer_joins, self.joins.answer)
        self.parts.callback(locator.close)
        if settings.add_self and settings.join:
            self.parts.callback(runtime.spawn(locator.run(has_joined=has_joined)).cancel)
        if settings.bootstrap_expect:
            self._healer = healer = Healer(
                runtime, self.transport, locator, settings.bootstrap_expect, settings.max_voters
            )
            self.parts.callback(runtime.spawn(healer.run()).cancel)
            if settings.max_voters:
                runtime.startup.require_for_health(Step.PROMOTION, healer.problem)

    def _promote_itself(self, directory: DataDir | None) -> None:
        runtime, settings = self.runtime, self._settings
        once = not settings.bootstrap_expect
        if once and directory is not None and was_voter(self._files, directory.path, runtime.node_id):
            return

        def remember() -> None:
            if directory is not None:
                self._background.write(VOTER, VoterFile(runtime.node_id))

        self._promotion = promotion = SelfPromotion(
            runtime, settings.max_voters, remember if once else None, heals=not once
        )
        runtime.startup.require_for_health(Step.PROMOTION, promotion.problem)

    def _open_directory(self) -> DataDir | None:
        settings = self._settings
        if settings.data_dir is None:
            return None
        directory = DataDir.open(
            settings.data_dir,
            cluster_id=self._identity.cluster_id,
            member_id=self._identity.member_id,
            token=settings.token,
            boot_id=self._environment.boot_id,
            files=self._files,
        )
        self.parts.push(lambda kind, error, traceback: directory.close(clean=error is None))
        remember_flag(self._files, directory, settings.force_new_cluster)
        self._background = BackgroundFiles(self._files, directory.path, self._environment.host().in_thread)
        self.parts.push_async_callback(self._background.close)
        return directory

    def _open_storage(
        self, directory: DataDir | None, machine: Machine
    ) -> tuple[LogStorage, SnapshotStorage]:
        if directory is None:
            return MemoryStorage(), MemorySnapshots()
        space = DiskSpace(
            self._files, directory.snapshots_dir, self._environment.segment_bytes, directory.archive
        )
        snapshots = DiskSnapshots(directory.snapshots_dir, files=self._files, space=space)
        self.parts.callback(snapshots.close)
        log = DiskStorage(
            directory.wal_dir,
            durable_index=machine.applied_index,
            snapshot_index=snapshots.newest_index(),
            space=space,
            files=self._files,
            **self._environment.log_options(),
        )
        return log, snapshots

    def _initial_configuration(self, history: History | None) -> Configuration | None:
        """Return the configuration that bootstraps an empty log; None if a leader has to send one."""
        bootstrap, (cluster_id, member_id) = self._settings.bootstrap, self._identity
        if bootstrap is None:
            return None
        initial = bootstrap.configuration
        if cluster_id == bootstrap.cluster_id and member_id in initial.voters:
            return initial
        if history is None or history.origin != Origin.BOOTSTRAP or history.id or len(initial.members) > 1:
            return None
        if bootstrap.sole_cluster_id is None or bootstrap.sole_cluster_id(member_id) != cluster_id:
            return None
        # A single-member cluster whose address has changed since bootstrap, as a container's may.
        return Configuration(voters=(member_id,), members=(replace(initial.members[0], id=member_id),))

    # ---- Called by the runtime and its services

    @override
    def claimed_urls(self) -> tuple[str, ...]:
        return () if self.locator is None else self.locator.claimed_urls()

    @override
    def max_voters(self) -> int:
        return 0 if self._promotion is None else self._promotion.wanted_voters()

    @override
    def explain_timeout(self) -> str:
        return self._application.explain_timeout(self.runtime)

    @override
    def describe(self, status: Status) -> Status:
        return self._life_cycle.describe(status)

    @override
    def is_contested(self) -> bool:
        return bool(self.history.conflicts())

    @override
    def landmarks(self) -> tuple[tuple[Index, Term, int], ...]:
        return tuple(map(astuple, self.history.current().landmarks))

    @override
    def initial_incarnations(self) -> tuple[int, ...]:
        return rules.own_incarnations(self.history.current())

    @override
    def gone(self) -> Collection[NodeId]:
        return () if self._healer is None else self._healer.gone

    # ---- Called by the vetting check: see `VettedMember`

    async def find_peers(self, is_rejected: bool) -> None:
        if self.locator is not None and self._settings.add_self and self._settings.join:
            await self.locator.prepare(is_rejected)

    def hold(self, reason: str) -> bool:
        return self._life_cycle.hold(reason)

    def on_admitted(self) -> None:
        self._life_cycle.on_admitted()

    def has_writes(self) -> bool:
        return self.runtime.has_requests or not self._is_new

    def pause(self, reason: str, seconds: float) -> None:
        self.runtime.pause(reason, seconds)

    # ---- History

    def _stored_history(self, directory: DataDir | None) -> History | None:
        if directory is None:
            return None
        cluster_id, member_id = self._identity
        try:
            stored = read_history(self._files, directory.path, member_id, cluster_id)
            if stored is not None:
                check_log_belongs(stored, id_of_log(self._files, directory.path))
        except OSError as error:
            raise unusable(directory.path, error) from None
        return stored

    def _new_history(
        self, join_response: JoinResponse | None, incarnations: Incarnations, is_new: bool
    ) -> History:
        cluster_id, member_id = self._identity
        if join_response is not None and join_response.history is not None:
            return replace(join_response.history, cluster_id=cluster_id, landmarks=())
        if not is_new:
            return History(cluster_id)  # data of release 0.1
        incarnation = incarnations.unconfirmed or self._environment.random.getrandbits(64) or 1
        began = int(self._environment.date())
        return History(cluster_id, 0, Origin.BOOTSTRAP, began, ((member_id, incarnation),))

    def _track_history(
        self, directory: DataDir | None, history: History, stored: History | None
    ) -> HistoryTracker:
        member_id = self._identity.member_id
        if directory is None:
            return HistoryTracker(member_id, history, self._disconnect)
        store = partial(write_history, self._files, directory.path, member_id)
        if history != stored:
            try:
                store(history)
            except OSError as error:
                raise unusable(directory.path, error, f"cannot write {HISTORY}") from error
        return HistoryTracker(
            member_id, history, self._disconnect, store, partial(self._background.write, LANDMARKS)
        )

    def _disconnect(self, peer: NodeId) -> None:
        self.transport.disconnect(peer)

    async def _commit_history_id(self) -> None:
        """As the leader, commit a history ID once all members are connected."""
        runtime, history = self.runtime, self.history
        while not logged_id(runtime.raft):
            if runtime.role is Role.LEADER and all(
                runtime.is_connected(member.id) and member.id in history.peers
                for member in runtime.configuration.members
                if member.id != runtime.node_id and not is_lost_voter(member)
            ):
                history_id = history.current().id or self._environment.random.getrandbits(64) or 1
                with suppress(RequestError):
                    await runtime.change_membership(Change(history=history_id))
            await asyncio.sleep(self._settings.config.heartbeat_interval)

    def _stored_former_peers(self, directory: DataDir | None) -> tuple[tuple[NodeId, str], ...]:
        """Read the file FORMER early, while the start can still begin again if the file is held."""
        if directory is None or not self._environment.watches_former_peers:
            return ()
        try:
            return read_former_peers(self._files, directory.path, self._identity.cluster_id)
        except OSError as error:
            raise unusable(directory.path, error) from None

    def _watch_former_peers(self, peers: tuple[tuple[NodeId, str], ...]) -> None:
        former = FormerPeers(self.runtime, self.history, self._environment)
        for peer, url in peers:
            self.parts.callback(self.runtime.spawn(former.watch(peer, url)).cancel)

    # ---- Preparing for data loss

    def _store_peers(self, stored: PeersFileContent | None, settled: tuple[str, ...] | None) -> None:
        """Store the addresses of the other members, now and whenever they change."""

        def store(configuration: Configuration) -> None:
            nonlocal stored, settled
            settled = settle(self._settings.peers, settled, self.runtime.committed_configuration)
            others = [member for member in configuration.members if member.id != self.runtime.node_id]
            urls = tuple(sorted(url for member in others for url in member.peer_urls))
            if not configuration.members and stored is not None:  # a replacement whose log is still empty
                urls = stored.peer_urls
            content = PeersFileContent(urls, f"{self.runtime.node_id:x}", settled)
            if urls and content != stored:
                stored = content
                self._background.write(PEERS, content)

        self.runtime.configuration_observers.append(store)
        store(self.runtime.configuration)

    async def _watch_mount(self, files: RealFiles, path: Path) -> None:
        """Stop if a volume is mounted over the data directory, because later writes would be lost."""
        while True:
            await asyncio.sleep(MOUNT_SECONDS)
            try:
                await self._environment.host().in_thread(files.check_in_place, path)
            except DirectoryReplaced as error:
                return self.runtime.leave(unusable(path, error))
            except OSError:
                pass  # the next write reports a failed disk

    async def _sweep(self, path: Path) -> None:
        """Delete quarantined data once the cluster provably has all of it, and stop tracking deleted data."""
        runtime, in_thread = self.runtime, self._environment.host().in_thread
        while self._quarantines:
            await asyncio.sleep(SWEEP_SECONDS)
            found = await in_thread(quarantine.quarantines, self._files, path)
            self.history.update()
            for target, record in list(found.items()):
                is_back = runtime.leader_id and runtime.applied_index >= runtime.commit_index
                if is_back and rules.is_redundant(record.cause, record.extent, self.history.current()):
                    with suppress(StorageError, OSError):  # it stays in the status, and is retried
                        await in_thread(quarantine.delete, self._files, target)
                        del found[target]
                        _log.info("deleted %s: the cluster has committed everything that was in it", target)
            self._quarantines.clear()
            self._quarantines.update(found)
