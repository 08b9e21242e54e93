"""Describes a running member: its status, and the state of its core."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from oarlock.errors import OarlockError, Stopped
from oarlock.raft import Config, Configuration, Index, NodeId, Raft, Role, Term
from oarlock.runtime.applying import Applier
from oarlock.runtime.observations import Observations
from oarlock.runtime.ports import LogStorage, Transport
from oarlock.runtime.proposals import Proposals
from oarlock.runtime.reads import Reads
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.snapshot_fetching import Fetching
from oarlock.runtime.snapshot_writing import Snapshots
from oarlock.runtime.status import Difference, MachineStatus, Status, ended, member_status
from oarlock.runtime.turning_points import History, TurningPoints


class RunningMember:
    """The state of a running member, for reading only. `Runtime` runs the member, and sets the attributes."""

    cluster_id = 0
    difference: Difference | None = None
    machine_status: Callable[[], MachineStatus] | None = None
    describe: Callable[[Status], Status] = staticmethod(lambda status: status)
    """Adds what the member's life cycle knows to its status."""
    observations: Observations
    failed: asyncio.Future[BaseException]
    removed: asyncio.Future[str]
    _config: Config
    _clock: Callable[[], float]
    _closed: bool
    _ready_loop: ReadyLoop | None
    _applier: Applier
    _storage: LogStorage
    _transport: Transport
    _snapshots: Snapshots
    _fetching: Fetching
    _proposals: Proposals
    _reads: Reads
    _turning_points: TurningPoints

    def status(self) -> Status:
        """Return how this member sees itself and the others. Raises `Stopped` before `start`."""
        raft = self.raft
        status = member_status(
            raft,
            now=self._clock(),
            observations=self.observations,
            snapshots=self._snapshots,
            fetching=self._fetching,
            connections=self._transport.peer_status(),
            oldest_write=None if self._ready_loop is None else self._ready_loop.oldest_write,
            storage=self._storage,
            proposals=self._proposals,
            reads=self._reads,
            removed=self.removed.done(),
            cluster_id=self.cluster_id,
            difference=self.difference,
            machine=None if self.machine_status is None else self.machine_status(),
        )
        status = self.describe(status)
        failure = self._failure()
        return ended(status, failure) if failure else status

    def _failure(self) -> str:
        """Return why this member has stopped, or ""."""
        if self._closed:
            return "it was closed"
        if not self.failed.done() or self.failed.cancelled():
            return ""
        error = self.failed.result()
        return str(error) if isinstance(error, OarlockError) else f"{type(error).__name__}, see its log"

    def turning_points(self, since: str = "") -> History:
        """Return the turning points that this member remembers, or only those since a `History.mark`."""
        return self._turning_points.since(since)

    @property
    def raft(self) -> Raft:
        """The core, for reading only. Raises `Stopped` before `start`."""
        if self._ready_loop is None:
            raise Stopped("the member was not started")
        return self._ready_loop.raft

    @property
    def node_id(self) -> NodeId:
        return self._config.id

    @property
    def term(self) -> Term:
        # Every answer asks for it, so a started member skips the property `raft`.
        return (self._ready_loop or self).raft.term

    @property
    def role(self) -> Role:
        return self.raft.role

    def leads(self, term: Term) -> bool:
        """Whether this member leads in this term, and is not about to lose or hand over its leadership."""
        return self.raft.term == term and self.raft.leads(self._clock())

    def _disconnected(self) -> list[NodeId]:
        """Return the members without a connection. The core notices them only after an election timeout."""
        return [peer for peer, status in self._transport.peer_status().items() if not status.connected]

    def is_connected(self, member: NodeId) -> bool:
        """Return whether there is a connection to another member."""
        status = self._transport.peer_status().get(member)
        return status is not None and status.connected

    @property
    def others(self) -> list[NodeId]:
        """The other members, including learners."""
        return [member for member in self.raft.configuration.ids if member != self._config.id]

    @property
    def halted(self) -> OarlockError | None:
        """Why this member applies nothing although it runs, or None."""
        return None if self._ready_loop is None else self._applier.halted

    @property
    def fetching(self) -> bool:
        """Whether a snapshot is being fetched."""
        return self._fetching.offer is not None

    @property
    def all_renew_unlogged(self) -> bool:
        """Whether all other members are connected, and renew leases without the log."""
        status, own = self._transport.peer_status(), self._config.id
        return all(
            member == own or (member in status and getattr(status[member], "unlogged_renewals", False))
            for member in self.raft.configuration.ids
        )

    @property
    def leader_id(self) -> NodeId:
        """The leader as far as this member knows, or 0."""
        return self.raft.leader_id

    @property
    def commit_index(self) -> Index:
        return self.raft.commit_index

    @property
    def applied_index(self) -> Index:
        return self.raft.applied_index

    @property
    def cluster_time(self) -> int:
        """The cluster's clock in milliseconds: about the time that the next command will get."""
        return self.raft.clock.read(self._clock())

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect, which may still be reverted."""
        return self.raft.configuration

    @property
    def configuration_index(self) -> Index:
        return self.raft.configuration_index

    @property
    def committed_configuration(self) -> Configuration:
        """The last committed configuration."""
        return self.raft.committed_configuration
