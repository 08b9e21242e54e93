"""Turning points: the rare events that a member remembers, so that it can tell what led to a failure.

Examples are elections, votes, new configurations, snapshots, and lost connections to other members. Ordinary
requests are not recorded. Each event is described by a sentence, which never contains users' keys and values.

Only the latest events are kept. An event that repeats is counted instead of stored again. Otherwise, a long
series of failed elections would displace the event that caused it.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec

from oarlock.raft import Configuration, NodeId, trace
from oarlock.raft.types import NOBODY

REMEMBERED: Final = 2_000
"""Turning points that a member remembers."""
TEXT_CHARACTERS_MAX: Final = 500
"""Longer texts are cut: names and error messages come from outside."""
_COMPARED: Final = 8
"""Latest turning points that a new one may repeat. A futile election has three or four."""


class ClusterEvent(msgspec.Struct, kw_only=True):
    """A rare event that a member remembers, such as an election, and how often it happened in a row."""

    number: int
    """Identifies it within one process of the member."""
    time: float
    """Seconds since 1970 on the member's clock, as in its log."""
    kind: str
    """start, election, leader, vote, log, configuration, snapshot, transfer, disk or connection."""
    text: str
    term: int = 0
    """The term that it is about; 0 if it is about none."""
    peer: str = ""
    """The ID of the other member that it is about, in hexadecimal; "" if it is about none."""
    times: int = 1
    last: float
    """When it happened for the last time."""
    changed: int
    """Grows with each turning point, new or repeated."""


class EventHistory(msgspec.Struct, frozen=True, kw_only=True):
    """The rare events that one member remembers, such as elections, oldest first."""

    id: str
    now: float
    """The member's clock, to tell how long ago each of them was."""
    mark: str
    """Pass it as `since` to get only what is new."""
    points: tuple[ClusterEvent, ...]


class ClusterEvents:
    """Remembers the latest rare events of one member, such as elections, votes and lost peers.

    Args:
        node_id: ID of this member.
        name: a function that returns the name of the member with a given ID.
        clock: a function that returns the time in seconds since 1970.
    """

    def __init__(
        self, node_id: NodeId, name: Callable[[NodeId], str], clock: Callable[[], float] = time.time
    ) -> None:
        self._node_id = node_id
        self._name = name
        self._clock = clock
        self._process = f"{int(clock() * 1000):x}"
        """Tells a mark of this process from one of an earlier process."""
        self._points: deque[ClusterEvent] = deque(maxlen=REMEMBERED)
        self._changed = 0
        self._leader = NOBODY

    def add(self, kind: str, text: str, term: int = 0, peer: NodeId = NOBODY) -> None:
        """Remember that this member did or noticed something; `text` follows its name."""
        now = self._clock()
        text = f"{self._name(self._node_id)} {text}"[:TEXT_CHARACTERS_MAX]
        self._changed += 1
        for point in islice(reversed(self._points), _COMPARED):
            if point.text == text:
                point.times += 1
                point.last = now
                point.changed = self._changed
                return
        self._points.append(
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
        """Return what is new since a mark of this process; after any other mark, everything."""
        process, _, number = mark.partition(".")
        known = int(number) if process == self._process and number.isdecimal() and len(number) < 20 else 0
        return EventHistory(
            id=f"{self._node_id:x}",
            now=self._clock(),
            mark=f"{self._process}.{self._changed}",
            points=tuple(point for point in self._points if point.changed > known),
        )

    # ── what happens ───────────────────────────────────────────────────────────────────────────────

    def traced(self, event: trace.Event) -> None:
        """Remember a turning point of the core."""
        name = self._name
        match event:
            case trace.RoleChanged():
                self._role(event)
            case trace.VoteCast(term=term, candidate=candidate):
                verb = ("would vote" if event.pre else "voted") if event.granted else "refused to vote"
                because = f": {event.reason}" if event.reason else ""
                self.add("vote", f"{verb} for {name(candidate)} in term {term}{because}", term, candidate)
            case trace.LogTruncated(index=index):
                self.add("log", f"dropped its entries from {index} on, because the leader has others")
            case trace.ConfigurationChanged(index=index, configuration=configuration):
                members = self._members(configuration)
                self.add("configuration", f"uses the configuration of entry {index}: {members}")
            case trace.SnapshotTaken(index=index, size=size):
                self.add("snapshot", f"wrote a snapshot up to entry {index}, {size} bytes")
            case trace.SnapshotInstalled(index=index):
                self.add("snapshot", f"replaced its state by a snapshot up to entry {index}")
            case trace.TransferBegan(target=target):
                self.add("transfer", f"hands leadership over to {name(target)}", peer=target)
            case trace.TransferGivenUp(target=target, reason=reason):
                self.add("transfer", f"did not hand over to {name(target)}: {reason}", peer=target)

    def _role(self, event: trace.RoleChanged) -> None:
        term, before, self._leader = event.term, self._leader, event.leader_id
        if event.role == "leader":
            self.add("leader", f"was elected leader in term {term}", term)
        elif event.role == "pre-candidate":
            self.add("election", f"asks whether it would win an election: {event.reason}", term)
        elif event.role == "candidate":
            self.add("election", f"stands for election in term {term}", term)
        elif event.leader_id != NOBODY:
            leader = event.leader_id
            self.add("leader", f"follows {self._name(leader)} in term {term}", term, leader)
        elif before == self._node_id:
            self.add("leader", f"leads no longer, in term {term}: {event.reason}", term)
        elif before != NOBODY:
            self.add("leader", f"knows no leader in term {term}: {event.reason}", term)

    def _members(self, configuration: Configuration) -> str:
        groups = (
            ("voters", configuration.voters),
            ("and until the change is complete", configuration.outgoing),
            ("learners", configuration.learners),
        )
        return "; ".join(f"{what} {', '.join(sorted(map(self._name, ids)))}" for what, ids in groups if ids)

    def connection(self, peer: NodeId, connected: bool, problem: str) -> None:
        """Remember that the connection to a peer was made or lost."""
        what = "connected to" if connected else "lost the connection to"
        because = f": {problem}" if problem else ""
        self.add("connection", f"{what} {self._name(peer)}{because}", peer=peer)
