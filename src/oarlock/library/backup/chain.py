"""Joins pieces into the one log that continues a backup.

Pieces may overlap, and those of a copy of the cluster may lie among them. So an entry is only passed on once
every piece that has its index has been compared.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from oarlock.errors import IncompatibleCode
from oarlock.library.backup.pieces import DamagedPiece, ListedPiece, Piece
from oarlock.library.backup_file import BackupFile
from oarlock.node.history import landmark_of
from oarlock.raft.types import Entry


class Stretch(NamedTuple):
    """Consecutive entries of a piece."""

    piece: Piece
    first: int
    last: int


class Interruption(Exception):
    """The location has entries that a restore cannot reach.

    Args:
        index: The last entry that it can reach.
        is_at_end: Whether only the last piece is lost, so that nothing is left to decide.
    """

    def __init__(self, cause: str, index: int, *, is_at_end: bool = False) -> None:
        super().__init__(cause)
        self.index, self.is_at_end = index, is_at_end


class Fork(NamedTuple):
    """Two pieces that have different entries, first at `log_index`."""

    log_index: int
    one: ListedPiece
    other: ListedPiece

    def __str__(self) -> str:
        return (
            f"{self.one.path} and {self.other.path} are from two copies of the cluster, which differ from "
            f"index {self.log_index} on"
        )


def find_fork(pieces: Sequence[ListedPiece], read: Callable[[ListedPiece], Piece]) -> Fork | None:
    """Compare the sorted pieces that overlap. A single cluster writes few of those, so this reads little."""
    furthest: ListedPiece | None = None
    for each in pieces:
        if furthest is not None and each.first <= furthest.last:
            with suppress(DamagedPiece, IncompatibleCode):
                index = _first_difference(read(furthest), read(each), each.first, furthest.last)
                if index is not None:
                    return Fork(index, furthest, each)
        if furthest is None or each.last > furthest.last:
            furthest = each
    return None


def _first_difference(one: Piece, other: Piece, first: int, last: int) -> int | None:
    pairs = zip(one.between(first, last), other.between(first, last), strict=False)
    return next((ours.index for ours, theirs in pairs if ours != theirs), None)


def follow(
    backup: BackupFile, pieces: Sequence[ListedPiece], read: Callable[[ListedPiece], Piece]
) -> Iterator[Stretch]:
    """Yield the entries after a backup, in order. Then raises `Interruption` if those are not all.

    Args:
        pieces: Those that end after the backup, sorted.
    """
    chain, damaged, foreign = _Chain(backup), list[tuple[ListedPiece, str]](), ""
    for listed in pieces:
        if listed.first > chain.end + 1:
            break
        try:
            piece = read(listed)
        except DamagedPiece as error:
            damaged.append((listed, str(error)))
            continue
        if not chain.leads_to(piece):
            foreign = foreign or (
                f"{listed.path} is from another copy of the cluster than the backup or the pieces since "
                "(move the wrong copy's backups and pieces away to follow the other)"
            )
        elif (fork := chain.fork_with(listed, piece)) is not None:
            yield from chain.release(fork.log_index - 1)
            raise Interruption(f"{fork} (move the wrong one away to follow the other)", fork.log_index - 1)
        else:
            yield from chain.release(listed.first - 1)
            chain.extend(listed, piece)
    yield from chain.release(end := chain.end)
    damage = next((text for listed, text in damaged if listed.last > end), "")
    later = next((each for each in pieces if each.first > end + 1), None)
    if foreign or damage:
        raise Interruption(damage or foreign, end, is_at_end=not (foreign or later))
    if later is not None:
        raise Interruption(f"no piece has the entries from index {end + 1} to {later.first - 1}", end)


class _Chain:
    """The end of the log so far: the entries that another piece may still contradict."""

    def __init__(self, backup: BackupFile) -> None:
        self._backup = backup
        self._released: Entry | None = None
        self._held: deque[tuple[ListedPiece, Stretch]] = deque()
        self.end = backup.snapshot.index

    def leads_to(self, piece: Piece) -> bool:
        """Whether a piece continues the backup, or an entry after it."""
        index = self._backup.snapshot.index
        if piece.previous.index <= index:
            return self._continues_backup(piece)
        index, entry = piece.previous.index, self._released
        for _, each in self._held:
            if each.first <= index <= each.last:
                [entry] = each.piece.between(index, index)
        return entry is not None and landmark_of(entry) == piece.previous

    def _continues_backup(self, piece: Piece) -> bool:
        saved, own, time = self._backup.snapshot, piece.previous, piece.previous_time
        if own.index < saved.index:
            [entry] = piece.between(saved.index, saved.index)
            own, time = landmark_of(entry), entry.time
        known = [checksum for index, _, checksum in self._backup.label.landmarks if index == saved.index]
        return own.term == saved.term and (own.checksum in known if any(known) else time == saved.time)

    def fork_with(self, listed: ListedPiece, piece: Piece) -> Fork | None:
        """Return where a piece first contradicts the chain."""
        for held, each in self._held:
            first = max(each.first, listed.first)
            if first <= each.last and (index := _first_difference(each.piece, piece, first, each.last)):
                return Fork(index, held, listed)
        return None

    def extend(self, listed: ListedPiece, piece: Piece) -> None:
        if listed.last > self.end:
            self._held.append((listed, Stretch(piece, self.end + 1, listed.last)))
            self.end = listed.last

    def release(self, until: int) -> Iterator[Stretch]:
        """Yield the entries up to an index that have not been passed on yet."""
        while self._held and self._held[0][1].first <= until:
            listed, whole = self._held.popleft()
            last = min(whole.last, until)
            if last < whole.last:
                self._held.appendleft((listed, whole._replace(first=last + 1)))
            [self._released] = whole.piece.between(last, last)
            yield whole._replace(last=last)
