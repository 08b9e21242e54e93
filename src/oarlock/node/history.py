"""Tracks the history ID, which identifies the origin of a member's log, and detects peers with another ID.

Cluster IDs and member IDs are derived from flags, so unrelated logs can share them. Each bootstrap, restore
and forced recovery therefore generates a random *history ID* for the log, and every handshake carries that
ID. A leader commits the history ID as part of the configuration, once all members are connected.
Until the history ID is committed, the incarnations (random data directory IDs) of the initial
members are compared instead.

Logs with the same history ID can still diverge (*fork*), if a majority starts with stale data. To detect a
fork, members compare *landmarks*: the index, term and checksum of a few committed entries from each recent
term. These records of committed entries are kept even after log compaction.

The history ID is stored in the file HISTORY, and the records for fork detection in the file LANDMARKS.
Release 0.1 updates neither HISTORY nor LANDMARKS. Both files therefore contain the cluster ID and the member
ID, and a file is ignored if those IDs are out of date.
"""

import asyncio
import logging
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from oarlock import crc32c
from oarlock.errors import DataLost
from oarlock.host.advice import wording
from oarlock.host.files import FileHeld
from oarlock.node import rules
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.node.high_water_marks import MEMBERS_MAX
from oarlock.node.rules import HandshakeParty, HistoryRelation, LossCause
from oarlock.node.suspect_data import SuspectData, SuspectDataError
from oarlock.raft import Index, NodeId, Raft
from oarlock.raft.log import RaftLog
from oarlock.raft.types import Entry
from oarlock.runtime.status import HistoryConflict, HistoryStatus, hexadecimal, history_conflict_advice
from oarlock.storage.datadir import read_file, write_file
from oarlock.storage.files import Files
from oarlock.wire.handshake import History, Landmark, Origin

_log = logging.getLogger("oarlock.node")

HISTORY, LANDMARKS = "HISTORY", "LANDMARKS"
_RETRY_SECONDS = 0.1
"""How soon the file is written again if another program has held it."""
CONFLICT_SECONDS = 5.0
"""How long the status keeps reporting a peer's conflicting log after the peer's latest handshake. Peers
dial at least once a second."""
_ORIGINS = {origin.value: origin.name.lower() for origin in Origin}


class HistoryFile(msgspec.Struct, frozen=True):
    """The format of the files HISTORY and LANDMARKS, each of which stores one part of a `History`."""

    member_id: int
    history: History
    checksum: int
    """CRC-32C of the other fields, because a flipped bit would isolate this member from its cluster."""

    @classmethod
    def of(cls, member_id: NodeId, history: History) -> HistoryFile:
        return cls(member_id, history, _checksum(member_id, history))


def _checksum(member_id: NodeId, history: History) -> int:
    fields = history.cluster_id, history.id, history.origin, history.incarnations, history.parent
    return crc32c.value(msgspec.json.encode((member_id, *fields, history.landmarks)))


def _read(files: Files, path: Path) -> HistoryFile | None:
    found = read_file(files, path, HistoryFile)
    if found is not None and found.checksum != _checksum(found.member_id, found.history):
        raise DataLost(f"{path}: damaged: the checksum is wrong")
    return found


def read_history(files: Files, directory: Path, member_id: NodeId, cluster_id: int | None) -> History | None:
    """Read the files HISTORY and LANDMARKS; return None if there is no history for this cluster and member.

    Args:
        cluster_id: the expected cluster ID, or None to accept any cluster.

    Raises:
        DataLost: HISTORY is damaged.
        OSError: a file cannot be read.
    """

    def read(name: str) -> History | None:
        found = _read(files, directory / name)
        if found is None or found.member_id != member_id:
            return None
        return found.history if cluster_id in (None, found.history.cluster_id) else None

    history = read(HISTORY)
    try:
        if history is not None and (second := read(LANDMARKS)) is not None:
            return replace(history, landmarks=second.landmarks)
    except DataLost as damaged:
        _log.warning("%s is damaged, and is rebuilt from the log: %s", LANDMARKS, damaged)
    return history


def write_history(files: Files, directory: Path, member_id: NodeId, history: History) -> None:
    """Write the file HISTORY. The file LANDMARKS is written separately. Raises OSError."""
    content = HistoryFile.of(member_id, replace(history, landmarks=()))
    if history.id and history.id != id_of_log(files, directory):
        write_file(files, directory / "wal", HISTORY, content)
    write_file(files, directory, HISTORY, content)


def id_of_log(files: Files, directory: Path) -> int:
    """Return the history ID stored in `wal/`, or 0.

    The log's ID can differ from the ID in the file HISTORY if the wrong volume is mounted.
    """
    with suppress(DataLost):
        if (found := _read(files, directory / "wal" / HISTORY)) is not None:
            return found.history.id
    return 0


def check_log_belongs(history: History, log_id: int) -> None:
    """Raise `SuspectDataError` if the log and the rest of the data directory have different history IDs."""
    if log_id and history.id and log_id != history.id:
        reason = f"the log belongs to history {log_id:x}, but the other files to {history.id:x}"
        raise SuspectDataError(SuspectData(reason, cause=LossCause.MIXED))


def describe(history: History) -> HistoryStatus:
    """Convert a `History` to the form that a status report uses."""
    last = history.landmarks[-1] if history.landmarks else Landmark(0, 0)
    return HistoryStatus(
        cluster_id=hexadecimal(history.cluster_id),
        id=hexadecimal(history.id),
        origin=_ORIGINS.get(history.origin, "unknown origin"),
        began=history.began,
        parent=hexadecimal(history.parent[0]),
        term=last.term,
        index=last.index,
    )


def landmark_at(log: RaftLog, index: Index) -> Landmark | None:
    """Return a log entry's index, term and checksum, or None if the log does not have the entry."""
    term = log.term_at(index)
    if term is None or index <= BOOTSTRAP_INDEX:  # initial members may know each other by different addresses
        return None
    if index == log.base_index:
        return Landmark(index, term)
    return landmark_of(log.entry(index))


def landmark_of(entry: Entry) -> Landmark:
    return Landmark(entry.index, entry.term, crc32c.extend(entry.time & 0xFFFFFFFF, bytes(entry.data)) or 1)


def _counterparts(log: RaftLog, committed: Iterable[Landmark]) -> Iterator[Landmark]:
    """Yield the entries that must equal a peer's committed ones: those committed, or of the same term."""
    for each in committed:
        if (own := landmark_at(log, each.index)) and (own.index <= log.commit_index or own.term == each.term):
            yield own


def logged_id(raft: Raft) -> int:
    """Return the history ID that the log has committed for this member; 0 if there is none yet.

    A new member may replay entries from before a forced recovery; the history ID in those entries is
    obsolete.
    """
    configuration = raft.committed_configuration
    return configuration.history if raft.id in configuration.ids else 0


def _term_boundaries(log: RaftLog, last: Index) -> Iterator[Index]:
    """Yield the last and the first index of each term in memory, from `last` backwards."""
    while last >= log.base_index:
        indexes, term = range(log.base_index, last + 1), log.term_at(last) or 0
        first = indexes[bisect_left(indexes, term, key=lambda index: log.term_at(index) or 0)]
        yield from (last, first)
        last = first - 1


class HistoryTracker:
    """Tracks the origin (`History`) of this member's log, and the origin that each peer reports for its log.

    Args:
        history: the stored history, or a new one.
        disconnect: called with a connected peer whose log turns out to be unrelated to this member's log,
            or to have diverged from it.
        store: writes the file HISTORY durably. Raises OSError.
        store_landmarks: writes the content of LANDMARKS in the background.
    """

    def __init__(
        self,
        member_id: NodeId,
        history: History,
        disconnect: Callable[[NodeId], None],
        store: Callable[[History], None] = lambda history: None,
        store_landmarks: Callable[[HistoryFile], None] = lambda content: None,
    ) -> None:
        self._disconnect = disconnect
        self._member_id = member_id
        self._history = self._stored = history
        self._store = store
        self._retry: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._store_landmarks = store_landmarks
        self._raft: Raft | None = None
        self.peers: dict[NodeId, History] = {}
        """The `History` that each accepted peer sent in its latest handshake."""
        self._conflicts: dict[NodeId, tuple[History, HistoryRelation, float]] = {}
        """The `History` that each rejected peer sent, and the time until which the rejection is reported."""

    def current(self) -> History:
        """Return this member's `History`, updated to cover the last committed entry."""
        if self._raft is None:
            return self._history
        log = self._raft.log
        last = min(log.commit_index, log.stored_index)
        found = filter(None, (landmark_at(log, index) for index in _term_boundaries(log, last)))
        return replace(self._history, landmarks=rules.thinned((*self._history.landmarks, *found)))

    def attach(self, raft: Raft) -> None:
        """Attach the member's Raft core, once it has loaded its log.

        Raises:
            DataLost: the log does not match the file HISTORY, for example because a different volume is
                mounted at `wal/`.
        """
        log, stored = raft.log, self._history
        check_log_belongs(stored, logged_id(raft))
        found = [landmark_at(log, each.index) for each in stored.landmarks]
        if rules.has_forked(stored.landmarks, filter(None, found)):
            reason = "the log differs from the entries that this member has committed"
            raise SuspectDataError(SuspectData(reason, cause=LossCause.MIXED))
        if stored.landmarks and stored.landmarks[-1].index > log.last_index:
            raise DataLost(
                f"the log lacks entries up to index {stored.landmarks[-1].index}, which this member has "
                "committed: is the wrong volume mounted?"
            )
        self._raft = raft
        self.update()

    def meet(self, peer: NodeId, theirs: History, *, learn: bool = True) -> HistoryRelation:
        """Compare a peer's history with this member's, in a handshake.

        Args:
            learn: whether to copy the history ID and the initial members' data directory IDs from the peer,
                if the two histories match.
        """
        own, raft = HandshakeParty(self._member_id, self.current()), self._raft
        # Entries in memory allow an exact comparison, whichever landmarks the peer has chosen.
        exact = () if raft is None else _counterparts(raft.log, theirs.landmarks)
        own = own._replace(history=replace(own.history, landmarks=(*own.history.landmarks, *exact)))
        known = raft is None or peer in (*raft.configuration.ids, *raft.configuration.removed)
        relation = rules.relation(own, HandshakeParty(peer, theirs), known=known)
        if relation is not HistoryRelation.SAME:
            self.refuse(peer, theirs, relation)
        elif learn:
            self._conflicts.pop(peer, None)
            _remember(self.peers, peer, theirs)
            self._history = rules.merged(HandshakeParty(self._member_id, self._history), theirs)
            self._save()
        return relation

    def refuse(self, peer: NodeId, theirs: History, relation: HistoryRelation) -> None:
        """Report that a peer's log is unrelated to the local log or has diverged.

        No connection is closed, because the peer may be a stranger with the ID of a member.
        """
        if not self.one_is_empty(theirs):
            now = asyncio.get_running_loop().time()
            is_news = peer not in self._conflicts or self._conflicts[peer][2] < now
            _remember(self._conflicts, peer, (theirs, relation, now + CONFLICT_SECONDS))
            if is_news:
                _log.error("%s: %s", self._conflict(peer).text, history_conflict_advice(wording()))

    def drop(self, peer: NodeId) -> None:
        """Disconnect a peer that was accepted."""
        self.peers.pop(peer, None)
        self._disconnect(peer)

    def one_is_empty(self, theirs: History) -> bool:
        """Return whether this member or the peer has no data, in which case no operator has to intervene.

        A peer with only uncommitted entries also counts as having no data here. Such a peer reports the
        conflict between the logs in its own status.
        """
        own, raft = self.current(), self._raft
        if _is_blank(own) == _is_blank(theirs):
            return False
        return _is_blank(theirs) or raft is None or (raft.term, raft.log.last_index) <= (1, BOOTSTRAP_INDEX)

    def update(self) -> None:
        """Update this member's `History` from the committed log, and recheck all peers for conflicts."""
        raft = self._raft
        if raft is None:
            return
        self._history = self.current()
        if logged := logged_id(raft):
            self._history = replace(self._history, id=logged)
        last = self._history.landmarks[-1].index if self._history.landmarks else 0
        for peer, theirs in list(self.peers.items()):
            if self.meet(peer, theirs) is HistoryRelation.SAME:
                # A member that has installed a snapshot has never seen the terms before it.
                more = [each for each in theirs.landmarks if each.index <= last]
                self._history = replace(
                    self._history, landmarks=rules.thinned((*self._history.landmarks, *more))
                )
            else:
                self.drop(peer)
        self._save()

    def _save(self) -> None:
        history, stored = self._history, self._stored
        if history.landmarks != stored.landmarks:
            only = History(history.cluster_id, landmarks=history.landmarks)
            self._store_landmarks(HistoryFile.of(self._member_id, only))
            self._stored = stored = replace(stored, landmarks=history.landmarks)
        if history != stored:
            try:
                self._store(history)
            except FileHeld:
                if self._retry is None and not self._is_closed:
                    self._retry = asyncio.get_running_loop().call_later(_RETRY_SECONDS, self._save_again)
            except OSError as error:  # the next handshake or term retries
                _log.warning("cannot write %s: %s", HISTORY, error.strerror or error)
            else:
                self._stored = history

    def _save_again(self) -> None:
        self._retry = None
        self._save()

    def close(self) -> None:
        """Write nothing later, because the data directory is about to be unlocked."""
        self._is_closed = True
        if self._retry is not None:
            self._retry.cancel()

    def conflicts(self) -> tuple[HistoryConflict, ...]:
        """Return the peers that were recently rejected."""
        now = asyncio.get_running_loop().time()
        return tuple(self._conflict(peer) for peer, (*_, until) in self._conflicts.items() if until >= now)

    def _conflict(self, peer: NodeId) -> HistoryConflict:
        theirs, relation, _ = self._conflicts[peer]
        return HistoryConflict(
            member=hexadecimal(peer),
            forked=relation is HistoryRelation.FORKED,
            own=describe(self.current()),
            theirs=describe(theirs),
        )


def _is_blank(history: History) -> bool:
    return history.origin == Origin.BOOTSTRAP and not (history.id or history.landmarks)


def _remember[T](known: dict[NodeId, T], peer: NodeId, value: T) -> None:
    """Add a peer to a size-limited dictionary, evicting the oldest entry if the dictionary is full."""
    if peer not in known and len(known) >= MEMBERS_MAX:
        del known[next(iter(known))]
    known[peer] = value
