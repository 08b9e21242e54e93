"""Finds out whether a member may participate in its cluster, and which peers it accepts.

Its peers know whether it has lost data. Questions and answers are part of the handshake, so they need no
connection of their own. Until this member may participate, its Raft core receives and sends nothing.

- **An initial member without data** may never have had any, or may have lost it. It participates when enough
  of the others have confirmed that it is new: `oarlock.node.bootstrap` explains the rule. If later members
  have taken their places, nobody can confirm that, and it counts as lost.
- **A member with data** may have a stale copy: see `oarlock.node.high_water_marks`. It waits for its peers'
  answers only while they can be reached, and not longer than an election timeout.
- **A peer of another history** is refused, and nothing that it says about this member counts: see
  `oarlock.node.history`.

A member that must not use its data fails with `DataLost`. It can then be replaced.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from oarlock.errors import DataDirError, DataLost, LogForked, StorageError, UsageError
from oarlock.node import rules
from oarlock.node.bootstrap import FOUNDING_INDEX, BootstrapQuorum
from oarlock.node.high_water_marks import HighWaterMark, HighWaterMarks
from oarlock.node.history import HistoryTracker
from oarlock.node.ports import GROUP, NodeTransport
from oarlock.node.rules import Cause, Position, Relation, Side
from oarlock.node.suspicion import Suspected, Suspicion
from oarlock.raft import NOBODY, Configuration, Message, NodeId, Raft
from oarlock.raft.messages import AppendEntries, InstallSnapshot
from oarlock.transport.addresses import parse_peer_url
from oarlock.transport.handshake import HandshakePolicy
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, History, Origin, RejectionCode

_log = logging.getLogger("oarlock.node")

PATIENCE_SECONDS = 2.0
"""When to first log the missing members. The interval then doubles, up to `PATIENCE_SECONDS_MAX`."""
PATIENCE_SECONDS_MAX = 60.0
OUTLIVED_SECONDS = 5.0
"""How long a founder without data still waits for the other founders once a later member has turned up."""
_SEEKERS_MAX = 16
_SKIP = (
    "start it with `--unsafe-skip-founding-check` (a server) or `unsafe_skip_founding_check=True` (a Replica)"
)

_REMEMBERS = (RejectionCode.FORGOTTEN, RejectionCode.REMOVED)
"""Refusals which show that a founding member without data was in the cluster before."""


class IncarnationRecord(Protocol):
    """A member's record of the founding members' *incarnations*.

    An incarnation is a random number in a founder's data directory. A founder that has lost its data comes
    back with another one. `oarlock.storage.Incarnations` implements this interface.
    """

    @property
    def unconfirmed(self) -> int: ...

    @property
    def takes_part(self) -> bool: ...

    def begin(self) -> None: ...

    def bind(self, founder: NodeId, incarnation: int) -> bool: ...


_REASONS = {
    Cause.EMPTY: "this member was in the cluster before and has lost its data, including its votes",
    Cause.REPLACED: "this member's data is stale: it has had another ID since",
    Cause.SUPERSEDED: "this member's cluster was replaced by a new one, after a majority was lost",
    Cause.SPLIT: "this member's data names no other member, but another cluster has a member at its address: "
    "its data was lost, or is stale. If it is meant to be a cluster of its own, stop it and run "
    "`oarlock member recover`",
}
_CONFLICTS = {
    Relation.OTHER: "the two members belong to different histories: see `oarlock doctor`",
    Relation.FORKED: "the two members have different committed entries: see `oarlock doctor`",
}
_ONE_IS_EMPTY = "one of the two members has started without its data, and needs a new ID"


def _mark(answer: HelloAccepted | HelloRejected) -> HighWaterMark:
    return HighWaterMark(answer.seen_term, answer.seen_index, answer.seen_entry_term, answer.seen_vote)


def _memory(answer: HelloAccepted | HelloRejected) -> tuple[bool, HighWaterMark]:
    """Return how much an answer says about this member's past, for comparison."""
    return isinstance(answer, HelloRejected) and answer.replaced, _mark(answer)


def _is_peer_url(url: str) -> bool:
    try:
        parse_peer_url(url)
    except UsageError:
        return False
    return True


def _no_entries(index: int) -> None:
    return None


class Admission(HandshakePolicy):
    """Asks a member's peers whether it may participate, and answers them when they ask.

    Args:
        patience: seconds that a member waits for answers before it participates with its data.
        skip: whether to participate without waiting. This is unsafe if this member has lost its data.
        history: this member's history. None: histories are not compared.

    Attributes:
        on_admitted: called when this member begins to participate.
        admitted: whether it has.
        fork: why this member has left its cluster, whose leader lacks committed entries; otherwise "".
    """

    def __init__(
        self,
        record: IncarnationRecord,
        transport: NodeTransport,
        *,
        patience: float = 0.5,
        skip: bool = False,
        history: HistoryTracker | None = None,
    ) -> None:
        self.on_admitted: Callable[[], None] = lambda: None
        self.admitted = False
        self.fork = ""
        self._record = record
        self._transport = transport
        self._patience = patience
        self._skip = skip
        self._history = history
        self._marks = HighWaterMarks()
        self._answers: dict[NodeId, HelloAccepted | HelloRejected | None] = {}
        """The latest answer of each member that was asked; None if it could not be reached."""
        self._early: dict[NodeId, HelloAccepted | HelloRejected] = {}
        """Each member's answer before `begin` that remembers most. The member may be gone since."""
        self._early_call: Hello | None = None
        """The latest introduction before `begin`."""
        self._raft: Raft | None = None
        self._configuration: Callable[[], Configuration] = Configuration
        self._position: Callable[[], tuple[int, int]] | None = None
        self._has_leader: Callable[[], bool] = lambda: False
        self._fail: Callable[[BaseException], None] | None = None
        """Handles the loss of data. None while `begin` waits, which raises the error itself."""
        self._lost: DataLost | None = None
        self._roll: BootstrapQuorum | None = None
        self._outlived_at = math.inf
        """When this member stops expecting that the other initial members will confirm it."""
        self._seekers: dict[NodeId, tuple[str, ...]] = {}
        """The peer URLs of the members that look for a member at this one's address."""
        self._news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        transport.introductions.guard = self
        if history is not None:
            history.on_conflict = transport.disconnect
        if record.unconfirmed and not skip:
            transport.ask_founders(record.unconfirmed)

    # ── for the runtime ────────────────────────────────────────────────────────────────────────────

    async def begin(
        self,
        configuration: Callable[[], Configuration],
        *,
        position: Callable[[], tuple[int, int]],
        take_part: Callable[[], None],
        fail: Callable[[BaseException], None],
        has_leader: Callable[[], bool] = lambda: False,
        raft: Raft | None = None,
    ) -> None:
        """Call `take_part` as soon as this member may participate, perhaps long after this method returns.

        Args:
            configuration: returns the one in effect.
            position: returns this member's term, and the last index of its log.
            fail: gets the error if this member turns out later to have lost its data.
            has_leader: returns whether this member follows a leader, or leads.
            raft: this member's core. Without it, only the position is compared with what the peers have seen.

        Raises:
            DataLost: this member has lost its data, or has a stale copy.
        """
        self._raft = raft
        self._configuration = configuration
        self._position = position
        self._has_leader = has_leader
        if self._history is not None and raft is not None:
            self._history.attach(raft)
        if not (self._has_data() or self._skip) and self._record.unconfirmed:
            self._roll = BootstrapQuorum(self._transport.node_id, configuration().voters)
        roll = self._roll
        if self._early_call is not None:
            self._called_by(self._early_call, self._vet_call(self._early_call) is None)
        for member, answer in (*self._early.items(), *self._answers.items()):
            if answer is not None:
                self.review(member, answer)
        await self._ask(lambda: roll is not None and roll.complete)
        if self._lost is not None:
            raise self._lost
        self._fail = fail
        if roll is None or roll.complete:
            self._confirmed(take_part)
        else:
            self._task = asyncio.get_running_loop().create_task(self._wait(roll, take_part, fail))

    def heard(self, messages: list[Message]) -> None:
        """Handle messages for this member's group while it waits."""
        if self._roll is None:
            return
        for message in messages:
            self._roll.heard(message)
        self._news.set()
        # A leader shows that the others had a majority a moment ago. They need one to give it a new ID.
        if any(isinstance(message, AppendEntries | InstallSnapshot) for message in messages):
            self._lose_if_outlived()

    def committed(self) -> None:
        """Handle the commit of a new term's first entry, of a configuration, or of a snapshot."""
        if self._history is not None:
            self._history.update()

    def forked(self, leader: NodeId, error: LogForked) -> None:
        """Refuse all peers from now on, because those that follow this leader have lost committed entries."""
        if self.fork:
            return
        self.fork = f"the leader {leader:x} has lost acknowledged writes: {error}"
        _log.error("%s. This member keeps its data, and no longer participates", self.fork)
        for peer in sorted({leader, *self._transport.peer_status()}):
            self._transport.disconnect(peer)

    async def close(self) -> None:
        """Stop waiting. Idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    # ── for the transport ──────────────────────────────────────────────────────────────────────────

    def introduce(self, hello: Hello) -> Hello:
        return replace(hello, history=self._own_history(), has_leader=self._has_leader())

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        refusal = self._vet_call(hello)
        if self._position is None:
            self._early_call = hello
        else:
            self._called_by(hello, refusal is None)
        if refusal is not None:
            is_stranger = hello.cluster_id != self._transport.introductions.cluster_id
            if is_stranger and isinstance(usual, HelloRejected) and refusal.code == RejectionCode.HISTORY:
                refusal = replace(refusal, reason=usual.reason)  # which names the flags to compare
            return refusal
        if isinstance(usual, HelloAccepted):
            usual = self._bind(hello, usual)
        mark = self._marks.of(hello.sender)
        return replace(
            usual,
            seen_term=mark.term,
            seen_index=mark.index,
            seen_entry_term=mark.entry_term,
            seen_vote=mark.voted,
            history=self._own_history(),
        )

    def review(self, peer: NodeId, answer: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        self._answers[peer] = answer
        self._news.set()
        refusal = self._vet_answer(peer, answer)
        if self._position is None:
            self._early[peer] = max(self._early.get(peer, answer), answer, key=_memory)
        elif refusal is None:
            self._answered(peer, answer)
        elif answer.history is not None:
            self._give_way(Side(peer, answer.history))
        return refusal or answer

    def unreachable(self, peer: NodeId) -> None:
        self._answers[peer] = None
        self._news.set()

    def observe(self, group: int, messages: list[Message]) -> None:
        if group == GROUP:
            raft = self._raft
            if raft is None:
                self._marks.heard(messages, 0, _no_entries)
            else:
                self._marks.heard(messages, raft.term, raft.log.term_at)

    # ── histories ──────────────────────────────────────────────────────────────────────────────────

    def _own_history(self) -> History | None:
        return None if self._history is None else self._history.current()

    def _vet_call(self, hello: Hello) -> HelloRejected | None:
        """Return a refusal if a caller belongs to another history, or to a fork."""
        keeper = self._history
        if keeper is None:
            return None
        own, theirs = keeper.current(), hello.history or History(hello.cluster_id)
        if hello.history is None and hello.cluster_id == own.cluster_id:
            keeper.forget(hello.sender)  # compat: 0.1
            relation = Relation.SAME
        else:
            relation = keeper.meet(hello.sender, theirs, learn=hello.to == self._transport.node_id)
        if rules.supersedes(own, theirs):
            return HelloRejected(
                f"member {hello.sender:x} belongs to cluster {hello.cluster_id:x}, which cluster "
                f"{own.cluster_id:x} has replaced without this member",
                RejectionCode.SUPERSEDED,
                history=own,
            )
        return self._refusal(keeper, hello.sender, theirs, relation)

    def _vet_answer(self, peer: NodeId, answer: HelloAccepted | HelloRejected) -> HelloRejected | None:
        """Return a refusal if the member that has answered belongs to another history, or to a fork."""
        keeper, theirs = self._history, answer.history
        if keeper is None:
            return None
        if theirs is None:  # compat: 0.1
            if isinstance(answer, HelloAccepted):
                keeper.forget(peer)
            return HelloRejected(_CONFLICTS[Relation.FORKED], RejectionCode.HISTORY) if self.fork else None
        relation = keeper.meet(peer, theirs, learn=isinstance(answer, HelloAccepted))
        if isinstance(answer, HelloRejected) and answer.code in (
            RejectionCode.HISTORY,
            RejectionCode.SUPERSEDED,
        ):
            if relation is Relation.SAME:  # only the peer has the entries that show the difference
                keeper.refuse(peer, theirs, Relation.FORKED if theirs.id == keeper.id else Relation.OTHER)
            return answer
        return self._refusal(keeper, peer, theirs, relation)

    def _refusal(
        self, keeper: HistoryTracker, peer: NodeId, theirs: History, relation: Relation
    ) -> HelloRejected | None:
        if relation is Relation.SAME:
            if not self.fork:
                return None
            keeper.refuse(peer, theirs, relation := Relation.FORKED)
        reason = _ONE_IS_EMPTY if keeper.one_is_empty(theirs) else _CONFLICTS[relation]
        return HelloRejected(reason, RejectionCode.HISTORY, history=keeper.current())

    def _give_way(self, peer: Side) -> None:
        """Suspect this member's data if a peer of another history shows that it must not be used."""
        if self._history is None or self._skip:
            return
        own = Side(self._transport.node_id, self._history.current(), self._has_leader())
        if rules.relation(own, peer, known=True) is Relation.OTHER:
            cause = rules.yields_to(own, peer, has_data=self._has_data(), alone=self._is_alone())
            if cause is not None:
                self._lose(cause)
        elif self._is_alone():
            self._lose(Cause.SPLIT)  # a member that has never had a peer is not the right side of a fork

    # ── this member's own data ─────────────────────────────────────────────────────────────────────

    def _has_data(self) -> bool:
        return self._position is None or self._position() > (1, FOUNDING_INDEX)

    def _is_alone(self) -> bool:
        configuration = self._configuration()
        return configuration.ids == (self._transport.node_id,) and not configuration.removed

    def _called_by(self, hello: Hello, same_history: bool) -> None:
        """Handle a peer that looks for a member at this one's address."""
        if hello.incarnation:
            return  # it has no data itself
        if hello.sender in self._seekers or len(self._seekers) < _SEEKERS_MAX:
            self._seekers[hello.sender] = tuple(filter(_is_peer_url, hello.urls))
        if not same_history:
            theirs = hello.history or History(hello.cluster_id)
            self._give_way(Side(hello.sender, theirs, hello.has_leader))
        elif hello.cluster_id != self._transport.introductions.cluster_id:
            pass
        elif self._is_alone():
            # No member can be added without this one, so as long as it has its data, it knows them all.
            self._lose(Cause.SPLIT)
        elif self._roll is not None and hello.to not in self._configuration().voters:
            # This member may have had the other ID before a loss.
            self._later_member_exists()
            if len(self._seekers) > 1:  # a single one may be left over from an earlier cluster
                self._lose_if_outlived()

    def _answered(self, member: NodeId, answer: HelloAccepted | HelloRejected) -> None:
        """Handle what a peer of the same history says about this member."""
        if not self._skip:
            self._compare(member, answer)
        if isinstance(answer, HelloAccepted):
            self._defer_to(answer)
            if self._roll is not None and answer.bound:
                self._roll.bound(member, answer.takes_part)
            elif self._roll is not None:
                self._roll.unaware(member)
        elif answer.code == RejectionCode.SUPERSEDED:
            # compat: 0.1, which says this to every member with a removed ID, also to a restored one.
            origin = Origin.UPGRADE if self._history is None else self._history.current().origin
            if not (self._skip or self._has_leader()) and origin in (Origin.UPGRADE, Origin.BOOTSTRAP):
                self._lose(Cause.SUPERSEDED)
        elif self._roll is not None and answer.code in _REMEMBERS:
            if member in self._configuration().voters:
                self._lose(Cause.EMPTY)
            else:
                # A member that joined later refuses every founder, because it was not there at the founding.
                self._later_member_exists()

    def _compare(self, member: NodeId, answer: HelloAccepted | HelloRejected) -> None:
        raft, mark = self._raft, _mark(answer)
        term, last_index = (0, 0) if self._position is None else self._position()
        own = Position(term, True, last_index, _no_entries)
        if raft is not None:
            own = Position(term, raft.voted_for != NOBODY, last_index, raft.log.term_at)
        if isinstance(answer, HelloRejected) and answer.replaced:
            self._lose(Cause.REPLACED)
        elif rules.is_stale(own, mark):
            vote = "its vote and " if mark.voted else ""
            self._lose(
                Cause.STALE,
                f"this member's data is stale: it ends at index {last_index} in term {term}, but member "
                f"{member:x} has seen {vote}its index {mark.index} in term {mark.term}",
                mark,
            )

    def _defer_to(self, answer: HelloAccepted | HelloRejected | None) -> None:
        """Let a peer with more committed entries campaign first, in case a majority has stale data."""
        raft, theirs = self._raft, None if answer is None else answer.history
        if raft is None or theirs is None or raft.leader_id != NOBODY:
            return
        if any(landmark.index > raft.log.last_index for landmark in theirs.landmarks):
            raft.defer_election()

    def _lose(self, cause: Cause, reason: str = "", mark: HighWaterMark | None = None) -> None:
        if self._lost is not None:
            return
        urls = [status.address for status in self._transport.peer_status().values() if status.address]
        urls += [url for each in self._seekers.values() for url in each]
        known = tuple(dict.fromkeys(urls))
        self._lost = Suspected(Suspicion(reason or _REASONS[cause], known, cause, mark or HighWaterMark()))
        self._news.set()
        if self._fail is not None:
            self._fail(self._lost)

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────

    async def _ask(self, enough: Callable[[], bool]) -> None:
        """Wait for an answer of each member that can be reached, but only for a limited time."""
        if self._skip:
            return
        try:
            async with asyncio.timeout(self._patience):
                while self._lost is None and not enough():
                    ways = self._transport.peer_status()
                    # A member that was lost has no address until its replacement takes its place.
                    if all(peer in self._answers for peer, way in ways.items() if way.address):
                        return
                    self._news.clear()
                    await self._news.wait()
        except TimeoutError:
            pass

    def _confirmed(self, take_part: Callable[[], None]) -> None:
        self._roll = None
        self._record.begin()
        self._transport.ask_founders(0)
        self.admitted = True
        take_part()
        for peer, answer in self._answers.items():
            if self._history is not None and self._history.of(peer) is not None:
                self._defer_to(answer)
        self.on_admitted()

    async def _wait(
        self, roll: BootstrapQuorum, take_part: Callable[[], None], fail: Callable[[BaseException], None]
    ) -> None:
        patience = PATIENCE_SECONDS
        clock = asyncio.get_running_loop().time
        tell_at = clock() + patience
        try:
            while self._lost is None and not roll.complete:
                if roll.hopeless:
                    raise DataDirError(
                        "this member has no data, and the others run a release that cannot tell whether it "
                        "ever had any. If it had, upgrade another founding member, and start this one again: "
                        f"it then returns to the cluster. If it never ran, {_SKIP}"
                    )
                try:
                    async with asyncio.timeout_at(tell_at):
                        await self._news.wait()
                except TimeoutError:
                    if self._lost is None and not roll.complete:
                        _log.warning("%s", self.waiting_for())
                    patience = min(2 * patience, PATIENCE_SECONDS_MAX)
                    tell_at = clock() + patience
                self._news.clear()
            if self._lost is None:  # the last founder's answer may also have revealed a stale copy
                self._confirmed(take_part)
        except Exception as error:
            fail(error)

    def waiting_for(self) -> str:
        """Say which initial members have yet to confirm this one; "" if none."""
        ways = self._transport.peer_status()
        missing = []
        for founder in () if self._roll is None else self._roll.missing:
            member = self._configuration().member(founder)
            name = f"{founder:x}" if member is None else member.label
            way = ways.get(founder)
            why = "" if way is None else way.last_error or ("its release is older" if way.connected else "")
            missing.append(f"{name} at {way.address if way else '?'}" + (f" ({why})" if why else ""))
        if not missing:
            return ""
        return (
            "this member has no data yet, and participates once the other initial members confirm that it "
            f"never had any. It waits for {', '.join(missing)}. If they cannot be started, {_SKIP}"
        )

    def _later_member_exists(self) -> None:
        self._outlived_at = min(self._outlived_at, asyncio.get_running_loop().time() + OUTLIVED_SECONDS)

    def _lose_if_outlived(self) -> None:
        waits = self._roll is not None and not self._roll.complete
        if waits and asyncio.get_running_loop().time() >= self._outlived_at:
            self._lose(
                Cause.EMPTY,
                "this member has no data, and too few founders are left to confirm that it is new",
            )

    def _bind(self, hello: Hello, welcome: HelloAccepted) -> HelloAccepted | HelloRejected:
        """Remember an initial member's incarnation, and refuse one that asks with another."""
        try:
            bound = self._record.bind(hello.sender, hello.incarnation)
            refusal = HelloRejected(
                f"member {hello.sender:x} was in the cluster before and has lost its data",
                RejectionCode.FORGOTTEN,
            )
        except StorageError as error:
            bound, refusal = (
                False,
                HelloRejected(f"cannot store its incarnation: {error}", RejectionCode.BUSY),
            )
        if not hello.incarnation:
            return welcome
        return replace(welcome, bound=True, takes_part=self._record.takes_part) if bound else refusal
