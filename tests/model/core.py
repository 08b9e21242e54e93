"""A model of three real cores (`oarlock.raft.Raft`), with their disks and a network.

A member's step depends only on its own state and its input. So the core runs once for each such pair, and a
state of the whole cluster is a few numbers.

Each direction between two members holds the latest messages that were sent. Any of them may arrive at any
time, or never. Time stands still: instead, a member may stand for election at any moment.
"""

import enum
import pickle
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import NamedTuple

import msgspec

from oarlock.errors import InvariantViolated, LogForked, WireError
from oarlock.raft import NOBODY, Config, Configuration, Message, Raft, Role
from oarlock.raft.membership import bootstrap
from oarlock.raft.ready import Ready
from oarlock.raft.types import Entry, HardState

IDS = (1, 2, 3)
ELECTION_SAFETY = "a term has one leader"
STATE_MACHINE_SAFETY = "all members apply the same entry at an index"
LEADER_COMPLETENESS = "each member that could be elected has all applied entries on its disk"
NO_ERRORS = "the core raises no error"

_FOR_PEOPLE = {"leaderless_because", "leader_silence", "_transfers"}
"""Attributes of the core that none of its own decisions reads."""


@dataclass(frozen=True)
class Bounds:
    """What may happen in the model of the core."""

    candidates: tuple[str, ...]
    """For each election in turn, the members that may stand: ("1", "23") is member 1, and then 2 or 3."""
    writes: int = 0
    crashes: int = 0
    crashing: str = "123"
    """The members that may crash."""
    in_flight: int = 1
    """Number of messages in each direction. With more than one, they overtake each other."""
    duplicates: bool = False
    """Whether a message may arrive again."""
    slow_disks: str = ""
    """The members whose writes complete in a step of their own, so that a crash can lose them."""
    pre_vote: bool = False
    """Whether an election begins with a PreVote. Otherwise it begins as in a leadership transfer."""


class _NoChance(Random):
    def random(self) -> float:
        return 0.0

    def __reduce__(self) -> tuple:
        return _no_chance, ()


@cache
def _no_chance() -> Random:
    return _NoChance()


@dataclass
class _Member:
    """A core and its driver: see `oarlock.raft.ready`."""

    raft: Raft
    hard_state: HardState
    log: tuple[Entry, ...]
    writing: list[Ready] = field(default_factory=list)

    @classmethod
    def start(cls, member: int, hard_state: HardState, log: tuple[Entry, ...]) -> _Member:
        config = Config(id=member, append_bytes_max=1)  # so that a follower can get a part of the log
        return cls(Raft(config, hard_state, log, random=_no_chance(), now=0.0), hard_state, log)

    def work(self, complete: int, slow: bool) -> tuple[list[Message], list[Entry]]:
        """Do what the core asks for, and return the sent messages and the applied entries.

        Args:
            complete: the number of writes that complete although the disk is slow.
        """
        sent, applied = [], []
        while True:
            if ready := self.raft.ready():
                sent += ready.messages
                applied += ready.committed
                if ready.must_store or ready.messages_after_stored:
                    self.writing.append(ready)
            elif self.writing and (complete > 0 or not slow or not self.writing[0].must_store):
                done, complete = self.writing.pop(0), complete - 1
                self.hard_state = done.hard_state or self.hard_state
                if done.entries:
                    self.log = self.log[: done.entries[0].index - 1] + done.entries
                sent += done.messages_after_stored
                self.raft.stored(done.number)
            else:
                if not self.writing:
                    self.raft.outbox.number = 0  # it only has to order the writes in progress
                return sent, applied


def _frozen(value: object) -> Hashable:
    """Return a key that is equal for objects with equal content."""
    if value is None or isinstance(value, int | float | str | bytes | enum.Enum | Random):
        return value
    if isinstance(value, Raft):
        return value.id  # a part of the core refers back to it
    if isinstance(value, msgspec.Struct):
        return value if value.__struct_config__.frozen else _frozen(msgspec.structs.astuple(value))
    if isinstance(value, dict):
        return tuple((key, _frozen(item)) for key, item in sorted(value.items()) if key not in _FOR_PEOPLE)
    if hasattr(value, "__iter__"):
        return tuple(map(_frozen, value))
    slots = [name for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ())]
    return _frozen({**getattr(value, "__dict__", {}), **{name: getattr(value, name) for name in slots}})


def _way(message: Message) -> int:
    return (message.sender - 1) * len(IDS) + message.to - 1


class _Known(NamedTuple):
    """A member's state, and what the model has to know of it."""

    pickled: bytes
    leads: int
    """The term that it leads; 0 if none."""
    log: tuple[Entry, ...]
    writes: bool


class Cluster(NamedTuple):
    members: tuple[int, ...]
    """The number of each member's state."""
    network: tuple[tuple[int, ...], ...]
    """The numbers of the messages in each direction, oldest first."""
    spent: tuple[int, int, int] = (0, 0, 0)
    """Elections, writes and crashes."""
    leaders: frozenset[tuple[int, int]] = frozenset()
    applied: tuple[Entry, ...] = ()
    violated: str = ""


class Core:
    """Three cores within some bounds, as a model for the explorer."""

    def __init__(self, bounds: Bounds) -> None:
        self._bounds = bounds
        self._known: list[_Known] = []
        self._numbers: dict[Hashable, int] = {}
        self._messages: list[Message] = []
        self._message_numbers: dict[Message, int] = {}
        self._arrivals: list[tuple[str, int]] = []
        self._react, self._is_complete = cache(self._react), cache(self._is_complete)
        members = [_Member.start(each, *bootstrap(Configuration(voters=IDS))) for each in IDS]
        for member in members:
            member.work(0, slow=False)
        self.initial = Cluster(
            tuple(map(self._number, members)), ((),) * len(IDS) ** 2, applied=members[0].log
        )

    @property
    def core_steps(self) -> int:
        """How often a core has really run."""
        return self._react.cache_info().misses

    def steps(self, cluster: Cluster) -> Iterator[tuple[str, Cluster]]:
        bounds, (elections, writes, crashes) = self._bounds, cluster.spent
        inputs: list[tuple[str, int, int | str, tuple[int, int, int]]] = [
            (*self._arrivals[message], message, cluster.spent) for way in cluster.network for message in way
        ]
        for member, state in zip(IDS, cluster.members, strict=True):
            known = self._known[state]
            if known.writes:
                inputs.append((f"{member} completes a write", member, "store", cluster.spent))
            if known.leads and writes < bounds.writes:
                inputs.append(
                    (f"{member} proposes", member, f"write {writes}", (elections, writes + 1, crashes))
                )
            if not known.leads and str(member) in "".join(bounds.candidates[elections : elections + 1]):
                inputs.append((f"{member} stands", member, "stand", (elections + 1, writes, crashes)))
            if crashes < bounds.crashes and str(member) in bounds.crashing:
                inputs.append((f"{member} restarts", member, "crash", (elections, writes, crashes + 1)))
        for step, member, event, spent in inputs:
            if (after := self._after(cluster, member, event, spent)) is not None:
                yield step, after

    def _after(self, cluster: Cluster, member: int, event: int | str, spent: tuple) -> Cluster | None:
        members, network, _, leaders, applied, violated = cluster
        state, sent, entries, error = self._react(members[member - 1], event)
        if error:
            return cluster._replace(violated=error)
        if state == members[member - 1] and not sent:
            return None  # as if it had never arrived
        ways = list(network)
        if isinstance(event, int) and not self._bounds.duplicates:
            way = _way(self._messages[event])
            ways[way] = tuple(each for each in ways[way] if each != event)
        for way, message in sent:
            if message not in ways[way]:
                ways[way] = (*ways[way], message)[-self._bounds.in_flight :]
        if (term := self._known[state].leads) and (term, member) not in leaders:
            violated = ELECTION_SAFETY if term in dict(leaders) else ""
            leaders |= {(term, member)}
        for entry in entries:
            if entry.index > len(applied):
                applied += (entry,)
            elif entry != applied[entry.index - 1]:
                violated = STATE_MACHINE_SAFETY
        members = (*members[: member - 1], state, *members[member:])
        return Cluster(members, tuple(ways), spent, leaders, applied, violated)

    def violation(self, cluster: Cluster) -> str:
        return cluster.violated or (
            "" if self._is_complete(cluster.members, cluster.applied) else LEADER_COMPLETENESS
        )

    def _is_complete(self, members: tuple[int, ...], applied: tuple[Entry, ...]) -> bool:
        logs = [self._known[state].log for state in members]
        ends = [(log[-1].term, log[-1].index) for log in logs]
        needed = sorted(ends)[len(IDS) // 2]
        return all(
            log[: len(applied)] == applied for log, end in zip(logs, ends, strict=True) if end >= needed
        )

    def _react(self, state: int, event: int | str) -> tuple[int, tuple, tuple[Entry, ...], str]:
        """Run a core. Return its next state, the sent messages, the applied entries, and any error."""
        member: _Member = pickle.loads(self._known[state].pickled)
        raft = member.raft
        try:
            if isinstance(event, int):
                raft.step(self._messages[event], 0.0)
            elif event == "stand" and self._bounds.pre_vote:
                raft.become_pre_candidate()
            elif event == "stand":
                raft.become_follower(raft.term, NOBODY, "")
                raft.become_candidate(transfer=True)
            elif event == "crash":
                member = _Member.start(raft.id, member.hard_state, member.log)
            elif event != "store":
                raft.propose([event.encode()], 0.0)
            sent, applied = member.work(event == "store", slow=str(raft.id) in self._bounds.slow_disks)
        except (InvariantViolated, LogForked, WireError) as error:
            return state, (), (), f"{NO_ERRORS}: {error}"
        ways = tuple((_way(each), self._message_number(each)) for each in sent)
        return self._number(member), ways, tuple(applied), ""

    def _number(self, member: _Member) -> int:
        number = self._numbers.setdefault(_frozen((member, vars(member.raft))), len(self._known))
        if number == len(self._known):
            leads = member.raft.term if member.raft.role is Role.LEADER else 0
            self._known.append(_Known(pickle.dumps(member), leads, member.log, bool(member.writing)))
        return number

    def _message_number(self, message: Message) -> int:
        number = self._message_numbers.setdefault(message, len(self._messages))
        if number == len(self._messages):
            self._messages.append(message)
            self._arrivals.append((f"{message.to} receives {message}", message.to))
        return number


SCENARIOS = {
    "two elections": Bounds(("1", "123")),
    "three elections": Bounds(("1", "2", "1")),
    "pre-vote": Bounds(("1", "2"), pre_vote=True),
    "write": Bounds(("1", "2"), writes=1),
    "reordering": Bounds(("1",), in_flight=3),
    "duplicates": Bounds(("1", "2"), duplicates=True),
    "slow disks": Bounds(("1",), crashes=1, slow_disks="123"),
    "crash of a voter": Bounds(("1", "2"), crashes=1, slow_disks="3", crashing="3"),
}
LARGER = {
    "any three elections": Bounds(("1", "123", "123")),
    "three elections and a write": Bounds(("1", "2", "1"), writes=1),
    "reordering and a write": Bounds(("1",), writes=1, in_flight=2),
    "slow disks and a write": Bounds(("1",), writes=1, crashes=1, slow_disks="123"),
    "two elections and any crash": Bounds(("1", "2"), crashes=1, slow_disks="3"),
}
