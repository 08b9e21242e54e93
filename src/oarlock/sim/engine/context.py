"""The context that the members of a simulation share, and the observer that checks them."""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from oarlock.machine import Command, Machine
from oarlock.raft import Config, NodeId
from oarlock.raft.trace import Event
from oarlock.runtime.settings import (
    CLOCK_INTERVAL,
    COMMIT_DELAY,
    EARLY_BYTES_MAX,
    SPARE_INTERVAL,
    UNWATCHED_INTERVAL,
    SnapshotPolicy,
)
from oarlock.sim.engine.network import Network
from oarlock.sim.engine.world import World
from oarlock.sim.plan import Parameters

if TYPE_CHECKING:
    from oarlock.sim.engine.member import SimMember

CLUSTER_ID = 0xC1A57E5


class Observer(Protocol):
    """Receives all events of the simulated members. The checkers implement it."""

    def traced(self, member: SimMember, event: Event) -> None:
        """Handle a trace event from a member's Raft core."""

    def stepped(self, member: SimMember) -> None:
        """Check a member's state after it has handled messages."""

    def started(self, member: SimMember) -> None:
        """Check a member that has started and recovered its state from disk."""

    def watch(self, member: SimMember, machine: Machine) -> Machine:
        """Return the state machine for the member to use: either the given one, or a wrapper around it."""

    def reading(self, member: SimMember, max_staleness: float = 0.0) -> Callable[[], None]:
        """Register a read that starts now. Call the returned function when the member serves the read."""

    def applied_commands(self) -> Iterable[tuple[Command, Any]]:
        """Return every committed command with its result, in order."""


class SimContext(NamedTuple):
    """Everything that all members of a simulation share, such as the network and the parameters."""

    world: World
    network: Network
    parameters: Parameters
    directory: Path
    """A real directory for the key-value stores, which cannot use the simulated disk."""
    make_machine: Callable[[Path], Machine]
    """Creates or opens a state machine in a directory; called for each process."""
    serve: Callable[[SimMember], None]
    """A callback that starts serving clients. The callback runs in a member's process once it is ready."""
    observer: Observer
    on_bug: Callable[[str], None]
    """Called for each failure that no injected fault explains."""

    @property
    def has_store(self) -> bool:
        """Whether the state machine is the key-value store."""
        return self.parameters.workload in ("kv", "etcd")

    def core_config(self, member_id: NodeId) -> Config:
        """The settings of a member's consensus core."""
        return Config(
            id=member_id,
            election_timeout=self.parameters.election_timeout,
            heartbeat_interval=self.parameters.heartbeat_interval,
            commit_delay=COMMIT_DELAY,
            clock_interval=CLOCK_INTERVAL,
            spare_interval=SPARE_INTERVAL,
            unwatched_interval=UNWATCHED_INTERVAL,
            early_bytes_max=EARLY_BYTES_MAX,
            lease_reads=self.parameters.lease_reads,
            pause_tolerance=self.parameters.pause_tolerance,
        )

    @property
    def snapshot_policy(self) -> SnapshotPolicy:
        """The policy that decides when the members write snapshots."""
        return SnapshotPolicy(
            entries=self.parameters.snapshot_entries,
            trailing_entries=self.parameters.trailing_entries,
            ratio=1.0,
        )

    def priority(self, number: int) -> int | None:
        """The leader priority of the member on machine `number`, or None if it has no priority."""
        priorities = self.parameters.priorities
        return priorities[number - 1] if number <= len(priorities) else None
