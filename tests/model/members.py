"""What one member does, or two with each other. Every decision is made by a function of the product.

The methods mirror the callers of these functions in `oarlock.node`, and name them. They are pure, so each
`Members` object remembers their results.
"""

from __future__ import annotations

from functools import cache
from itertools import pairwise

from msgspec.structs import replace

from oarlock import raft
from oarlock.errors import LogForked
from oarlock.node import rules
from oarlock.node.bootstrap import BOOTSTRAP_INDEX, is_confirmed
from oarlock.node.high_water_marks import HighWaterMark, HighWaterMarks
from oarlock.node.rules import (
    HandshakeParty,
    HistoryRelation,
    LogExtent,
    LogPosition,
    LossCause,
    RecoveryAction,
    State,
)
from oarlock.raft import Role
from oarlock.raft.log import RaftLog
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, Message, RequestVote, RequestVoteReply
from oarlock.raft.types import CompactedPrefix, EntryKind
from oarlock.wire.handshake import History, Landmark
from tests.model.world import Damage, Disk, Entry, Log, Member, Wal, member_at

_NO_MARK = HighWaterMark()
_REOPENINGS_MAX = 3


def _real(log: Log) -> list[raft.Entry]:
    return [raft.Entry(each.index, each.term, EntryKind.COMMAND, b"%d" % each.content) for each in log]


def _position(wal: Wal) -> LogPosition:
    return LogPosition(
        wal.term, bool(wal.vote), len(wal.log), {each.index: each.term for each in wal.log}.get
    )


def has_data(disk: Disk) -> bool:
    return disk.wal is None or (disk.wal.term, len(disk.log)) > (1, BOOTSTRAP_INDEX)


def is_alone(disk: Disk) -> bool:
    config = disk.config
    return config.voters == {disk.member} and not config.learners and not config.removed


def is_readable(disk: Disk) -> bool:
    """Return whether the log has what the state machine and the landmarks have."""
    return disk.wal is not None and disk.log[: len(disk.applied)] == disk.applied


def write(member: Member, **changes: object) -> Member:
    """Change a member's term, vote or log."""
    return member.but(disk=member.disk.but(wal=member.disk.wal.but(**changes)))


def learn_term(member: Member, term: int) -> Member:
    if term <= member.disk.wal.term:
        return member
    return write(member, term=term, vote=0).but(role=Role.FOLLOWER)


class Members:
    """The behaviour of today's members.

    Args:
        compacts: whether members remove each entry from memory as soon as they have applied it, and
            know no checksums.
    """

    names_histories = True
    restore_disarms_flag = True

    def __init__(self, compacts: bool) -> None:
        self.compacts = compacts
        for name in ("history", "open", "dial", "vote", "follow", "commit", "redundant", "may_replace"):
            setattr(self, name, cache(getattr(self, name)))
        self._relation, self._marks = cache(self._relation), cache(self._marks)

    # ── starting: `Node._examine` and `Node._open` ─────────────────────────────────────────────────

    def open(self, place: int, disk: Disk, buggy: bool) -> Member | None:
        """Return a member that has opened its directory, but asked no peer yet; None if that never ends."""
        if disk.lost is not None:
            cause, mark = disk.lost
            if self.still_applies(cause, mark, disk.wal and _position(disk.wal)):
                return Member(place, disk, State.SUSPECT, cause)
            disk = disk.but(lost=None)
        if not is_readable(disk) or disk.damage is Damage.FILE:
            return self.suspect(Member(place, disk), LossCause.UNREADABLE)
        entry = len(disk.applied) if buggy else 0
        for attempt in range(_REOPENINGS_MAX):
            if disk.damage is Damage.NONE and not entry:
                return Member(place, disk, State.BOOTSTRAPPING if disk.unconfirmed else State.SERVING)
            remedy = self.remedy(attempt > 0, disk.damage is not Damage.NONE, entry)
            if remedy is RecoveryAction.HALT:
                return Member(place, disk, State.HALTED)
            if remedy is RecoveryAction.REPLACE:
                return self.suspect(Member(place, disk), LossCause.DIVERGED)
            if disk.damage is Damage.STORE:
                disk = disk.but(damage=Damage.NONE)
        return None

    def remedy(self, rebuilt: bool, damaged: bool, entry: int) -> RecoveryAction:
        return rules.remedy(rebuilt=rebuilt, damaged=damaged, entry=entry, failed_before=entry * rebuilt)

    def suspect(self, member: Member, cause: LossCause, mark: HighWaterMark = _NO_MARK) -> Member:
        disk = member.disk.but(lost=(cause, mark)) if self.is_proven(cause) else member.disk
        return Member(member.place, disk, State.SUSPECT, cause)

    def is_proven(self, cause: LossCause) -> bool:
        return rules.is_proven(cause)

    def still_applies(self, cause: LossCause, mark: HighWaterMark, own: LogPosition | None) -> bool:
        return rules.still_applies(cause, mark, own)

    def obeys_force_flag(self, disk: Disk | None, others_answer: bool) -> bool:
        disarmed = disk is not None and disk.forced
        return bool(disk) and rules.obeys_force_flag(disarmed=disarmed, others_answer=others_answer)

    # ── histories: `HistoryTracker` ─────────────────────────────────────────────────────────────────

    def _landmark(self, entry: Entry) -> Landmark:
        return Landmark(entry.index, entry.term, 0 if self.compacts else entry.content)

    def history(self, history: History, applied: Log) -> History:
        """Return a history with its landmarks."""
        return replace(history, landmarks=rules.thinned(map(self._landmark, applied[BOOTSTRAP_INDEX:])))

    def side(self, disk: Disk, has_leader: bool = False) -> HandshakeParty:
        return HandshakeParty(disk.member, self.history(disk.history, disk.applied), has_leader)

    def relation(self, own: Disk, peer: Disk) -> HistoryRelation:
        known = own.config.has(peer.member) or peer.member in own.config.removed
        return self._relation(self.side(own), own.applied, self.side(peer), known)

    def _relation(
        self, own: HandshakeParty, applied: Log, peer: HandshakeParty, known: bool
    ) -> HistoryRelation:
        if not self.compacts:
            exact = [
                self._landmark(applied[e.index - 1])
                for e in peer.history.landmarks
                if e.index <= len(applied)
            ]
            own = own._replace(history=replace(own.history, landmarks=(*own.history.landmarks, *exact)))
        return rules.relation(own, peer, known=known)

    def meet(self, member: Member, peer: Member) -> Member:
        """Adopt what an accepted peer knows."""
        disk, ahead = member.disk, dict(member.ahead)
        history = rules.merged(HandshakeParty(disk.member, disk.history), peer.disk.history)
        ahead[peer.place] = peer.disk.applied
        kept = tuple(sorted(item for item in ahead.items() if len(item[1]) > len(disk.applied)))
        return member.but(disk=disk.but(history=history), ahead=kept)

    def commit(self, member: Member, index: int) -> tuple[Member, tuple[int, ...]]:
        """Apply entries. Also return the places whose members turn out to be on a fork."""
        disk = member.disk
        if index <= len(disk.applied):
            return member, ()
        applied, history = disk.log[:index], disk.history
        if applied[-1].config.history:
            history = replace(history, id=applied[-1].config.history)
        own = HandshakeParty(disk.member, self.history(history, applied))
        forks = tuple(
            place
            for place, theirs in member.ahead
            if self._relation(own, applied, own._replace(history=self.history(history, theirs)), True)
            is HistoryRelation.FORKED
        )
        ahead = tuple(each for each in member.ahead if each[0] not in forks and len(each[1]) > index)
        return member.but(disk=disk.but(applied=applied, history=history), ahead=ahead), forks

    # ── the handshake: `Introductions` and `Admission` ─────────────────────────────────────────────

    def dial(
        self, caller: Member, listener: Member, to: int, caller_led: bool, listener_led: bool
    ) -> tuple[Member, Member, bool]:
        """Return both members after one has dialled the other, and whether it was welcome.

        Args:
            to: the ID that the caller expects at the listener's address.
            caller_led, listener_led: whether that member knows a leader.
        """
        hello, config = caller.disk, listener.disk.config
        relation, directed = self.relation(listener.disk, hello), to == listener.disk.member
        if relation is HistoryRelation.SAME and directed:
            listener = self.meet(listener, caller)
        refused = relation is not HistoryRelation.SAME or listener.forked
        answer, mark = listener.disk, dict(listener.marks).get(hello.member, _NO_MARK)
        same_name = hello.history.cluster_id == answer.history.cluster_id
        if not hello.unconfirmed:
            if refused:
                listener = self.give_way(listener, listener_led, hello, caller_led, called=True)
            elif same_name and self.knows_no_caller(answer, directed):
                listener = self.suspect(listener, LossCause.SPLIT)
        removed = same_name and hello.member in config.removed
        welcome = same_name and not refused and not removed and directed
        forgotten = removed or (same_name and not directed and to in config.removed)
        if welcome:
            listener, bound = self._bind(listener, hello)
            forgotten = bool(hello.unconfirmed) and not bound
            welcome = not forgotten
        if refused or caller.forked or self.relation(hello, answer) is not HistoryRelation.SAME:
            return self.give_way(caller, caller_led, answer, False, called=False), listener, False
        if welcome:
            caller = self.meet(caller, listener)
        if removed and member_at(config, caller.place):
            caller = self.suspect(caller, LossCause.REPLACED)
        elif self.is_stale(_position(hello.wal), mark):
            caller = self.suspect(caller, LossCause.STALE, mark)
        elif hello.unconfirmed and forgotten:
            caller = self.suspect(caller, LossCause.EMPTY)
        elif hello.unconfirmed and welcome:
            caller = self._confirm(caller, to)
        return caller, listener, welcome and caller.listens and listener.listens

    def is_stale(self, own: LogPosition, mark: HighWaterMark) -> bool:
        return rules.is_stale(own, mark)

    def knows_no_caller(self, disk: Disk, directed: bool) -> bool:
        return is_alone(disk)

    def give_way(self, member: Member, led: bool, peer: Disk, peer_led: bool, *, called: bool) -> Member:
        assert called or not is_alone(member.disk), "a lone member dials nobody"
        disk = member.disk
        own, theirs = self.side(disk, led), self.side(peer, peer_led)
        if rules.relation(own, theirs, known=True) is not HistoryRelation.OTHER:
            return self.suspect(member, LossCause.SPLIT) if is_alone(disk) else member
        cause = rules.yields_to(own, theirs, has_data=has_data(disk), alone=is_alone(disk))
        return member if cause is None else self.suspect(member, cause)

    def _bind(self, listener: Member, hello: Disk) -> tuple[Member, bool]:
        bound = dict(listener.disk.bound)
        if bound.get(hello.member, 0) is None:
            bound[hello.member] = hello.unconfirmed
            listener = listener.but(disk=listener.disk.but(bound=tuple(bound.items())))
        return listener, bound.get(hello.member) == hello.unconfirmed

    def _confirm(self, member: Member, founder: int) -> Member:
        confirmed_by = member.confirmed_by | {founder}
        voters = member.disk.config.voters
        if not is_confirmed(len(voters), len(confirmed_by & voters)):
            return member.but(confirmed_by=confirmed_by)
        return member.but(disk=member.disk.but(unconfirmed=0), state=State.SERVING, confirmed_by=frozenset())

    # ── Raft, with a request and its answer as one step ────────────────────────────────────────────

    def hear(self, member: Member, message: Message) -> Member:
        """Record a message in the high-water marks, and adopt its term."""
        marks = self._marks(member.marks, message, member.disk.wal)
        return learn_term(member.but(marks=marks), message.term)

    def _marks(self, known: tuple[tuple[int, HighWaterMark], ...], message: Message, wal: Wal) -> tuple:
        marks = HighWaterMarks()
        marks._known.update(known)
        marks.heard([message], wal.term, _position(wal).term_at)
        return tuple(sorted(marks._known.items()))

    def vote(self, candidate: Member, voter: Member) -> tuple[Member, Member, bool]:
        """Return both members after a request for a vote, and whether it was granted."""
        own, asker, wal = voter.disk.member, candidate.disk.member, candidate.disk.wal
        last = wal.log[-1]
        voter = self.hear(voter, RequestVote(wal.term, asker, own, last.index, last.term))
        theirs = voter.disk.wal
        granted = (
            theirs.term == wal.term
            and theirs.vote in (0, asker)
            and all((last.term, last.index) >= (each.term, each.index) for each in theirs.log[-1:])
        )
        if granted:
            voter = write(voter, vote=asker)
        return self.hear(candidate, RequestVoteReply(theirs.term, own, asker, granted)), voter, granted

    def follow(self, leader: Member, follower: Member) -> tuple[Member, Member, bool]:
        """Return both members after the leader has sent its whole log, and whether that was acknowledged."""
        own, sender, wal = follower.disk.member, leader.disk.member, leader.disk.wal
        log, committed = wal.log, leader.disk.applied
        follower = self.hear(follower, AppendEntries(wal.term, sender, own, 0, 0, 0, stored_index=len(log)))
        disk = follower.disk
        if disk.wal.term > wal.term:
            return (
                self.hear(leader, AppendEntriesReply(disk.wal.term, own, sender, False, 0)),
                follower,
                False,
            )
        try:
            follower = self._append(follower, log, len(committed))
        except LogForked:
            return leader, follower.but(forked=True, role=Role.FOLLOWER), False
        leader = self.hear(leader, AppendEntriesReply(wal.term, own, sender, True, len(log)))
        return leader, follower.but(role=Role.FOLLOWER), True

    def _append(self, follower: Member, log: Log, committed: int) -> Member:
        """Take a leader's log, as `oarlock.raft.follower` does. Raises `LogForked`."""
        disk = follower.disk
        base = len(disk.applied) if self.compacts else 0
        own = RaftLog(
            _real(disk.log[base:]), len(disk.applied), CompactedPrefix(base, base and disk.log[base - 1].term)
        )
        # The leader goes back from the first entry of its term, until the terms agree or it has no entries.
        earlier = [each for each in log if each.term < log[-1].term]
        previous = max((each.index for each in earlier if own.term_at(each.index) == each.term), default=0)
        if self.compacts and previous < committed:
            previous = committed
        for each in log[max(previous - 1, 0) :]:
            own.check_committed(each.index, each.term)
        if self.compacts and previous > base and own.term_at(previous) != log[previous - 1].term:
            return write(follower.but(disk=disk.but(applied=())), log=log)  # it installs a snapshot
        previous = max(previous, base)
        agreed = previous + own.first_conflict(_real(log[previous:]))[0]
        return write(follower, log=disk.log[:agreed] + log[agreed:]) if agreed < len(log) else follower

    # ── replacement: `Successions`, `quarantine` and `Node._sweep` ─────────────────────────────────

    def may_replace(self, cluster: History, cause: LossCause, own: History | None) -> bool:
        return rules.may_replace(cluster, rules.history_to_rejoin(cause, own))

    def move_to_quarantine(self, member: Member) -> tuple[tuple[LossCause, Disk], ...]:
        """Return a directory's quarantines after its data was moved there."""
        disk = member.disk
        if disk is None:
            return ()
        if disk.wal and max(len(disk.log), len(disk.applied)) <= BOOTSTRAP_INDEX:
            return disk.quarantines
        wal = disk.wal and Wal(log=disk.log)
        kept = Disk(disk.member, disk.history, wal, disk.applied, damage=disk.damage, given_up=disk.given_up)
        return (*disk.quarantines, (member.cause, kept))

    def redundant(self, cause: LossCause, old: Disk, history: History, applied: Log) -> bool:
        extent = None
        if old.log:
            last = Landmark(old.log[-1].index, old.log[-1].term)
            # The file LANDMARKS is only written for the first entry of a term, and for a configuration.
            pairs = pairwise(old.applied)
            stored = max((b.index for a, b in pairs if (a.term, a.config) != (b.term, b.config)), default=0)
            extent = LogExtent(self.history(old.history, old.applied[:stored]), last, len(old.applied))
        return rules.is_redundant(cause, extent, self.history(history, applied))
