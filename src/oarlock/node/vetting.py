"""Decides whether a member may participate in its cluster, and which peers it accepts.

Only a member's peers can tell whether it has lost data. The check for data loss is part of the peer
handshake, so it needs no separate connection. Until the member is admitted, its Raft core neither sends nor
receives messages.

- **An initial member without data** may be new, or may have lost its data. A member without data participates
  once enough other initial members confirm that it has never run before: `oarlock.node.bootstrap` explains
  the rule. If a leader runs, but too few initial members are left to confirm it, it gets a new ID.
- **A member with data** may have a stale data directory: see `oarlock.node.high_water_marks`. A member with
  data waits for replies from its reachable peers, for at most one election timeout.
- **A peer with a different history ID** has an unrelated log, so the peer is rejected and its claims about
  this member's data are ignored: see `oarlock.node.history`.

A member that must not use its data fails with `DataLost`. The failed member can then rejoin the cluster with
a new ID.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Protocol

from msgspec.structs import replace

from oarlock.errors import DataLost, LogForked, StorageError, UsageError
from oarlock.host.addresses import parse_peer_url
from oarlock.host.advice import wording
from oarlock.host.files import is_held, once_released
from oarlock.node import rules
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.node.discovery import listed
from oarlock.node.high_water_marks import HighWaterMark, HighWaterMarks
from oarlock.node.history import CONFLICT_SECONDS, HistoryTracker
from oarlock.node.ports import GROUP, NodeTransport
from oarlock.node.rules import HistoryRelation, LogPosition, LossCause, Plan, Standing
from oarlock.node.suspect_data import SuspectData, SuspectDataError
from oarlock.node.waiting import WARN_SECONDS, WaitingLog
from oarlock.raft import NOBODY, Configuration, Message, NodeId, Raft
from oarlock.raft.messages import AppendEntries, InstallSnapshot
from oarlock.storage import Incarnations
from oarlock.transport.handshake import TOO_OLD, HandshakePolicy
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, History, Landmark, RejectionCode

_log = logging.getLogger("oarlock.node")

GRACE_SECONDS = 5.0
"""How long an empty initial member waits for its confirmations while it hears from a leader."""
REPLY_SECONDS = 5.0
"""How long the start of an empty initial member waits for peers that have neither replied nor failed to."""
_GAP_SECONDS = 1.0
"""A longer gap between a leader's messages counts as this long. The member may have been frozen or cut off,
and so had no chance to ask the others."""
YOUNG_SECONDS = 5.0
"""How long a member counts as young after a bootstrap. That is long enough for every running member of an
earlier cluster to dial its address."""
_NUMBERS = ("no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")
_REASONS = {
    LossCause.EMPTY: "this member has lost its data, including its votes, or is new to a running cluster",
    LossCause.REPLACED: "this member's data is stale: it has had another ID since",
    LossCause.SUPERSEDED: "this member's cluster was replaced by a new one, after a majority was lost",
    LossCause.SPLIT: "this member's data names no other member, but another cluster has a member at its "
    "address: its data was lost, or is stale. Any writes that it has acknowledged alone are lost to clients, "
    "and kept in quarantine. If it is meant to be a cluster of its own, stop it and run "
    "`oarlock member recover` on that data, which lacks the other cluster's writes",
}
_SPLIT_IN_MEMORY = (
    "this member has no disk and is the only initial member, but a running cluster has a member at its "
    "address. With `add_self=True` or `join=`, it rejoins that cluster before it serves"
)
_CLAIMED = (
    "an older cluster has a member at this member's address. If that cluster is a leftover, stop it. If this "
    "member belongs to it, stop this member, run `oarlock member replace`, and start it with {}, which loses "
    "the writes that only it has"
)
_CONFLICTS = {
    HistoryRelation.OTHER: "the two members belong to different histories",
    HistoryRelation.FORKED: "the two members have different committed entries",
}
_ONE_IS_EMPTY = "one of the two members has started without its data, and needs a new ID"


def _evidence(answer: HelloAccepted | HelloRejected) -> tuple[bool, HighWaterMark]:
    """Rank a handshake reply by how much it reveals about this member's previous state."""
    return isinstance(answer, HelloRejected) and answer.replaced, rules.mark_in(answer)


def _is_peer_url(url: str) -> bool:
    with suppress(UsageError):
        return parse_peer_url(url) is not None
    return False


def _needed(initial_members: int, plan: Plan) -> str:
    """Say how many of the initial members have to run for the first start."""
    needed = 1 + next(count for count in range(initial_members) if plan.is_confirmed(initial_members, count))
    some, every = (_NUMBERS[n] if n < len(_NUMBERS) else str(n) for n in (needed, initial_members))
    if needed < initial_members:
        return f"{some} of the {every}"
    return "both" if needed == 2 else f"all {every}"


def _no_entries(index: int) -> None:
    return None


class VettedMember(Protocol):
    """What `Vetting` asks of the member that it checks. `oarlock.node.instance` implements it."""

    async def find_peers(self, is_rejected: bool) -> None:
        """Give the transport the peers' addresses, if the member has to look for them.

        This is awaited first, and again if a peer has rejected this member as removed.
        """

    def hold(self, reason: str) -> bool:
        """Note a reason to delay the start, and return whether to do so."""

    def on_admitted(self) -> None:
        """Note that the member starts to participate."""

    def has_writes(self) -> bool:
        """Return whether clients may have written to the member."""

    def pause(self, reason: str, seconds: float) -> None:
        """Refuse requests for this long."""


class Vetting(HandshakePolicy):
    """Checks with the peers that this member has not lost data, and responds to the peers' own checks.

    Args:
        patience: seconds to wait for replies before participating with the existing data.
        skip: whether to participate without waiting for the replies. Skipping the check is unsafe if this
            member has lost its data.
        peer_urls: this member's own peer URLs.
        bootstraps: whether this start creates the member's log.
        plan: what this member waits for if it has no data.

    Attributes:
        admitted: whether this member participates.
        fork: the error message, if this member has stopped participating because its leader lacks committed
            entries.
    """

    def __init__(
        self,
        record: Incarnations,
        transport: NodeTransport,
        history: HistoryTracker,
        member: VettedMember,
        *,
        patience: float,
        skip: bool = False,
        peer_urls: tuple[str, ...] = (),
        bootstraps: bool = False,
        plan: Plan = rules.RESUME,
    ) -> None:
        self.admitted = False
        self.fork = ""
        self._fork_ends_with = NOBODY
        self._record = record
        self._transport = transport
        self._timeout = patience
        self._skip = skip
        self._member = member
        self._plan = plan
        self._young_until = math.inf if bootstraps else -math.inf
        self._history = history
        self._peer_urls = peer_urls
        self._marks = HighWaterMarks()
        self._replies: dict[NodeId, HelloAccepted | HelloRejected | None] = {}
        """The latest handshake reply of each peer; None if the peer was unreachable."""
        self._early: dict[NodeId, HelloAccepted | HelloRejected] = {}
        """For each peer, the most informative handshake reply received before `begin` was called. The peer
        may have exited since it sent that reply."""
        self._raft: Raft | None = None
        self._configuration: Callable[[], Configuration] = Configuration
        self._position: Callable[[], tuple[int, int]] | None = None
        self._has_leader: Callable[[], bool] | None = None
        self._fail: Callable[[BaseException], None] | None = None
        """Called on data loss. This callback is None until `begin` returns, because `begin` itself raises
        the error."""
        self._lost: DataLost | None = None
        self._deferred_to: set[NodeId] = set()
        self._missing: set[NodeId] = set()
        """The initial members whose confirmation this member waits for; empty if it needs none."""
        self._grace_used, self._heard_leader_at = 0.0, math.inf
        """For how long the other initial members have failed to confirm that this member is new."""
        self._has_asked = False
        """Whether each peer has had its time to reply."""
        self._report: WaitingLog | None = None
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        transport.handshaker.set_guard(self)
        if record.unconfirmed and not skip:
            transport.ask_founders(record.unconfirmed)

    # ---- Called by the runtime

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
        """Start the check for data loss; `take_part` is called when the check passes, which may be later.

        Args:
            configuration: returns the current configuration.
            position: returns this member's term, and the last index of its log.
            fail: called with the error if data loss is detected later.
            has_leader: returns whether this member knows a leader, possibly itself.
            raft: this member's Raft core. If `raft` is None, the check for stale data uses only the term and
                index that `position` returns.

        Raises:
            DataLost: this member has lost its data, or its data is stale.
        """
        self._raft = raft
        self._configuration = configuration
        self._position = position
        self._has_leader = has_leader
        if raft is not None:
            self._history.attach(raft)
        own = self._standing()
        if not (own.has_data or self._skip) and self._record.unconfirmed:
            self._missing = set(own.configuration.voters) - {own.member}
        is_new = bool(self._missing) and not self._plan.in_memory
        if own.alone:
            self._disconnect_all()  # callers that were accepted before the log was loaded have to ask again
        self._review_again((*self._early.items(), *self._replies.items()))
        await self._member.find_peers(False)
        if not self._skip:
            if self._plan.claim_seconds and own.member in own.configuration.voters and not own.has_data:
                await self._wait_until(lambda: False, self._plan.claim_seconds)
            # A `Replica` only takes a new ID during its start, and cannot participate without the replies.
            patience = max(self._timeout, REPLY_SECONDS) if self._missing else self._timeout
            await self._wait_until(lambda: self._has_replies(is_new), patience)
        codes = [each.code for each in self._replies.values() if isinstance(each, HelloRejected)]
        if self._lost is None and RejectionCode.REMOVED in codes:
            await self._member.find_peers(True)
        self._has_asked = True
        self._review_again(self._replies.items())
        # A `Replica` that has applied an entry could not be reopened with the new ID.
        while not await self._wait_until(lambda: self._skip or not self._is_held(), self._timeout):
            pass
        if self._lost is not None:
            raise self._lost
        self._fail = fail
        if not self._missing:
            self._confirmed(take_part)
        else:
            self._task = asyncio.get_running_loop().create_task(self._wait(take_part, fail))

    def _is_held(self) -> bool:
        """Return whether the start has to wait, because a recovered cluster has yet to add this member."""
        for each in self._replies.values():
            cause = each and each.history and rules.yields_to_peer(self._standing(), each.history, added=True)
            if cause is LossCause.SUPERSEDED and isinstance(each, HelloRejected):
                return self._member.hold(each.reason)
        return False

    def heard(self, messages: list[Message]) -> None:
        """Handle Raft messages that arrive before this member is admitted."""
        # A leader proves that the others have a quorum, which they need to replace this member.
        if any(isinstance(message, AppendEntries | InstallSnapshot) for message in messages):
            now = asyncio.get_running_loop().time()
            self._grace_used += min(max(now - self._heard_leader_at, 0.0), _GAP_SECONDS)
            self._heard_leader_at = now
            if self._missing and self._grace_used >= GRACE_SECONDS:
                reason = "this member has no data, and too few initial members confirm that it is new"
                self._suspect(LossCause.EMPTY, reason)

    def committed(self) -> None:
        """Called when the first entry of a new term, a configuration or a snapshot is committed."""
        self._history.update()
        # A replacement that was requested while the volume was missing may commit after it is back.
        if self._raft and self._raft.removed and self._transport.handshaker.has_member_at(self._peer_urls):
            self._suspect(LossCause.REPLACED)

    def forked(self, leader: NodeId, error: LogForked) -> None:
        """Reject all peers, because `leader` and its followers have lost entries."""
        if self.fork:
            return
        self.fork = f"the leader {leader:x} has lost acknowledged writes: {error}"
        _log.error("%s. This member keeps its data, and no longer participates", self.fork)
        # Others may have that leader's entries. Raft tells them from this member's only by their terms.
        if self._raft and self._raft.log.last_term < self._raft.term and not error.same_term:
            self._fork_ends_with = leader
        self._disconnect_all(leader)

    def _disconnect_all(self, *more: NodeId) -> None:
        for peer in sorted({*more, *self._transport.peer_status()}):
            self._transport.disconnect(peer)

    async def close(self) -> None:
        """Stop waiting. Idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    # ---- Called by the transport

    def introduce(self, hello: Hello) -> Hello:
        configuration, raft = self._configuration(), self._raft
        votes = configuration.is_voter(hello.sender) or (raft is not None and raft.leader_id == raft.id)
        entry = configuration.member(hello.sender)
        if entry is not None and entry.peer_urls and entry.peer_urls != hello.urls:
            hello = replace(hello, urls=())  # an address that the cluster has not recorded may be a copy's
        has_leader = self._has_leader is not None and self._has_leader()
        return replace(hello, history=self._history.current(), has_leader=has_leader, learner=not votes)

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        is_probe = hello.to == NOBODY  # It only compares histories, and announces no features.
        if (theirs := hello.history) is None or not (hello.overtaking or is_probe):
            return HelloRejected(TOO_OLD)  # What such a caller says is no evidence about this member.
        known = hello.sender in (*self._configuration().ids, *self._transport.peer_status())
        if isinstance(usual, HelloAccepted) and not rules.admits(hello, known=known):
            usual = HelloRejected(f"it does not know the learner {hello.sender:x}", RejectionCode.BUSY)
        relation = self._history.meet(hello.sender, theirs, learn=isinstance(usual, HelloAccepted))
        own = self._standing()
        if hello.urls and not self._skip and (cause := rules.yields_to_caller(own, hello, relation)):
            # With another cluster ID, the caller may be a stranger, whose effect has to end when it is gone.
            if own.alone and theirs.cluster_id != own.history.cluster_id and self._member.has_writes():
                self._member.pause(_CLAIMED.format(wording().join_setting), CONFLICT_SECONDS)
            else:
                self._suspect(cause, urls=hello.urls)
        if rules.supersedes(own.history, theirs):
            return HelloRejected(
                f"a forced recovery has made cluster {own.history.cluster_id:x} from the data of cluster "
                f"{hello.cluster_id:x}, without member {hello.sender:x}: if it is to join the new cluster, "
                f"add it first with {wording().add_member}. See {wording().diagnosis}",
                RejectionCode.SUPERSEDED,
                replaced=self._transport.handshaker.has_member_at(hello.urls),
                history=own.history,
            )
        if rejection := self._rejection(hello.sender, theirs, relation):
            if hello.cluster_id != own.history.cluster_id and isinstance(usual, HelloRejected):
                return replace(rejection, reason=usual.reason)  # that reason names the flags to check
            return rejection
        if isinstance(usual, HelloAccepted):
            usual = self._bind(hello, usual)
        mark = self._marks.of(hello.sender)
        return replace(
            usual,
            seen_term=mark.term,
            seen_index=mark.index,
            seen_entry_term=mark.entry_term,
            seen_vote=mark.voted,
            history=own.history,
        )

    def review(self, peer: NodeId, answer: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        self._replies[peer] = answer
        self._changed.set()
        if answer.history is None:
            return HelloRejected(TOO_OLD) if isinstance(answer, HelloAccepted) else answer
        rejection = self._check_reply(peer, answer, answer.history)
        if rejection is not None and answer.history.cluster_id == self._transport.handshaker.cluster_id:
            self._history.drop(peer)  # it may have been accepted before the difference showed
        if self._position is None:
            self._early[peer] = max(self._early.get(peer, answer), answer, key=_evidence)
        elif rejection is None:
            self._on_reply(peer, answer, *self._position())
        elif cause := rules.yields_to_peer(own := self._standing(), answer.history, added=rejection.replaced):
            self._suspect(cause)
        elif self._raft and rules.needs_no_op(own, answer.history):
            self._raft.extend_log()
        return rejection or answer

    def _review_again(self, replies: Iterable[tuple[NodeId, HelloAccepted | HelloRejected | None]]) -> None:
        for peer, answer in replies:
            if answer is not None:
                self.review(peer, answer)

    def unreachable(self, peer: NodeId) -> None:
        if peer == self._fork_ends_with:
            _log.warning("the leader %x is gone, so this member participates again", peer)
            self.fork, self._fork_ends_with = "", NOBODY
        self._replies[peer] = None
        self._changed.set()

    def observe(self, group: int, messages: list[Message]) -> None:
        if group == GROUP:
            raft = self._raft
            if raft is None:
                self._marks.heard(messages, 0, _no_entries)
            else:
                self._marks.heard(messages, raft.term, raft.log.term_at)

    # ---- Comparing histories

    def _check_reply(
        self, peer: NodeId, answer: HelloAccepted | HelloRejected, theirs: History
    ) -> HelloRejected | None:
        """Return a rejection if a handshake reply shows that the peer's log is unrelated or has diverged."""
        tracker = self._history
        relation = tracker.meet(peer, theirs, learn=isinstance(answer, HelloAccepted))
        codes = RejectionCode.HISTORY, RejectionCode.SUPERSEDED
        if isinstance(answer, HelloRejected) and answer.code in codes:
            if relation is HistoryRelation.SAME:  # only the peer has the entries that show the difference
                is_fork = theirs.id == tracker.current().id
                tracker.refuse(peer, theirs, HistoryRelation.FORKED if is_fork else HistoryRelation.OTHER)
            return answer
        return self._rejection(peer, theirs, relation)

    def _rejection(self, peer: NodeId, theirs: History, relation: HistoryRelation) -> HelloRejected | None:
        tracker = self._history
        if relation is HistoryRelation.SAME:
            if not self.fork:
                return None
            tracker.refuse(peer, theirs, relation := HistoryRelation.FORKED)
        if tracker.one_is_empty(theirs):
            reason = _ONE_IS_EMPTY
        else:
            reason = f"{_CONFLICTS[relation]}: see {wording().diagnosis}"
        return HelloRejected(reason, RejectionCode.HISTORY, history=tracker.current())

    # ---- Checking this member's data

    def _standing(self) -> Standing:
        raft = self._raft
        return Standing(
            self._transport.node_id,
            self._history.current(),
            self._configuration(),
            last=Landmark(0, 0) if raft is None else Landmark(raft.log.last_index, raft.log.last_term),
            has_data=self._position is None or self._position() > (1, BOOTSTRAP_INDEX),
            young=asyncio.get_running_loop().time() < self._young_until,
            reached=len(self._history.peers) if self._has_asked else None,
        )

    def _on_reply(self, peer: NodeId, answer: HelloAccepted | HelloRejected, term: int, last: int) -> None:
        """Handle the reply of a peer whose log is compatible with this member's, which ends at `last`."""
        raft, voters = self._raft, self._configuration().voters
        own = LogPosition(term, True, last, _no_entries)
        if raft is not None:
            own = LogPosition(term, raft.voted_for != NOBODY, last, raft.log.term_at)
        cause = rules.loss_in_reply(own, answer, confirms=bool(self._missing) and peer in voters)
        if cause is LossCause.STALE:
            mark = rules.mark_in(answer)
            vote = "its vote and " if mark.voted else ""
            self._suspect(
                cause,
                f"this member's data is stale: it ends at index {last} in term {term}, but member "
                f"{peer:x} has seen {vote}its index {mark.index} in term {mark.term}",
                mark,
            )
        elif cause:
            self._suspect(cause)
        if isinstance(answer, HelloAccepted):
            self._defer_to(peer, answer)
            if answer.bound and peer in self._missing:
                self._missing.remove(peer)
                if self._plan.is_confirmed(len(voters), len(voters) - 1 - len(self._missing)):
                    self._missing.clear()

    def _defer_to(self, peer: NodeId, answer: HelloAccepted | HelloRejected | None) -> None:
        """Let a peer with more committed entries campaign first, in case a majority has stale data.

        This member delays its election only once per peer, because the peer may be unable to campaign, for
        example as a learner.
        """
        raft, theirs = self._raft, None if answer is None else answer.history
        if raft is None or theirs is None or raft.leader_id != NOBODY or peer in self._deferred_to:
            return
        if any(landmark.index > raft.log.last_index for landmark in theirs.landmarks):
            raft.defer_election()
            if self.admitted:  # the election timer only starts then
                self._deferred_to.add(peer)

    def _suspect(
        self,
        cause: LossCause,
        reason: str = "",
        mark: HighWaterMark | None = None,
        urls: tuple[str, ...] = (),
    ) -> None:
        if self._lost is not None or self._skip:
            return
        peers = [status.address for status in self._transport.peer_status().values()]
        known = tuple(filter(_is_peer_url, dict.fromkeys((*peers, *urls))))
        if self._plan.in_memory and cause is LossCause.SPLIT:
            reason = _SPLIT_IN_MEMORY
        self._lost = SuspectDataError(
            SuspectData(reason or _REASONS[cause], known, cause, mark or HighWaterMark())
        )
        self._changed.set()
        if self._fail is not None:
            self._fail(self._lost)

    # ---- Waiting to participate

    async def _wait_until(self, done: Callable[[], bool], seconds: float) -> bool:
        """Wait for replies until `done` holds or the data is suspect. Return False on timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._lost is None and not done():
                    self._changed.clear()
                    await self._changed.wait()
        return self._lost is not None or done()

    def _has_replies(self, is_new: bool) -> bool:
        # Only peers with an address can reply. A lost voter has none until its replacement is promoted.
        asked = {peer for peer, status in self._transport.peer_status().items() if status.address}
        return (is_new and not self._missing) or asked <= self._replies.keys()

    def _confirmed(self, take_part: Callable[[], None]) -> None:
        self._record.begin()
        self._transport.ask_founders(0)
        self.admitted = True
        self._young_until = min(self._young_until, asyncio.get_running_loop().time() + YOUNG_SECONDS)
        take_part()
        for peer, answer in self._replies.items():
            if peer in self._history.peers:
                self._defer_to(peer, answer)
        self._member.on_admitted()

    async def _wait(self, take_part: Callable[[], None], fail: Callable[[BaseException], None]) -> None:
        self._report = report = WaitingLog()

        async def finish() -> None:
            if self._lost is None:  # the last reply may also have revealed stale data
                self._confirmed(take_part)
                report.ends("the cluster has formed")

        try:
            while not await self._wait_until(lambda: not self._missing, WARN_SECONDS):
                names = sorted(map(self._name_of, self._missing))
                report.waits(f"waiting for {listed(names)}", self._describe_wait(is_overdue=True))
            await once_released(finish)
        except Exception as error:
            fail(error)

    def waiting_for(self) -> str:
        """Return a message naming the initial members that have yet to confirm this member as new, or ""."""
        return self._describe_wait(is_overdue=self._report is not None and self._report.has_advised)

    def _name_of(self, member_id: NodeId) -> str:
        member = self._configuration().member(member_id)
        return f"{member_id:x}" if member is None else member.label

    def obstacle(self) -> str:
        """Return the gist of `waiting_for`, without the advice for unusual cases, or ""."""
        statuses = self._transport.peer_status()
        missing = []
        for member_id in sorted(self._missing, key=self._name_of):
            name = self._name_of(member_id)
            status = statuses.get(member_id)
            why = "" if status is None else status.last_error
            missing.append(f"{name} at {status.address if status else '?'}" + (f" ({why})" if why else ""))
        if not missing:
            return ""
        needed = _needed(len(self._configuration().voters), self._plan)
        return (
            f"this member has no data yet, and a new cluster needs {needed} initial members. "
            f"It waits for {listed(missing)}"
        )

    def _describe_wait(self, *, is_overdue: bool) -> str:
        if not (waiting := self.obstacle()):
            return ""
        statuses = self._transport.peer_status()
        secrets_differ = [each in statuses and statuses[each].secrets_differ for each in self._missing]
        if all(secrets_differ):
            return waiting  # None of the advice below helps while the secrets differ.
        elsewhere = (
            "If you have corrected its list of initial members, start it with an empty data directory, "
            "because it keeps the list of its first start. If its cluster runs elsewhere, stop it, run "
            "`oarlock member replace`, and start it with "
        )
        if self._plan.in_memory:
            elsewhere = (
                "If one of them was restarted before the cluster had formed, stop all members, and then "
                "start them. If its cluster runs elsewhere, start it with "
            )
        advice = f"{waiting}. {elsewhere}{wording().join_setting}"
        if any(secrets_differ):
            return advice  # A member with another secret is running, so there is no reason to risk writes.
        if not is_overdue:
            return advice
        return (
            f"{advice}. If those members cannot be started, use {wording().skip_bootstrap_setting}: "
            "if it ever had data, that can lose acknowledged writes"
        )

    def _bind(self, hello: Hello, accepted: HelloAccepted) -> HelloAccepted | HelloRejected:
        """Record an initial member's data directory ID, and reject the member if that ID has changed."""
        try:
            bound = self._record.bind(hello.sender, hello.incarnation)
        except StorageError as error:
            busy = HelloRejected(f"cannot store its incarnation: {error}", RejectionCode.BUSY)
            return busy if hello.incarnation or is_held(error) else accepted
        if not hello.incarnation:
            return accepted
        if bound:
            return replace(accepted, bound=True, takes_part=self._record.takes_part)
        reason = f"member {hello.sender:x} was in the cluster before and has lost its data"
        return HelloRejected(reason, RejectionCode.FORGOTTEN)
