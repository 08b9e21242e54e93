"""What one member does, or two with each other. Every decision is made by a function of the product.

See `handshake.py` and `directory.py` for how the product's classes run. The other methods name the code whose
calls they mirror. They are pure, so each `Members` object remembers their results.
"""

from functools import cache
from itertools import pairwise
from types import SimpleNamespace

from msgspec.structs import replace

from oarlock import raft
from oarlock.errors import DataLost, LogForked
from oarlock.monitoring.doctor import diagnose
from oarlock.node import rules
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.node.high_water_marks import HighWaterMark, HighWaterMarks
from oarlock.node.history import HistoryTracker, landmark_at
from oarlock.node.quarantine import QuarantineRecord
from oarlock.node.rules import (
    LogPosition,
    LossCause,
    RecoveryAction,
    State,
)
from oarlock.node.suspect_data import SuspectDataError
from oarlock.node.vetting import GRACE_SECONDS
from oarlock.raft import Role
from oarlock.raft.log import RaftLog
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, Message, RequestVote, RequestVoteReply
from oarlock.raft.types import Change, CompactedPrefix, EntryKind
from oarlock.runtime import addresses
from oarlock.runtime.replacement import complete_replacement
from oarlock.runtime.status import ConfigurationStatus, MemberStatus, Status, status_without_core
from oarlock.wire.handshake import HelloAccepted, History, Landmark
from tests.model import directory
from tests.model.handshake import (
    Context,
    Process,
    accepts,
    answer_join,
    choose_history_id,
    configuration_of,
    place_at,
    roster_of,
    running,
    urls_at,
)
from tests.model.world import (
    NAMES,
    Config,
    Damage,
    Disk,
    Entry,
    Log,
    Lost,
    Member,
    Wal,
    config_index,
)

Settled = tuple[str, ...]
_NO_MARK = HighWaterMark()
_REOPENINGS_MAX = 3
_ON_FILES = (
    *("identify", "initial_configuration", "set_aside", "order"),
    *("addresses_to_ask", "store_peers", "stops_for_mount"),
    *("restore", "remember_flag", "obeys_force_flag", "recover"),
    *("wait", "find_others", "restore_into", "begins_recovery", "deletes"),
)
"""The functions of `directory` that `Members` offers as they are."""


def _real(log: Log) -> list[raft.Entry]:
    return [raft.Entry(each.index, each.term, EntryKind.COMMAND, b"%d" % each.content) for each in log]


@cache
def _checksum(content: int) -> int:
    log = tuple(Entry(index, 1, content, Config()) for index in (1, 2))
    return landmark_at(RaftLog(_real(log), 0, CompactedPrefix(0, 0)), 2).checksum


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


def is_mixed(disk: Disk | None) -> bool:
    """Return whether the log belongs to another history or fork than the other files."""
    if disk is None or disk.wal is None:
        return False
    differ = any(one != other for one, other in zip(disk.applied, disk.log, strict=False))
    return differ or 0 != disk.wal.history != disk.history.id != 0


def write(member: Member, **changes: object) -> Member:
    """Change a member's term, vote or log."""
    return member.but(disk=member.disk.but(wal=member.disk.wal.but(**changes)))


def learn_term(member: Member, term: int) -> Member:
    if term <= member.disk.wal.term:
        return member
    return write(member, term=term, vote=0).but(role=Role.FOLLOWER)


def _peers(given: tuple[int, ...]) -> list[raft.Member]:
    return [raft.Member(0, name, urls_at(place)) for name, place in zip(NAMES, given, strict=False)]


def changed(config: Config, change: Change) -> Config:
    gone, promoted = frozenset(change.remove), frozenset(change.promote)
    learners = config.learners - gone - promoted | {each.id for each in change.add}
    return config.but(
        voters=config.voters - gone | promoted, learners=learners, removed=config.removed | gone
    )


def _have_rival_leaders(one: Log, other: Log) -> bool:
    ours, theirs = ({each.term: each for each in reversed(log)} for log in (one, other))
    return any(theirs.get(term, first) != first for term, first in ours.items())


def _status(disk: Disk) -> Status:
    voters = tuple(f"{each:x}" for each in disk.config.voters)
    members = tuple(MemberStatus(id=f"{each.id:x}") for each in configuration_of(disk.config).members)
    configuration = ConfigurationStatus(
        index=config_index(disk.log), committed=True, joint=False, voters=voters, members=members
    )
    status = status_without_core(disk.member, disk.history.cluster_id, "", 1.0)
    return replace(status, state=State.SERVING.value, configuration=configuration)


class Members:
    """The behaviour of today's members.

    Args:
        compacts: whether members remove each entry from memory as soon as they have applied it, and
            know no checksums.
        replicas: whether a member that has applied an entry has to exit, instead of being reopened.
        killed: whether a serving member is killed as soon as its data becomes suspect.
        needs_addresses: whether the file LOST keeps addresses.
    """

    def __init__(self, compacts: bool, replicas: bool, killed: bool, needs_addresses: bool) -> None:
        self._needs_addresses = needs_addresses
        self._killed = killed
        self._examine = cache(directory.examine)
        self._fail = cache(directory.fail)
        self.ask_in_vain = cache(directory.ask_in_vain)
        for name in _ON_FILES:
            setattr(self, name, cache(getattr(directory, name)))
        self.compacts = compacts
        self._replicas = replicas
        self.answer_join = cache(answer_join)
        self.accepts = cache(accepts)
        self.choose_history_id = cache(choose_history_id)
        for name in (
            "routes",
            "move",
            "has_moved",
            "history",
            "examine",
            "open",
            "dial",
            "outwait",
            "is_advised",
            "_log",
            "vote",
            "follow",
            "commit",
            "sweeps",
            "_record",
            "settle",
            "seat",
            "is_held",
            "awaits_replies",
            "miss",
        ):
            setattr(self, name, cache(getattr(self, name)))
        self._marks = cache(self._marks)

    # ── starting: `Node._examine` and `Node._open` ─────────────────────────────────────────────────

    def examine(self, disk: Disk) -> tuple[Disk, LossCause | None]:
        """Return a directory as a start leaves it before it opens it, and any reason not to open it."""
        is_stale = disk.lost and disk.lost.cause is LossCause.STALE
        position = _position(disk.wal) if is_stale and disk.wal else None
        found = self._examine(bool(disk.member), disk.lost, disk.moving, position)
        if disk.member and not found.has_identity:
            disk = self.emptied(Member(0, disk, cause=disk.lost.cause))
        return disk.but(lost=found.lost, moving=False), found.cause

    def open(self, place: int, disk: Disk, buggy: bool) -> Member | None:
        """Return a member that has opened its directory, but asked no peer yet; None if that never ends."""
        if disk.wal is None or disk.damage is Damage.FILE:
            return self.suspect(Member(place, disk), LossCause.UNREADABLE)
        if cause := self._objection_to_log(disk):
            return self.suspect(Member(place, disk), cause)
        entry = len(disk.applied) if buggy else 0
        for attempt in range(_REOPENINGS_MAX):
            if disk.damage in (Damage.NONE, Damage.HIDDEN, Damage.WRONG) and not entry:
                return Member(place, disk, State.BOOTSTRAPPING if disk.unconfirmed else State.SERVING)
            remedy = self.remedy(attempt > 0, disk.damage is not Damage.NONE, entry)
            if remedy is RecoveryAction.HALT:
                return Member(place, disk, State.HALTED)
            if remedy is RecoveryAction.REPLACE:
                return self.suspect(Member(place, disk), LossCause.DIVERGED)
            if disk.damage is Damage.STORE:
                disk = disk.but(damage=Damage.NONE)
        return None

    def _objection_to_log(self, disk: Disk) -> LossCause | None:
        core = SimpleNamespace(
            id=disk.member, log=self._log(disk.log, 0), committed_configuration=configuration_of(disk.config)
        )
        try:
            if disk.wal.history:
                directory.check_volumes(disk.history.id, disk.wal.history)
            HistoryTracker(disk.member, self.history(disk.history, disk.applied), lambda peer: None).attach(
                core
            )
        except DataLost as error:
            return error.suspicion.cause if isinstance(error, SuspectDataError) else LossCause.UNREADABLE
        return None

    def remedy(self, rebuilt: bool, damaged: bool, entry: int) -> RecoveryAction:
        return rules.remedy(rebuilt=rebuilt, damaged=damaged, entry=entry, failed_before=entry * rebuilt)

    def suspect(
        self, member: Member, cause: LossCause, mark: HighWaterMark = _NO_MARK, urls: tuple[str, ...] = ()
    ) -> Member:
        """Return a member after `Node._handle`: it asks for a new ID, or has exited."""
        applied = member.listens and len(member.disk.applied) > BOOTSTRAP_INDEX
        lost = Lost(cause, mark, int(applied and cause is LossCause.UNREADABLE))  # only then does it matter
        lost = lost._replace(peer_urls=urls if self._needs_addresses else ())
        killed = self._killed and member.state is State.SERVING
        stored, exits = self._fail(lost, not (self._replicas and applied), killed)
        disk = member.disk.but(lost=stored) if stored else member.disk
        return Member(member.place, disk, State.STARTING if exits else State.SUSPECT, cause)

    def give_up_round(self, member: Member) -> Disk | None:
        """Return the directory of a suspect member that has asked for a new ID in vain."""
        disk = member.disk
        if disk is None or self.ask_in_vain(member.cause, True, False).keeps_record:
            return disk
        return disk.but(lost=None)

    # ── histories: `HistoryTracker` ─────────────────────────────────────────────────────────────────

    def _landmark(self, entry: Entry) -> Landmark:
        return Landmark(entry.index, entry.term, 0 if self.compacts else _checksum(entry.content))

    def history(self, history: History, applied: Log) -> History:
        """Return a history with its landmarks."""
        return replace(history, landmarks=rules.thinned(map(self._landmark, applied[BOOTSTRAP_INDEX:])))

    def _log(self, log: Log, committed: int) -> RaftLog:
        """Return a log that is only read."""
        base = committed if self.compacts else 0
        return RaftLog(_real(log[base:]), committed, CompactedPrefix(base, base and log[base - 1].term))

    def meet(self, member: Member, peer: Member) -> Member:
        """Remember the entries that an accepted peer has committed, for `commit`."""
        ahead = dict(member.ahead) | {peer.place: peer.disk.applied}
        kept = (item for item in ahead.items() if len(item[1]) > len(member.disk.applied))
        return member.but(ahead=tuple(sorted(kept)))

    def commit(self, member: Member, index: int) -> tuple[Member, tuple[int, ...]]:
        """Apply entries. Also return the places whose members turn out to be on a fork."""
        disk = member.disk
        if index <= len(disk.applied):
            return member, ()
        member = member.but(disk=disk.but(applied=disk.log[:index]))
        peers = {place: self.history(disk.history, theirs) for place, theirs in member.ahead}
        with running():
            process = self._process(member, Context())
            forks = process.commit(peers)
        ahead = tuple(each for each in member.ahead if each[0] not in forks and len(each[1]) > index)
        member = process.member().but(ahead=ahead)
        return self.suspect(member, process.suspicion.cause) if process.suspicion else member, forks

    # ── addresses: `PeerAddresses` ─────────────────────────────────────────────────────────────────

    def settle(self, given: tuple[int, ...], settled: Settled | None, committed: Config) -> Settled:
        return addresses.settle(_peers(given), settled, configuration_of(committed))

    def routes(
        self, config: Config, own: int, given: tuple[int, ...], settled: Settled, moved: bool
    ) -> dict[int, int]:
        """Return the places that a member dials, each with the ID that it expects there."""
        return {
            place_at(url): member.id
            for member in configuration_of(config).members
            for url in addresses.urls_of(member, _peers(given), settled, moved=moved)
            if member.id != own
        }

    def has_moved(
        self, config: Config, committed: Config, own: int, given: tuple[int, ...], settled: Settled
    ) -> bool:
        core = SimpleNamespace(
            id=own,
            configuration=configuration_of(config),
            committed_configuration=configuration_of(committed),
        )
        return addresses.PeerAddresses(core, None, 0, _peers(given), settled).moved

    def move(self, config: Config, own: int, given: tuple[int, ...], peers: frozenset[int]) -> Config | None:
        """Return the configuration that records a member's move; None if that has to wait."""
        change = addresses.move(configuration_of(config), own, _peers(given), peers.__contains__)
        if change is None:
            return None
        for each in change.update:
            config = config.with_address(each.id, place_at(*each.peer_urls))
        return config

    # ── the handshake: `Handshaker` and `Vetting` ────────────────────────────────────────────────

    def dial(
        self, caller: Member, listener: Member, to: int, calling: Context, listening: Context
    ) -> tuple[Member, Member, bool, bool]:
        """Return both members after one has dialled the other, whether it was welcome, and whether it
        appends a no-op if it leads.

        Args:
            to: the ID that the caller expects at the listener's address.
        """
        own = caller.disk.member
        urls = urls_at(caller.place if calling.moved else caller.disk.config.address(own))
        with running():
            dialer, dialed = self._process(caller, calling), self._process(listener, listening)
            answer = dialer.dial(dialed, to, urls)
        caller, listener = self._after(dialer, listener, to), self._after(dialed, caller, own)
        welcome = isinstance(answer, HelloAccepted) and caller.listens and listener.listens
        return caller, listener, welcome, dialer.extends_log

    def awaits_replies(self, skips_check: bool) -> bool:
        """Return whether a member with data waits for a peer that it can reach, before it participates."""
        log = (Entry(1, 1, 1, Config(frozenset({1, 2}))),)
        member = Member(0, Disk(1, History(1), Wal(2, 0, log), log))
        with running():
            return self._process(member, Context(skips_check=skips_check, silent=2)).vetting.waits

    def is_held(self, member: Member, peer: Member, to: int, reached: int) -> bool:
        """Return whether the answer of this peer delays a member's start."""
        calling = Context(reached=reached)
        with running():
            own, theirs = self._process(member, calling), self._process(peer, Context())
            own.dial(theirs, to, urls_at(member.place))
            return own.vetting._is_held()

    def miss(self, member: Member, peer: int) -> Member:
        """Return a member that has found a fork, after it has failed to reach a peer."""
        with running():
            process = self._process(member, Context())
            process.vetting.unreachable(peer)
        after = process.member()
        return after.but(met_rival=member.met_rival and after.forked)

    def outwait(self, member: Member) -> Member:
        """Return a member that is not admitted, after it has heard from a leader for a long time."""
        with running() as loop:
            process = self._process(member, Context())
            for _ in range(int(GRACE_SECONDS) + 2):
                process.vetting.heard([AppendEntries(2, 0, member.disk.member, 0, 0, 0)])
                loop.now += 1.0
        return self.suspect(member, process.suspicion.cause) if process.suspicion else member

    def _process(self, member: Member, context: Context) -> Process:
        disk = member.disk
        log = self._log(disk.log, len(disk.applied))
        return Process(member, self.history(disk.history, disk.applied), log, context)

    def _after(self, process: Process, peer: Member, peer_id: int) -> Member:
        member, suspicion = process.member(), process.suspicion
        if suspicion is not None:
            return self.suspect(member, suspicion.cause, suspicion.mark, suspicion.peer_urls)
        return self.meet(member, peer) if process.has_met(peer_id) else member

    # ── `oarlock doctor` ───────────────────────────────────────────────────────────────────────────

    def is_advised(self, disk: Disk, leader: Disk) -> bool:
        """Return whether `doctor` tells the operator to replace this member."""
        findings = diagnose({"own": _status(disk), "leader": replace(_status(leader), role="leader")})
        return any(each.member == f"{disk.member:x}" and "member replace" in each.advice for each in findings)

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
        except LogForked as error:
            with running():
                process = self._process(follower.but(role=Role.FOLLOWER), Context())
                process.vetting.forked(sender, error)
            return leader, process.member().but(met_rival=_have_rival_leaders(disk.log, log)), False
        leader = self.hear(leader, AppendEntriesReply(wal.term, own, sender, True, len(log)))
        return leader, follower.but(role=Role.FOLLOWER), True

    def _append(self, follower: Member, log: Log, committed: int) -> Member:
        """Take a leader's log, as `oarlock.raft.follower` does. Raises `LogForked`."""
        disk = follower.disk
        own = self._log(disk.log, len(disk.applied))
        base = own.base_index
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

    # ── replacement: `Node`, `ChangeRequests` and `quarantine` ─────────────────────────────────────

    def seat(self, config: Config, member: int, place: int) -> Config | None:
        """Return the configuration in which a member that has caught up is the voter at its place."""
        change = complete_replacement(roster_of(config), member, urls_at(place))
        if change is None and member in config.learners:
            change = Change(promote=(member,))  # a leader does that by itself
        return change and changed(config, change)

    def move_to_quarantine(self, member: Member) -> tuple[tuple[LossCause, Disk], ...]:
        """Return a directory's quarantines after its data was moved there."""
        disk = member.disk
        if disk is None:
            return ()
        if not disk.member or self._record(disk) is None:
            return disk.quarantines
        wal = disk.wal and Wal(log=disk.log, history=disk.wal.history)
        kept = Disk(disk.member, disk.history, wal, disk.applied, damage=disk.damage, given_up=disk.given_up)
        return (*disk.quarantines, (member.cause, kept.but(foreign=disk.foreign)))

    def _record(self, disk: Disk) -> QuarantineRecord | None:
        # The file LANDMARKS is only written for the first entry of a term, and for a configuration.
        pairs = pairwise(disk.applied)
        stored = max((b.index for a, b in pairs if (a.term, a.config) != (b.term, b.config)), default=0)
        history = self.history(History(1, disk.history.id), disk.applied[:stored])
        last = CompactedPrefix(disk.log[-1].index, disk.log[-1].term) if disk.log else None
        if disk.wal and not disk.log:
            last = CompactedPrefix(0, 0)
        log_id = (disk.wal and disk.wal.history) or history.id
        return self.set_aside(history, log_id, last, len(disk.applied), disk.foreign)

    def emptied(self, member: Member) -> Disk:
        """Return a directory whose data is in quarantine, and that has no new ID yet."""
        disk, quarantines = member.disk, self.move_to_quarantine(member)
        return Disk(
            0, History(0), None, peer_urls=disk.peer_urls, quarantines=quarantines, lineage=disk.lineage
        )

    def sweeps(
        self, cause: LossCause, old: Disk, history: History, applied: Log, leader: int, backlog: int
    ) -> bool:
        extent = self._record(old).extent
        tries = directory.sweeps(cause, extent, self.history(history, applied), leader, backlog)
        return tries and self.deletes(old.foreign)
