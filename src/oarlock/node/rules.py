"""The decisions in a member's life cycle, as pure functions.

`docs/internals/life-cycle.md` explains them. `oarlock.node.node` and `oarlock.node.vetting` act on these
rules, and the model check in `tests/model` explores them exhaustively.
"""

import enum
from collections.abc import Callable, Collection, Iterable
from itertools import groupby, pairwise
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from oarlock.node.bootstrap import is_confirmed
from oarlock.node.high_water_marks import HighWaterMark
from oarlock.raft.types import Configuration, Index, Member, NodeId, Term
from oarlock.wire.handshake import (
    Hello,
    HelloAccepted,
    HelloRejected,
    History,
    Join,
    Landmark,
    Origin,
    RejectionCode,
)

LANDMARKS_MAX = 64
INCARNATIONS_MAX = 16
"""Size limits that let a `History` fit into a handshake message."""
CLAIM_SECONDS = 2.0
"""How long an initial member without data waits for a cluster to claim its address, if that cluster may have
outgrown its initial members. Peers dial at least once a second."""
_SEEN_BEFORE = (RejectionCode.FORGOTTEN, RejectionCode.REMOVED)


class State(enum.StrEnum):
    """A state in a member's life cycle."""

    STARTING = "starting"
    """The member loads its data, and checks with its peers whether the data is stale."""
    JOINING = "joining"
    """The member has no data, and requests its ID from a cluster."""
    BOOTSTRAPPING = "bootstrapping"
    """The member has no data, and waits until the other initial members confirm that it is new."""
    SERVING = "serving"
    """The member votes and acknowledges entries."""
    SUSPECT = "suspect"
    """The member does not use its data, and requests a new ID from its cluster."""
    HALTED = "halted"
    """The member cannot apply an entry, and waits to be restarted with a bug fix or a newer release."""


TRANSITIONS = {
    State.STARTING: (State.JOINING, State.BOOTSTRAPPING, State.SERVING, State.SUSPECT, State.HALTED),
    State.JOINING: (State.STARTING,),
    State.BOOTSTRAPPING: (State.SERVING, State.STARTING),
    State.SERVING: (State.STARTING,),
    State.SUSPECT: (State.STARTING,),
    State.HALTED: (),
}
"""The states that may follow each state, within one process."""


# ---- Comparing histories


class HandshakeParty(NamedTuple):
    """One side of a handshake."""

    member: NodeId
    history: History


class HistoryRelation(enum.Enum):
    """How the logs of two members relate. Members exchange messages only if their relation is `SAME`."""

    SAME = "same"
    OTHER = "other"
    """The logs have different origins."""
    FORKED = "forked"
    """The logs have the same origin, but different committed entries."""


def relation(own: HandshakeParty, peer: HandshakeParty, *, known: bool) -> HistoryRelation:
    """Compare two members' histories.

    Args:
        known: whether the peer is, or was, in this member's configuration.
    """
    if not _same_history(own, peer, known):
        return HistoryRelation.OTHER
    forked = has_forked(own.history.landmarks, peer.history.landmarks)
    return HistoryRelation.FORKED if forked else HistoryRelation.SAME


def _same_history(own: HandshakeParty, peer: HandshakeParty, known: bool) -> bool:
    one, other = own.history, peer.history
    if one.cluster_id != other.cluster_id:
        return False
    if one.id and other.id:
        return one.id == other.id
    ours, theirs = dict(one.incarnations), dict(other.incarnations)
    if peer.member in ours.keys() - theirs.keys() or own.member in theirs.keys() - ours.keys():
        return False  # an initial member knows its own incarnation, so this data predates it
    if agreements := _agreements(one, other):
        # A bootstrap confirms only one incarnation per member, so any others that were seen do not count.
        # Restored members do not wait for confirmation.
        return any(agreements) if one.origin == other.origin == Origin.BOOTSTRAP else all(agreements)
    if one.id or other.id:
        # All members were connected when the ID was chosen, so only data of 0.1 has no incarnation.
        return not (theirs if one.id else ours) and (known or not one.id)
    return True


def _agreements(one: History, other: History) -> list[bool]:
    """Compare the data directory IDs that two histories record, with one result per common initial member."""
    theirs = dict(other.incarnations)
    return [incarnation == theirs[member] for member, incarnation in one.incarnations if member in theirs]


def has_forked(one: Iterable[Landmark], other: Iterable[Landmark]) -> bool:
    """Return whether these entries conflict, so that no single log can contain them all."""
    for first, second in pairwise(sorted((*one, *other))):
        if first.term > second.term:
            return True
        if first.index == second.index and (
            first.term != second.term or 0 != first.checksum != second.checksum
        ):
            return True
    return False


def merged(own: HandshakeParty, peer: History) -> History:
    """Add a compatible peer's history ID and data directory IDs to this member's `History`."""
    history = own.history
    if history.origin == Origin.UPGRADE != peer.origin and not peer.id:
        return history  # it may be an initial member that has started without its volume
    known = dict(peer.incarnations) | dict(history.incarnations)
    if peer.id and not history.id:
        history = replace(history, id=peer.id, began=peer.began)
    return with_incarnations(history, own.member, known)


def own_incarnations(history: History) -> tuple[int, ...]:
    """Return the incarnations that no other history has. A forced recovery keeps those of its source."""
    return () if history.origin == Origin.RECOVERY else tuple(each for _, each in history.incarnations)


def with_incarnations(history: History, member: NodeId, known: dict[NodeId, int]) -> History:
    """Store data directory IDs in a `History` up to its size limit, starting with this member's own ID."""
    kept = sorted(known.items(), key=lambda item: (item[0] != member, item[0]))[:INCARNATIONS_MAX]
    return replace(history, incarnations=tuple(sorted(kept)))


def thinned(landmarks: Iterable[Landmark]) -> tuple[Landmark, ...]:
    """Keep only the first and the last recorded entry of each recent term, to limit the handshake's size."""
    by_index = {landmark.index: landmark for landmark in sorted(landmarks)}  # preferably with a checksum
    kept: list[Landmark] = []
    for _, of_term in groupby(by_index.values(), key=lambda landmark: landmark.term):
        first, *later = of_term
        kept += (first, *later[-1:])
    return tuple(kept[-LANDMARKS_MAX:])


def supersedes(new: History, old: History) -> bool:
    """Return whether the new history was created by a forced recovery from the old one."""
    cluster_id, history_id = new.parent
    if cluster_id != old.cluster_id:
        return False
    if history_id and old.id:
        return history_id == old.id
    agreements = _agreements(new, old)  # a recovery keeps the incarnations
    return any(agreements) or not agreements


def are_rivals(recovered: History, other: History) -> bool:
    """Return whether another cluster is the one that was recovered, or was also recovered from it."""
    if other.cluster_id == recovered.cluster_id:
        return False
    # A recovery keeps the incarnations, so they also identify the result of several recoveries.
    return recovered.parent[0] in (other.cluster_id, other.parent[0]) or any(_agreements(recovered, other))


# ---- Whether a member may use its data


class LossCause(enum.StrEnum):
    """Why a member does not use its data. The enum values are stored on disk, so they must never change."""

    EMPTY = "empty"
    """The member has no data, but has participated in its cluster before."""
    UNREADABLE = "unreadable"
    """Part of the data is damaged or missing."""
    STALE = "stale"
    """The data lacks a vote or an entry that a peer has seen."""
    REPLACED = "replaced"
    """The data belongs to an old member ID, which the cluster has since replaced with a new one."""
    SPLIT = "split"
    """The member runs as a single-member cluster, but its address belongs to a member of another cluster."""
    SUPERSEDED = "superseded"
    """The member's cluster was replaced by a new one in a forced recovery, such as `--force-new-cluster`."""
    DIVERGED = "diverged"
    """The state machine is damaged or differs from the majority, even after it was rebuilt from the log."""
    MIXED = "mixed"
    """The log and the other files in the data directory come from unrelated or diverged clusters. An operator
    has to resolve this mismatch."""
    ORDERED = "ordered"
    """An operator has requested the member's replacement."""


class LogPosition(NamedTuple):
    """The term, vote and log position of a member's data."""

    term: Term
    voted: bool
    """Whether the member has voted in this term."""
    last_index: Index
    term_at: Callable[[Index], Term | None]
    """Returns the term of an entry; None if it was compacted."""


def is_stale(own: LogPosition, mark: HighWaterMark) -> bool:
    """Return whether a member's data lacks a term, vote or entry that a peer has seen from it.

    The log is checked only if the member's term equals the term that the peer last saw, because a later
    leader may have overwritten acknowledged entries. Comparing log lengths is not enough, because stale data
    may have a longer tail that was later truncated.
    """
    if own.term != mark.term:
        return own.term < mark.term
    if mark.voted and not own.voted:
        return True
    if own.last_index < mark.index:
        return True
    return bool(mark.entry_term) and own.term_at(mark.index) not in (None, mark.entry_term)


def mark_in(reply: HelloAccepted | HelloRejected) -> HighWaterMark:
    return HighWaterMark(reply.seen_term, reply.seen_index, reply.seen_entry_term, reply.seen_vote)


def loss_in_reply(
    own: LogPosition, reply: HelloAccepted | HelloRejected, *, confirms: bool
) -> LossCause | None:
    """Return the data loss that the reply of a peer with the same history reveals, or None.

    Args:
        confirms: whether this member waits to be confirmed as new, and the peer is an initial member. A
            member that joined later has recorded no incarnations.
    """
    if isinstance(reply, HelloRejected) and reply.replaced:
        return LossCause.REPLACED
    if is_stale(own, mark_in(reply)):
        return LossCause.STALE
    seen_before = isinstance(reply, HelloRejected) and reply.code in _SEEN_BEFORE
    return LossCause.EMPTY if confirms and seen_before else None


class Standing(NamedTuple):
    """What a member knows about itself when it meets a peer."""

    member: NodeId
    history: History
    configuration: Configuration
    last: Landmark
    """The last entry of its log."""
    has_data: bool
    """Whether it has more than the bootstrap entry."""
    young: bool
    """Whether its history began only seconds ago."""
    reached: int | None
    """How many peers it has reached since it was opened; None until they have had time to reply. Learners
    count, because its configuration may be out of date."""

    @property
    def alone(self) -> bool:
        """Whether it has always been the only member of its cluster."""
        return self.configuration.ids == (self.member,) and not self.configuration.removed

    @property
    def empty(self) -> bool:
        """Whether it is one of several initial members, and has only the bootstrap entry."""
        voters, bootstrapped = self.configuration.voters, self.history.origin == Origin.BOOTSTRAP
        return self.member in voters and len(voters) > 1 and bootstrapped and not self.has_data


def admits(caller: Hello, *, known: bool) -> bool:
    """Return whether to talk to a caller of the same history. An unknown learner may belong to a copy."""
    return known or not caller.learner


def yields_to_caller(own: Standing, caller: Hello, relation: HistoryRelation) -> LossCause | None:
    """Return why a member must join the cluster of a peer that has dialed its address, or None.

    Anybody can dial, so a caller never displaces data that this member shares with a peer.
    """
    ours, theirs = own.history, caller.history
    if theirs is None or caller.incarnation or caller.learner:
        return None
    if relation is not HistoryRelation.OTHER:
        if own.alone:
            return LossCause.SPLIT  # a second voter needs this one's vote, so the data is stale
        return LossCause.EMPTY if own.empty and caller.has_leader and caller.to != own.member else None
    # A cluster that needs this member for its majority has no leader, and is recognized by its ID.
    predecessor = ours.cluster_id == theirs.cluster_id and bool(theirs.landmarks)
    if own.alone and ours.origin == Origin.BOOTSTRAP:
        older = theirs.began <= ours.began and theirs.parent != (ours.cluster_id, ours.id)
        return LossCause.SPLIT if (caller.has_leader and older) or (predecessor and own.young) else None
    return LossCause.EMPTY if own.empty and predecessor else None  # a clone may list this address by mistake


def yields_to_peer(own: Standing, theirs: History, *, added: bool) -> LossCause | None:
    """Return why a member must join another history that it has found at a peer's address, or None.

    Args:
        added: whether the peer's cluster has a new member at this member's address.
    """
    if own.empty and theirs.landmarks:
        return LossCause.EMPTY
    covered = any(each.term == own.last.term and each.index >= own.last.index for each in theirs.landmarks)
    loses_nothing = covered and not has_forked(own.history.landmarks, theirs.landmarks)
    isolated = own.reached is not None and 2 * (1 + own.reached) <= len(own.configuration.voters)
    if supersedes(theirs, own.history) and added and isolated and loses_nothing:
        return LossCause.SUPERSEDED
    return None


def needs_no_op(leader: Standing, theirs: History) -> bool:
    """Return whether a leader needs a new entry, so that no follower yields to a recovered peer."""
    if not theirs.landmarks:  # the peer may still be loading a log that has every entry
        return supersedes(theirs, leader.history)
    return yields_to_peer(leader._replace(reached=0), theirs, added=True) is not None


def is_stored(cause: LossCause, *, can_reopen: bool = True) -> bool:
    """Return whether this kind of data loss must be recorded on disk, because the data does not reveal it.

    Other kinds are detected again at the next start, but too late for a member that cannot be reopened.
    """
    proven = cause in (LossCause.STALE, LossCause.REPLACED, LossCause.SPLIT, LossCause.ORDERED)
    return proven or not can_reopen


def still_applies(cause: LossCause, mark: HighWaterMark, own: LogPosition | None, *, was_open: bool) -> bool:
    """Return whether the data loss recorded by an earlier run still applies to the current data.

    A different volume may have been mounted since the loss was recorded.

    Args:
        own: the data's current position; None if it is unreadable.
        was_open: whether that run had applied entries.
    """
    if cause is LossCause.STALE:
        return own is None or is_stale(own, mark)
    opening_shows_it = cause is LossCause.MIXED or (cause is LossCause.UNREADABLE and not was_open)
    return is_stored(cause) or not opening_shows_it


def history_to_rejoin(cause: LossCause, own: History | None) -> History | None:
    """Return the `History` of the cluster that a member must rejoin, or None if any cluster will do."""
    if own is None or cause in (LossCause.EMPTY, LossCause.SPLIT, LossCause.ORDERED):
        return None
    return replace(own, landmarks=())


def may_replace(own: History, wanted: History | None) -> bool:
    """Return whether this cluster may give a new ID to a member that wants to rejoin the cluster `wanted`."""
    if wanted is None or supersedes(own, wanted):
        return True
    return _same_history(HandshakeParty(0, own), HandshakeParty(0, wanted), True)


def obeys_force_flag(*, disarmed: bool, others_answer: bool) -> bool:
    """Return whether `--force-new-cluster` has an effect on a member with data.

    Args:
        disarmed: whether the previous start also had the flag, or this is the first start after a restore.
    """
    return not disarmed and not others_answer


# ---- How a member starts


class Facts(NamedTuple):
    """What a member knows before it opens its data."""

    suspicion: LossCause | None = None
    """Why it must not use its data."""
    knows_peers: bool = True
    can_reopen: bool = True
    """Whether this process can open the state machine again."""
    auto_replace: bool = True
    has_disk: bool = True
    has_identity: bool = False
    """Whether it has its IDs, from its data directory or from a cluster that has just accepted it."""
    initial_members: int = 0
    """How many initial members its settings list; 0 if it is not one of them."""
    add_self: bool = False
    may_found: bool = False
    """Whether it has `join`, but may also bootstrap a cluster, and has yet to ask those addresses."""
    is_local: bool = False
    """Whether it listens only on loopback, and without authentication, as in a test."""


class Action(enum.Enum):
    """The first step of a member's start. The values are the words of the manual."""

    REFUSE = "exit with the reason"
    AWAIT_OPERATOR = "wait for an operator"
    REJOIN = "rejoin under a new ID"
    RESUME = "resume, after asking the peers"
    DISCOVER = (
        "join if an address has data; [bootstrap](#bootstrap-by-discovery) only once all have answered that "
        "they have none"
    )
    JOIN = "join"
    BOOTSTRAP = "bootstrap"


class Plan(NamedTuple):
    """How a member starts. The fields after `action` apply only as long as it has no data."""

    action: Action
    claim_seconds: float = 0.0
    """How long it first waits for a cluster to claim its address. Members that came later may have the state,
    and it learns of them only when they call."""
    in_memory: bool = False
    """Whether it follows the rules for members without a disk. It then waits for the reply of each reachable
    peer, so that restarted members do not confirm each other beside one that has kept running. It also keeps
    its incarnation between attempts, because its peers would never confirm a second one."""
    needs_all: bool = False
    """Whether every other initial member has to confirm that it is new. Any number of members without disks
    can lose their data at once, so one that is unreachable may be the only one with the state."""

    def is_confirmed(self, initial_members: int, confirmations: int) -> bool:
        """Return whether enough of the other initial members have confirmed that this one is new."""
        if self.needs_all:
            return confirmations >= initial_members - 1
        return is_confirmed(initial_members, confirmations)


class Row(NamedTuple):
    """One rule for a member's start."""

    text: str
    """The condition, in the words of the manual."""
    applies: Callable[[Facts], bool]
    plan: Plan


def _is_stranded(facts: Facts) -> bool:
    return facts.suspicion is not None and not (facts.knows_peers and facts.can_reopen)


def _needs_operator(facts: Facts) -> bool:
    if facts.suspicion in (None, LossCause.ORDERED):
        return False
    return facts.suspicion is LossCause.MIXED or not facts.auto_replace


def _may_be_outgrown(facts: Facts) -> bool:
    """Return whether members that an initial member does not know may have the state without it."""
    if facts.add_self:
        return facts.initial_members > 0
    return facts.initial_members == 1 and not facts.is_local


RESUME = Plan(Action.RESUME)
START = (
    Row("has suspect data, and knows no peer or cannot be reopened", _is_stranded, Plan(Action.REFUSE)),
    Row(
        "has restarted without a disk, and replacement is off",
        lambda facts: _needs_operator(facts) and not facts.has_disk,
        Plan(Action.REFUSE),
    ),
    Row(
        "has mixed volumes, or suspect data while replacement is off",
        _needs_operator,
        Plan(Action.AWAIT_OPERATOR),
    ),
    Row(
        "has suspect data, or `PEERS` without `IDENTITY`",
        lambda facts: facts.suspicion is not None,
        Plan(Action.REJOIN),
    ),
    Row(
        "has its IDs, and may be outgrown",
        lambda facts: facts.has_identity and _may_be_outgrown(facts),
        Plan(Action.RESUME, CLAIM_SECONDS),
    ),
    Row("has its IDs", lambda facts: facts.has_identity, RESUME),
    Row(
        "has `bootstrap_expect`, or `join` beside `initial_cluster`",
        lambda facts: facts.may_found,
        Plan(Action.DISCOVER),
    ),
    Row("is no initial member", lambda facts: not facts.initial_members, Plan(Action.JOIN)),
    Row(
        "has a disk, and may be outgrown",
        lambda facts: facts.has_disk and _may_be_outgrown(facts),
        Plan(Action.BOOTSTRAP, CLAIM_SECONDS),
    ),
    Row("has a disk", lambda facts: facts.has_disk, Plan(Action.BOOTSTRAP)),
    Row(
        "has no disk, and is taken for a test: on loopback, with neither authentication nor `add_self`",
        lambda facts: facts.is_local and not facts.add_self,
        Plan(Action.BOOTSTRAP, in_memory=True),
    ),
    Row(
        "has no disk, and may be outgrown",
        _may_be_outgrown,
        Plan(Action.BOOTSTRAP, CLAIM_SECONDS, in_memory=True, needs_all=True),
    ),
    Row("has no disk", lambda facts: True, Plan(Action.BOOTSTRAP, in_memory=True, needs_all=True)),
)
"""The first row that applies wins. `pytest tests/node/test_start.py --rewrite` updates the manual's copy."""


def start(facts: Facts) -> Plan:
    """Decide how a member starts, or continues after its data has become suspect."""
    return next(row.plan for row in START if row.applies(facts))


# ---- How a member answers a join request


class Seat(NamedTuple):
    """What a member knows about the entry of its configuration to which a join request refers."""

    member: Member
    votes: bool
    has_added_itself: bool
    replaces_another: bool
    """Whether it has yet to take the place of an ID that has lost its data."""
    has_started: bool
    is_connected: bool


class JoinVerdict(enum.Enum):
    """What a member does about a join request."""

    UNKNOWN = enum.auto()
    """Reject it, because an operator has to add the caller first."""
    ADD = enum.auto()
    """Add the caller as a newcomer, if it may add itself."""
    URL_TAKEN = enum.auto()
    ADMIT = enum.auto()
    """Give the caller the ID that it has chosen itself."""
    ADMIT_IF_CURRENT = enum.auto()
    """Give the caller the ID of the entry, once the leader has confirmed the configuration."""
    STARTED_BEFORE = enum.auto()
    """Reject it, because the caller needs a new ID, and proposes none."""
    RUNNING = enum.auto()
    REPLACE = enum.auto()


def answer_join(join: Join, seat: Seat | None, removed: Collection[NodeId] = ()) -> JoinVerdict:
    """Decide on a join request, so that no two processes ever get the same ID.

    Args:
        seat: None if the request refers to no member.
        removed: the IDs whose removal the cluster remembers.
    """
    if seat is None:
        # A member that has had data may have been removed, and only an operator brings it back.
        was_evicted = join.by_name and join.former not in removed
        return JoinVerdict.ADD if join.newcomer and (was_evicted or not join.lost) else JoinVerdict.UNKNOWN
    if seat.member.id == join.successor:
        return JoinVerdict.ADMIT
    if join.newcomer and seat.member.name not in ("", join.name):
        return JoinVerdict.URL_TAKEN
    if seat.member.id == join.newcomer:
        return JoinVerdict.ADMIT
    # An earlier process that chose this ID itself may have used it.
    was_chosen = seat.has_added_itself or join.by_name or (bool(join.newcomer) and seat.replaces_another)
    if not (seat.votes or join.lost or was_chosen or seat.has_started):
        return JoinVerdict.ADMIT_IF_CURRENT
    if not successor(join, seat):
        return JoinVerdict.STARTED_BEFORE
    return JoinVerdict.RUNNING if seat.is_connected else JoinVerdict.REPLACE


def successor(join: Join, seat: Seat) -> NodeId:
    """Return the new ID for a member that is replaced. A newcomer's successor may promote itself, too."""
    if seat.has_added_itself and not seat.votes:
        return join.newcomer or join.successor
    return join.successor


# ---- State machine failures


class RecoveryAction(enum.Enum):
    """What a member does if its state machine is damaged, or fails to apply an entry."""

    REBUILD = "rebuild"
    """Rebuild the state from the snapshot and the log."""
    REPLACE = "replace"
    HALT = "halt"


def remedy(*, rebuilt: bool, damaged: bool, entry: Index, failed_before: Index) -> RecoveryAction:
    """Choose the response to a state machine failure.

    Args:
        rebuilt: whether the state machine was rebuilt and has yet to pass a consistency check against a
            majority.
        damaged: whether the state itself is unreadable or differs from the majority's state.
        entry: the entry that failed; 0 if none did.
        failed_before: the entry that failed before the state was rebuilt; 0 if none did.
    """
    if rebuilt and damaged:
        return RecoveryAction.REPLACE
    if entry and entry == failed_before:
        return RecoveryAction.HALT  # a bug: it would fail on a replacement, too
    return RecoveryAction.REBUILD


# ---- Deleting quarantined data


class LogExtent(msgspec.Struct, frozen=True):
    """An upper bound on the entries in a data directory."""

    history: History
    last: Landmark
    """The last entry in the directory's log."""
    commit_index: Index
    """The last entry known to be committed, according to the log, a snapshot or the state machine."""


def is_redundant(cause: LossCause, extent: LogExtent | None, current: History) -> bool:
    """Return whether the cluster has provably committed every entry in the quarantined data.

    Two logs that have an entry with the same index and term are identical up to that entry (dissertation
    3.5). Uncommitted entries are ignored if the cluster has overwritten them in a later term, because Raft
    would have truncated them anyway.

    Args:
        extent: None if the data is too damaged to determine where its log ends.
        current: the history of the replacement member, once it participates.
    """
    if extent is None or cause in (LossCause.DIVERGED, LossCause.ORDERED):
        return False  # the majority's state, or the operator's decision, may be wrong
    last, landmarks = extent.last, current.landmarks
    if not current.id or extent.history.id != current.id or extent.commit_index > last.index:
        return False
    if has_forked(extent.history.landmarks, landmarks):
        return False
    shared = max((each.index for each in landmarks if each.term == last.term), default=0)
    term_is_over = any(each.term > last.term for each in landmarks)
    return shared >= last.index or (term_is_over and shared >= max(extent.commit_index, 1))
