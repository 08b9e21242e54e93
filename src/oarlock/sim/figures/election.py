"""Simulates one election with Oarlock's Raft core: from the loss of the leader to a new one.

This reproduces the experiments of the Raft dissertation (chapter 9) on virtual time. Only the Raft cores run,
without an event loop or sockets, and each message has a random latency. An election takes about a millisecond
of real time, so simulating ten thousand elections is practical.

The dissertation's servers did not use PreVote (9.6). Oarlock's core always uses PreVote, so each setup is
simulated both with and without a delay for PreVote. In the variant called *as shipped*, PreVote takes a
network round trip, as in a real cluster. In the variant called *like for like*, PreVote takes no time, so the
core behaves like the dissertation's Raft without PreVote.

Two differences remain:

- *Difference from the dissertation's measurements.* After contact with a leader, a simulated server denies
  votes for the minimum election timeout (4.2.3). The dissertation's servers had no leader stickiness.
- *Difference from a real Oarlock cluster.* A simulated server always waits for its election timeout. A real
  member campaigns earlier if it detects that the leader's process has exited (`Raft.peer_lost`).
"""

import heapq
import random
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from oarlock.errors import OarlockError, invariant
from oarlock.raft import Config, Configuration, Entry, EntryKind, HardState, NodeId, Raft, Ready, Role
from oarlock.raft import bootstrap as first_entry
from oarlock.raft.messages import AppendEntries, Message, PreVote, PreVoteReply

OLD_LEADER: NodeId = 1
"""The ID of the crashed leader, in setups that have one."""
SECONDS_MAX = 3_600.0
"""Time limit of a simulated election, in seconds."""


class NoLeader(OarlockError):
    """A simulated election did not end, because of repeated split votes."""


class ElectionSetup(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster, network and timeouts of a simulated election. All times are in seconds."""

    servers: int
    """Size of the whole cluster."""
    down: int = 0
    """Number of servers that are down. The simulation stops the servers with the lowest IDs."""
    timeout_min: float
    """Lower bound of the election timeouts, which are drawn uniformly."""
    timeout_max: float
    """Upper bound of the election timeouts, at most twice the lower one."""
    latency_min: float
    """Lower bound of the message latency, which is drawn uniformly."""
    latency_max: float
    """Upper bound of the message latency."""
    disk_min: float = 0.0
    """Lower bound of the disk write latency, which is drawn uniformly."""
    disk_max: float = 0.0
    delay_mean: float = 0.0
    """Mean of the exponentially distributed timer delay, which models late thread wake-ups."""
    heartbeat: float = 0.0
    """The old leader's heartbeat interval, or 0 to start all timers at time 0.
    The leader crashes at a random time within one interval after a heartbeat that reached all servers.
    """
    lengths: tuple[int, ...] = ()
    """Number of extra log entries for each running server; empty if all logs are equal."""
    until_heard: bool = False
    """Whether to measure until all servers know the new leader, rather than until a candidate wins."""
    pre_vote: bool = False
    """Whether PreVote takes a network round trip. Otherwise, the simulation grants each PreVote instantly."""


class Outcome(NamedTuple):
    seconds: float
    """Time until a new leader is elected, counted from the old leader's crash or the simulation's start."""
    terms: int
    """Number of terms that the election took: more than one after a split vote."""


class ScaledRandom(random.Random):
    """A random number generator that narrows the range of the core's election timeouts.

    The core computes each timeout as T × (1 + random()), where T is the shortest timeout. Timeouts are
    therefore normally between T and 2 T. This generator returns numbers below `share`, so timeouts are below
    T × (1 + share).
    """

    share = 1.0

    def random(self) -> float:
        return super().random() * self.share


class Election:
    """Simulates one election: the servers, and the messages between them.

    Args:
        setup: the cluster, the network and the timeouts.
        seed: any text, which determines all random numbers.
    """

    def __init__(self, setup: ElectionSetup, seed: str) -> None:
        self.setup = setup
        self._rng = random.Random(seed)
        self.timeouts = ScaledRandom(seed + " timeouts")
        self.timeouts.share = setup.timeout_max / setup.timeout_min - 1
        self.now = 0.0
        self._serial = 0
        self._events: list[tuple[float, int, NodeId, Message | None]] = []
        """The pending events, as (time, serial number, server, message).

        The message is None for a timer event or a disk event.
"""
        self._crashed_at = 0.0
        self.servers: dict[NodeId, _Server] = {}
        voters = tuple(range(1, setup.servers + 1))
        hard_state, entries = first_entry(Configuration(voters=voters))
        up = voters[setup.down :]
        invariant(len(setup.lengths) in (0, len(up)), "give a length for each running server, or none at all")
        for number, node_id in enumerate(up):
            more = setup.lengths[number] if setup.lengths else 0
            log = (*entries, *(Entry(index, 1, EntryKind.NOOP) for index in range(2, 2 + more)))
            self.servers[node_id] = _Server(self, node_id, hard_state, log)
        if setup.heartbeat:
            self._deliver_last_heartbeat()
        for server in self.servers.values():
            server.arm()

    def _deliver_last_heartbeat(self) -> None:
        setup = self.setup
        self._crashed_at = self._rng.uniform(0.0, setup.heartbeat)
        if OLD_LEADER in self.servers:
            # as in the formulas for zero failed servers, the old leader immediately returns as a follower
            return
        for node_id, server in self.servers.items():
            # The heartbeat is in flight when the clock starts, and reaches each server at a different time.
            message = AppendEntries(1, OLD_LEADER, node_id, 1, 1, 1)
            server.receive(message, self._latency() - setup.latency_min)

    def run(self) -> Outcome:
        """Run the election.

        Raises:
            NoLeader: no leader was elected within `SECONDS_MAX`.
        """
        while self._events:
            self.now, _, node_id, message = heapq.heappop(self._events)
            if self.now > SECONDS_MAX:
                break
            server = self.servers[node_id]
            if message is None:
                server.due()
            else:
                server.receive(message, self.now)
            if type(message) is AppendEntries and (leader := self._leader_of_all()):
                ended_at = self.now if self.setup.until_heard else self.servers[leader].elected_at
                return Outcome(ended_at - self._crashed_at, self.servers[leader].raft.term - 1)
        raise NoLeader(f"no leader within {SECONDS_MAX:g} s: widen the range of the timeouts")

    def _leader_of_all(self) -> NodeId:
        """Return the leader that all servers follow in one term, or 0.

        The election is over once all servers follow one leader in the same term, because no server is
        campaigning in a later term.
        """
        leader = next(iter(self.servers.values())).raft.leader_id
        if leader not in self.servers or self.servers[leader].raft.role is not Role.LEADER:
            return 0
        term = self.servers[leader].raft.term
        same = all(each.raft.leader_id == leader and each.raft.term == term for each in self.servers.values())
        return leader if same else 0

    # ---- Network, disk and timers

    def send(self, message: Message) -> None:
        if message.to in self.servers:
            self.at(self.now + self._latency(), message.to, message)

    def at(self, when: float, node_id: NodeId, message: Message | None = None) -> None:
        self._serial += 1
        heapq.heappush(self._events, (when, self._serial, node_id, message))

    def _latency(self) -> float:
        return self._rng.uniform(self.setup.latency_min, self.setup.latency_max)

    def disk(self) -> float:
        return self._rng.uniform(self.setup.disk_min, self.setup.disk_max)

    def delay(self) -> float:
        mean = self.setup.delay_mean
        return self._rng.expovariate(1 / mean) if mean else 0.0


class _Server:
    """One server in a simulated election: a Raft core, the code that drives it, and a simulated disk."""

    def __init__(self, election: Election, node_id: NodeId, state: HardState, log: Sequence[Entry]) -> None:
        setup = election.setup
        self._election = election
        self._pre_vote = setup.pre_vote
        self._instant_disk = setup.disk_max == 0.0
        heartbeat = setup.heartbeat or setup.timeout_min / 2
        config = Config(id=node_id, election_timeout=setup.timeout_min, heartbeat_interval=heartbeat)
        self.raft = Raft(config, state, log, random=election.timeouts, now=0.0)
        self.raft.rearm_election()  # the old leader was alive until now
        self._leads = False
        self.elected_at = 0.0
        self._wake_at = float("inf")
        self._planned = float("inf")
        """The Raft core's deadline for which the wake-up at `_wake_at` was scheduled."""
        self._queue: deque[Ready] = deque()
        """The `Ready` batches that are not durable yet, in order."""
        self._syncing = 0
        """Number of queued `Ready` batches that the disk write in progress will make durable."""
        self._synced_at = 0.0
        self._granted: list[PreVoteReply] = []

    def receive(self, message: Message, now: float) -> None:
        self.raft.step(message, now)
        self._drain()
        self.arm()

    def due(self) -> None:
        """Handle the expiry of the Raft core's timer, or the completion of a disk write."""
        now = self._election.now
        if self._syncing and now >= self._synced_at:
            self._sync_done()
        if now >= self._wake_at:
            self._wake_at = float("inf")
            if self.raft.deadline <= now:
                self.raft.timeout(now)
                self._drain()
        self.arm()

    def arm(self) -> None:
        """Arm the timer for the core's deadline, unless it is already set to fire earlier."""
        if self._wake_at == float("inf") or self.raft.deadline < self._planned:
            self._planned = self.raft.deadline
            self._wake_at = max(self._planned, self._election.now) + self._election.delay()
            self._election.at(self._wake_at, self.raft.id)

    # ---- Driver

    def _drain(self) -> None:
        raft, election = self.raft, self._election
        while True:
            while (ready := raft.ready()) is not None:
                self._fulfil(ready)
            if not self._granted:
                break
            raft.step(self._granted.pop(), election.now)
        leads = raft.role is Role.LEADER
        if leads and not self._leads:
            self.elected_at = election.now
        self._leads = leads

    def _fulfil(self, ready: Ready) -> None:
        for message in ready.messages:
            self._send(message)
        if self._queue or (ready.must_store and not self._instant_disk):
            self._queue.append(ready)
            self._start_sync()
        else:
            self._stored(ready)
        if ready.committed:
            self.raft.applied(ready.committed[-1].index)

    def _send(self, message: Message) -> None:
        if type(message) is PreVote and not self._pre_vote:
            self._granted.append(PreVoteReply(message.term, message.to, message.sender, True))
        else:
            self._election.send(message)

    def _stored(self, ready: Ready) -> None:
        for message in ready.messages_after_stored:
            self._send(message)
        if ready.must_store:
            self.raft.stored(ready.number)

    def _start_sync(self) -> None:
        if self._queue and not self._syncing:
            self._syncing = len(self._queue)
            self._synced_at = self._election.now + self._election.disk()
            self._election.at(self._synced_at, self.raft.id)

    def _sync_done(self) -> None:
        """Complete a disk write, which persists all batches that were queued at its start (group commit)."""
        count, self._syncing = self._syncing, 0
        for _ in range(count):
            self._stored(self._queue.popleft())
        self._start_sync()
        self._drain()
