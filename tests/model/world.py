"""The state of the life-cycle model: the machines, their volumes, and what has really happened.

*Ghost* fields record the truth for the properties. No member's decision reads them.
"""

import enum
from collections.abc import Iterable
from functools import cache
from typing import Any, NamedTuple, Self

import msgspec

from oarlock.node.high_water_marks import HighWaterMark
from oarlock.node.rules import LossCause, State
from oarlock.raft import Role
from oarlock.wire.handshake import History

NAMES = "abcdef"
PLACES = range(3)
"""A *place* is a machine with its address. The last digit of a member's ID is its first place plus one.
The spare machines d, e and f take the copies of a, b and c, or their members after a move."""


def place_of(member: int) -> int:
    return member % 10 - 1


def cluster_id_of(founders: Iterable[int]) -> int:
    """Return the cluster ID that follows from the flags."""
    return 1000 + sum(1 << each for each in founders)


class Value(msgspec.Struct, frozen=True, cache_hash=True, gc=False):
    def but(self, **changes: Any) -> Self:
        return msgspec.structs.replace(self, **changes)


class Config(Value):
    voters: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    """Each one is promoted when it has caught up, and takes the seat of the voter at its place."""
    removed: frozenset[int] = frozenset()
    history: int = 0
    moved: frozenset[tuple[int, int]] = frozenset()
    """The members whose address was updated, with their places."""

    def address(self, member: int) -> int:
        return dict(self.moved).get(member, place_of(member))

    def with_address(self, member: int, place: int) -> Config:
        return self.but(moved=frozenset((dict(self.moved) | {member: place}).items()))

    def has(self, member: int) -> bool:
        return member in self.voters or member in self.learners

    def is_quorum(self, members: set[int]) -> bool:
        return 2 * len(self.voters & members) > len(self.voters)


def config_index(log: Log) -> int:
    """Return the index of the last configuration in a log."""
    return next(each.index for each in log if each.config == log[-1].config)


@cache
def member_at(config: Config, place: int) -> int:
    """Return the member that has this address; 0 if none has."""
    return next((each for each in (*config.learners, *config.voters) if config.address(each) == place), 0)


class Entry(Value):
    index: int
    term: int
    content: int
    """Differs between any two entries with the same index and term."""
    config: Config
    """The configuration in effect from this entry on."""


Log = tuple[Entry, ...]
_NO_CONFIG = Config()


class Wal(Value):
    """The directory `wal/`, which may be a volume of its own."""

    term: int = 0
    vote: int = 0
    log: Log = ()
    owner: int = 0
    """Ghost: the member all of whose promises are in it; 0 if it is, or descends from, a stale copy."""
    history: int = 0
    """The ID in its copy of the file HISTORY; 0 while it is with the directory that has written it."""


class Lost(NamedTuple):
    """The file LOST."""

    cause: LossCause
    mark: HighWaterMark = HighWaterMark()
    applied: int = 0
    """1 if the member was open, and had applied entries."""
    earlier: Lost | None = None
    """The record that an operator's order has replaced."""
    peer_urls: tuple[str, ...] = ()
    content: bytes = b""
    """The bytes of a file that today's release has not written."""


class Damage(enum.StrEnum):
    NONE = "none"
    STORE = "store"
    """Building the state again from the snapshot and the log repairs it."""
    SNAPSHOT = "snapshot"
    """The state is damaged again after that."""
    FILE = "file"
    """The directory cannot be opened, although its log can be read."""
    HIDDEN = "hidden"
    """The directory can be opened. Its member finds the damage while it runs."""
    WRONG = "wrong"
    """The state differs from the majority's, even after a rebuild. Only a check with a leader shows that."""


class Disk(Value):
    """A data directory."""

    member: int
    """0 if it has no file IDENTITY, but only PEERS and quarantines."""
    history: History
    """Without landmarks, which follow from `applied`."""
    wal: Wal | None
    applied: Log = ()
    """The state machine, which has each entry that the member knows to be committed."""
    unconfirmed: int = 0
    """The incarnation of an initial member that has not participated yet."""
    bound: tuple[tuple[int, int | None], ...] = ()
    """The file FOUNDING: the first incarnation that was heard of each other initial member."""
    lost: Lost | None = None
    moving: bool = False
    """Whether its member was killed while it moved the data into quarantine."""
    settled: tuple[str, ...] | None = ()
    """The file PEERS: the addresses in the settings that announce no move."""
    peer_urls: tuple[str, ...] = ()
    """The other addresses in that file, if the scenario has `needs_addresses`."""
    forced: bool = False
    damage: Damage = Damage.NONE
    quarantines: tuple[tuple[LossCause, Disk], ...] = ()
    foreign: str = ""
    """The name of a file that an operator has put into it."""
    lineage: int = 0
    """Ghost: the true history. It begins with a forced recovery, or with an election among members that have
    none, and passes to a member that has none with the first vote or entry."""
    born: int = 0
    """Ghost: distinguishes this directory and its copies from the others that the machine has had."""
    given_up: bool = False
    """Ghost: whether an operator has ordered its replacement."""
    is_copy: bool = False
    """Ghost: whether it belongs to a rehearsal or a clone."""

    @property
    def log(self) -> Log:
        return self.wal.log if self.wal else ()

    @property
    def config(self) -> Config:
        wal = self.wal
        return wal.log[-1].config if wal and wal.log else _NO_CONFIG

    @property
    def committed_config(self) -> Config:
        return self.applied[-1].config if self.applied else _NO_CONFIG


class Member(Value):
    """A process and the directory that it sees. Only `place` and `disk` outlast the process."""

    place: int
    disk: Disk | None = None
    state: State = State.STARTING
    """STARTING: the process does not run. A start is one step."""
    cause: LossCause | None = None
    role: Role = Role.FOLLOWER
    marks: tuple[tuple[int, HighWaterMark], ...] = ()
    confirmed_by: frozenset[int] = frozenset()
    ahead: tuple[tuple[int, Log], ...] = ()
    """For each place whose member had committed more than this one at their handshake: its entries."""
    forked: bool = False
    """Whether a leader has contradicted its log, so that this member has left its cluster."""
    fork_ends_with: int = 0
    """That leader, if this member returns once it is gone."""
    met_rival: bool = False
    """Ghost: whether that leader's log and this member's have a term from different leaders."""
    held_by: int | None = None
    """The place of the recovered member for which its start waits. Its state is BOOTSTRAPPING meanwhile."""
    unused: bool = False
    """Whether this process has bootstrapped alone, and has taken no write."""
    paused: bool = False
    """Whether it refuses requests. That ends unless a handshake renews it."""
    invited: Config = _NO_CONFIG
    """The members in its join response or its flags, which it dials until it has a log."""

    @property
    def listens(self) -> bool:
        return self.state is State.SERVING or self.state is State.BOOTSTRAPPING


class Flag(enum.StrEnum):
    """Whether the unit file has `--force-new-cluster`."""

    NONE = "none"
    MEANT = "meant"
    """Ghost: the operator has added it for the next start."""
    FORGOTTEN = "forgotten"


class Machine(Value):
    """What a machine has besides its member."""

    unmounted: Disk | None = None
    unmounted_wal: Wal | None = None
    copy: Disk | None = None
    flag: Flag = Flag.NONE
    off: bool = False
    full: bool = False
    """Whether its disk lacks the space for a quarantine."""
    staged: bool = False
    """Whether a restore was killed, and has left its staging directory."""
    skips_check: bool = False
    """Whether its flags have `--unsafe-skip-bootstrap-check`."""
    release: str = ""
    """The earlier release whose handshakes its member sends, if any."""
    founders: frozenset[int] | None = None
    """The initial members in its flags, if these have changed."""
    given: tuple[int, ...] = ()
    """For a `Replica`, the places of a, b and c in `initial_cluster`."""
    drawn: int = 0
    """Counts the random numbers drawn here, and the copies put in place."""


class World(Value):
    members: tuple[Member, ...]
    machines: tuple[Machine, ...]
    links: frozenset[tuple[int, int]] = frozenset()
    """Pairs of places, in both orders, whose members have accepted each other."""
    buggy: bool = False
    """Whether the installed software fails to apply the last committed entry."""
    spent: tuple[str, ...] = ()
    """The bounded steps that were taken, sorted."""
    drawn: int = 0
    """Counts histories and their IDs."""
    committed: frozenset[tuple[int, Entry]] = frozenset()
    """Ghost: each entry that a leader has committed, with its lineage."""
    seats: frozenset[tuple[int, int, int]] = frozenset()
    """Ghost: the lineage, the ID and the birth of each directory that has exchanged a vote or an entry."""
    misled: frozenset[int] = frozenset()
    """Ghost: the lineages in which a stale copy has exchanged a vote or an entry."""
    ended: frozenset[int] = frozenset()
    """Ghost: the lineages that an operator has ended on purpose, by a forced recovery."""
    aware: frozenset[tuple[int, int]] = frozenset()
    """Ghost: each recovered lineage, with the places that were connected to a leader that has dialled it."""
    now: int = 0
    """The time, if the scenario has one. Each accident advances it."""
    violated: str = ""
    """Ghost: the property that the last step has violated."""

    def put(self, *changed: Member) -> World:
        """Return the world with these members. Those that have closed lose their connections."""
        members, links = list(self.members), self.links
        for member in changed:
            members[member.place] = member
            if member.forked or not member.listens:
                links = _without(links, member.place)
        return self.but(members=tuple(members), links=links)

    def equip(self, place: int, **changes: Any) -> World:
        machines = list(self.machines)
        machines[place] = machines[place].but(**changes)
        return self.but(machines=tuple(machines))

    def link(self, one: int, other: int, linked: bool) -> World:
        if ((one, other) in self.links) == linked:
            return self
        return self.but(links=self.links ^ {(one, other), (other, one)})

    def draw(self, place: int) -> tuple[World, int]:
        """Return a number that was never used, and is a valid member ID for this place."""
        drawn = self.machines[place].drawn + 1
        return self.equip(place, drawn=drawn), 10 * drawn + place + 1

    def peers(self, member: Member) -> list[Member]:
        """Return the members with which this one can exchange votes and entries."""
        place, links = member.place, self.links
        return [each for each in self.members if (place, each.place) in links and each.state is State.SERVING]

    def reached(self, place: int) -> int:
        """Return how many members have accepted the one at this place, even if they do not participate."""
        return sum(one == place for one, _ in self.links)

    def leaders(self) -> list[Member]:
        """Return the leaders that are connected to a quorum, so that their clusters serve."""
        return [
            each
            for each in self.members
            if each.role is Role.LEADER
            and each.disk.config.is_quorum({peer.disk.member for peer in (each, *self.peers(each))})
        ]

    def led(self) -> set[int]:
        """Return the places whose members know such a leader."""
        return {
            each.place
            for leader in self.leaders()
            for each in (leader, *self.peers(leader))
            if each.disk.wal.term == leader.disk.wal.term
        }


@cache
def _without(links: frozenset[tuple[int, int]], place: int) -> frozenset[tuple[int, int]]:
    return frozenset(link for link in links if place not in link)
