"""A cluster of cores on virtual time, in which one `random.Random` decides every delay, loss and crash.

Nothing here sleeps or waits: events are processed in the order of their virtual time. Each core has a
`Member`, the smallest correct driver. The network between them delays, loses, duplicates and reorders
messages, and can be cut. `Clients` check what they are told, and the `Observer` checks everything that
happens.
"""

import heapq
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from oarlock.raft.membership import bootstrap
from oarlock.raft.messages import ChangeMembership, Message, Propose
from oarlock.raft.raft import Raft
from oarlock.raft.types import Configuration, HardState, NodeId
from oarlock.raft.types import Member as Described
from tests.raft.checkers import Observer, Violation
from tests.raft.clients import Clients
from tests.raft.disk import Disk
from tests.raft.member import Member

EVENTS_MAX = 50_000
"""Far more events than any schedule needs. More means that the members keep each other busy forever."""

CoreFactory = Callable[..., Raft]


@dataclass
class Conditions:
    """The conditions of network, disks and clients. All times are seconds of virtual time."""

    election_timeout: float = 1.0
    heartbeat_interval: float = 0.25
    delay: tuple[float, float] = (0.005, 0.03)
    """Shortest and longest delay of a message."""
    late: float = 0.0
    """Share of messages that are delayed by up to `late_delay` instead."""
    late_delay: float = 4.0
    loss: float = 0.0
    duplication: float = 0.0
    sync: tuple[float, float] = (0.002, 0.02)
    """Shortest and longest time of a disk sync."""
    apply: tuple[float, float] = (0.0, 0.01)
    take: tuple[float, float] = (0.01, 0.3)
    """Shortest and longest time to write a snapshot."""
    fetch: tuple[float, float] = (0.02, 0.5)
    fetch_failure: float = 0.0
    batching: float = 0.0
    """Share of steps after which the driver calls `ready` only a moment later."""
    command_bytes: int = 8
    config: dict[str, Any] = field(default_factory=dict)
    """Further settings of the cores, such as low limits."""


def described(node_id: NodeId, priority: int = 0) -> Described:
    return Described(node_id, f"m{node_id}", (f"http://m{node_id}",), (), priority)


class Cluster:
    """Members 1 to `size` on virtual time.

    Args:
        size: number of voters.
        rng: decides everything.
        conditions: may be replaced at any time.
        core: creates a member's core; a mutation passes its own.
        log: receives one line per event.
        priorities: priorities of initial members, by ID.
    """

    def __init__(
        self,
        size: int,
        rng: random.Random,
        conditions: Conditions,
        core: CoreFactory = Raft,
        log: Callable[[str], None] | None = None,
        priorities: dict[NodeId, int] | None = None,
    ) -> None:
        self.rng = rng
        self.conditions = conditions
        self.core = core
        self.now = 0.0
        self.events = 0
        self.log = log
        self.ids = list(range(1, size + 1))
        """IDs of all servers that ever existed."""
        self.members: dict[NodeId, Member] = {}
        self.cut: dict[tuple[NodeId, NodeId], None] = {}
        """Pairs of sender and receiver between which no message arrives."""
        self.slow: dict[tuple[NodeId, NodeId], float] = {}
        """Additional delay in seconds between a sender and a receiver."""
        self.clients = Clients(self)
        self._serial = 0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[object, ...]]] = []
        given = priorities or {}
        hard_state, entries = bootstrap(
            Configuration(
                voters=tuple(self.ids),
                members=tuple(described(node_id, given.get(node_id, 0)) for node_id in self.ids),
            )
        )
        disks: dict[NodeId, Disk] = {}
        self.observer = Observer(entries, disks)
        self._disks = disks
        for node_id in self.ids:
            self._add(node_id, Disk(hard_state, entries))
        for member in self.members.values():
            member.start()

    def _add(self, node_id: NodeId, disk: Disk) -> Member:
        self._disks[node_id] = disk
        self.members[node_id] = Member(self, node_id, disk)
        return self.members[node_id]

    def spawn(self) -> NodeId:
        """Start a new server with an empty disk. The members do not know it yet."""
        node_id = self.ids[-1] + 1
        self.ids.append(node_id)
        self._add(node_id, Disk(HardState(), ())).start()
        return node_id

    def say(self, line: Callable[[], str]) -> None:
        if self.log:
            self.log(f"{self.now:8.3f} {line()}")

    # ---- Time

    def at(self, when: float, action: Callable[..., None], *arguments: object) -> None:
        self._serial += 1
        heapq.heappush(self._heap, (when, self._serial, action, arguments))

    def run(self, until: float, stop: Callable[[], bool] | None = None) -> bool:
        """Process events up to `until`, or until `stop` returns true. Return whether it did."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            self.now, _, action, arguments = heapq.heappop(heap)
            self.events += 1
            if self.events > EVENTS_MAX:
                raise Violation(f"the schedule is not over after {EVENTS_MAX} events and {self.now:.1f} s")
            action(*arguments)
            if stop is not None and stop():
                return True
        self.now = max(self.now, until)
        return False

    # ---- Network

    def send(self, message: Message) -> None:
        sender = self.members.get(message.sender)
        self.observer.sending(message, sender.raft if sender is not None else None)
        conditions, rng = self.conditions, self.rng
        self.say(lambda: f"      {message.sender}→{message.to} {message}")
        if (message.sender, message.to) in self.cut:
            return
        if conditions.loss and rng.random() < conditions.loss:
            return
        longer = self.slow.get((message.sender, message.to), 0.0)
        self.at(self.now + longer + self._travel(), self._deliver, message)
        if isinstance(message, Propose | ChangeMembership):
            return  # connections do not duplicate messages, and a duplicate of these would count twice
        if conditions.duplication and rng.random() < conditions.duplication:
            self.at(self.now + self._travel(), self._deliver, message)

    def _travel(self) -> float:
        conditions, rng = self.conditions, self.rng
        if conditions.late and rng.random() < conditions.late:
            return rng.uniform(conditions.delay[1], conditions.late_delay)
        low, high = conditions.delay
        return low + (high - low) * rng.random()

    def _deliver(self, message: Message) -> None:
        member = self.members.get(message.to)
        if member is None or (raft := member.raft) is None:
            return
        if (message.sender, message.to) in self.cut or member.postponed(self._deliver, message):
            return
        raft.step(message, member.clock())
        self.observer.delivered(message, raft)
        member.touched()

    def isolate(self, group: Sequence[NodeId]) -> None:
        """Cut the connections between `group` and all other servers, in both directions."""
        for one in self.ids:
            for other in self.ids:
                if (one in group) != (other in group):
                    self.cut[one, other] = None

    def heal(self) -> None:
        self.cut.clear()
        self.slow.clear()

    # ---- The state at the end of a run

    @property
    def leader(self) -> Member | None:
        """The member that leads the latest term, or None."""
        leading = [member for member in self.members.values() if member.leads]
        return max(leading, key=lambda member: member.raft.term if member.raft else 0, default=None)

    @property
    def configuration(self) -> Configuration:
        """The latest committed configuration."""
        return self.observer.configurations[-1][1]

    def agreed_leader(self, among: Sequence[NodeId] | None = None) -> Member | None:
        """Return the leader that all of `among` follow, or None.

        By default these are all members. Then there must also be no unfinished membership change, and no
        voter with a higher priority than the leader.
        """
        leader = self.leader
        if leader is None or leader.raft is None:
            return None
        raft = leader.raft
        if among is None:
            configuration = raft.configuration
            if raft.configuration_index > raft.commit_index or configuration.joint or configuration.joining:
                return None
            priorities = {member.id: member.priority for member in configuration.members}
            if priorities.get(leader.id, -1) < max(priorities[voter] for voter in configuration.voters):
                return None
            among = configuration.ids
            if leader.id not in configuration.voters:
                return None
        for node_id in among:
            follower = self.members[node_id].raft
            if follower is None or follower.term != raft.term or follower.leader_id != leader.id:
                return None
        return leader
