"""Records a member's rare events, such as elections, to help diagnose what led to a failure.

Cluster events include elections, votes, new configurations, snapshots, and lost connections to other members.
Ordinary requests are not recorded. Each event is described by a sentence, which never contains users' keys
and values.

Only the latest events are kept. Repeated events are counted instead of stored again, so that a long series of
failed elections does not evict the event that shows the root cause.
"""

import time
from collections import deque
from collections.abc import Callable
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Final

import msgspec

from oarlock.raft import Configuration, NodeId, trace
from oarlock.raft.types import NOBODY

EVENTS_MAX: Final = 2_000
"""Maximum number of events in the history."""
SNAPSHOTS_MAX: Final = 20
"""Maximum number of events about the member's own snapshots. They are routine, so they evict no others."""
TEXT_CHARACTERS_MAX: Final = 500
"""Event texts are truncated to this length, because names and error messages are untrusted input."""
_DEDUPLICATION_WINDOW: Final = 8
"""Number of recent events that are checked for a duplicate. A failed election produces three or four
events."""


class ClusterEvent(msgspec.Struct, kw_only=True):
    """One event in a member's history, such as an election, with its number of repetitions."""

    number: int
    """The event's ID, which is unique until the member restarts."""
    time: float
    """Unix time on the member's clock, as in its log output."""
    kind: str
    """One of: start, election, leader, vote, log, configuration, snapshot, transfer, disk or connection."""
    text: str
    term: int = 0
    """The related term, or 0."""
    peer: str = ""
    """The hexadecimal ID of the related peer, if any."""
    times: int = 1
    last: float
    """Unix time of the latest repetition."""
    changed: int
    """Sequence number of the latest occurrence."""


class EventHistory(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster events that one member has recorded, oldest first."""

    id: str
    now: float
    """The member's current time, for computing the age of events."""
    mark: str
    """A cursor that a later request can pass as `since`, to get only newer events."""
    points: tuple[ClusterEvent, ...]


class ClusterEvents:
    """Records the latest cluster events of one member, such as elections, votes and lost peers.

    Args:
        node_id: ID of this member.
        name: a function that returns the name of the member with a given ID.
        clock: a function that returns the Unix time.
    """

    def __init__(
        self, node_id: NodeId, name: Callable[[NodeId], str], clock: Callable[[], float] = time.time
    ) -> None:
        self._node_id = node_id
        self._name = name
        self._clock = clock
        self._process = f"{int(clock() * 1000):x}"
        """Identifies this process in each cursor, so that cursors from before a restart are recognized."""
        self._points: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self._snapshots: deque[ClusterEvent] = deque(maxlen=SNAPSHOTS_MAX)
        self._changed = 0
        self._leader = NOBODY

    def add(self, kind: str, text: str, term: int = 0, peer: NodeId = NOBODY) -> None:
        """Record an event whose description is this member's name followed by `text`."""
        self._add_to(self._points, kind, text, term, peer)

    def _add_to(
        self, points: deque[ClusterEvent], kind: str, text: str, term: int = 0, peer: NodeId = NOBODY
    ) -> None:
        now = self._clock()
        text = f"{self._name(self._node_id)} {text}"[:TEXT_CHARACTERS_MAX]
        self._changed += 1
        for point in islice(reversed(points), _DEDUPLICATION_WINDOW):
            if point.text == text:
                point.times += 1
                point.last = now
                point.changed = self._changed
                return
        points.append(
            ClusterEvent(
                number=self._changed,
                time=now,
                kind=kind,
                text=text,
                term=term,
                peer="" if peer == NOBODY else f"{peer:x}",
                last=now,
                changed=self._changed,
            )
        )

    def since(self, mark: str = "") -> EventHistory:
        """Return the events after a cursor, or all events if this process did not issue the cursor."""
        process, _, number = mark.partition(".")
        known = int(number) if process == self._process and number.isdecimal() and len(number) < 20 else 0
        points = merge(self._points, self._snapshots, key=attrgetter("number"))
        return EventHistory(
            id=f"{self._node_id:x}",
            now=self._clock(),
            mark=f"{self._process}.{self._changed}",
            points=tuple(point for point in points if point.changed > known),
        )

    # ---- Event sources

    def traced(self, event: trace.Event) -> None:
        """Record a cluster event from the core."""
        name = self._name
        match event:
            case trace.RoleChanged():
                self._role(event)
            case trace.VoteCast(term=term, candidate=candidate):
                verb = ("would vote" if event.pre else "voted") if event.granted else "refused to vote"
                because = f": {event.reason}" if event.reason else ""
                self.add("vote", f"{verb} for {name(candidate)} in term {term}{because}", term, candidate)
            case trace.LogTruncated(index=index):
                text = f"truncated its log from entry {index} on, because it conflicts with the leader's"
                self.add("log", text)
            case trace.ConfigurationChanged(index=index, configuration=configuration):
                members = self._members(configuration)
                self.add("configuration", f"uses the configuration of entry {index}: {members}")
            case trace.SnapshotTaken(index=index, size=size):
                self._add_to(
                    self._snapshots, "snapshot", f"wrote a snapshot up to entry {index}, {size} bytes"
                )
            case trace.SnapshotInstalled(index=index):
                self.add("snapshot", f"installed a snapshot up to entry {index}")
            case trace.TransferBegan(target=target):
                self.add("transfer", f"is transferring leadership to {name(target)}", peer=target)
            case trace.TransferGivenUp(target=target, reason=reason):
                self.add(
                    "transfer", f"aborted the leadership transfer to {name(target)}: {reason}", peer=target
                )

    def _role(self, event: trace.RoleChanged) -> None:
        term, before, self._leader = event.term, self._leader, event.leader_id
        if event.role == "leader":
            self.add("leader", f"was elected leader in term {term}", term)
        elif event.role == "pre-candidate":
            self.add("election", f"started a pre-vote: {event.reason}", term)
        elif event.role == "candidate":
            self.add("election", f"started an election in term {term}", term)
        elif event.leader_id != NOBODY:
            leader = event.leader_id
            self.add("leader", f"follows {self._name(leader)} in term {term}", term, leader)
        elif before == self._node_id:
            self.add("leader", f"stepped down in term {term}: {event.reason}", term)
        elif before != NOBODY:
            self.add("leader", f"lost its leader in term {term}: {event.reason}", term)

    def _members(self, configuration: Configuration) -> str:
        groups = (
            ("voters", configuration.voters),
            ("outgoing voters", configuration.outgoing),
            ("learners", configuration.learners),
        )
        return "; ".join(f"{what} {', '.join(sorted(map(self._name, ids)))}" for what, ids in groups if ids)

    def connection(self, peer: NodeId, connected: bool, problem: str) -> None:
        """Record that the connection to a peer was established or lost."""
        what = "connected to" if connected else "lost the connection to"
        because = f": {problem}" if problem else ""
        self.add("connection", f"{what} {self._name(peer)}{because}", peer=peer)
