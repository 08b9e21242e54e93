"""`Archive`: keeps files that a member no longer needs, so that an earlier state can be computed again.

Segments, snapshots and checksum files are moved to `archive/` instead of being deleted, so nothing is written
twice. No member ever reads them: any of them may be missing, and the directory may be deleted at any time.
`oarlock.storage.stored_log` finds out what they can still tell.

The names hold all that is known about the files::

    00000000000186a0-1798734486-2097152-8e9e05c52164694d-00000000000000000007.log
    last index       date       bytes   member ID        original name

**How far back it reaches.** Snapshots can be frequent, so only one is kept for each quarter of the archive's
duration. Every file stays for that duration and one more quarter. So for each moment within the duration,
there is an earlier snapshot, and the log since then.

**It yields to everything else.** The archive never takes more than half of the space that would be free
without it. The files with the lowest indexes go first.

**One snapshot can be held.** A large database only gets a snapshot at a stop so that its next start replays
nothing, and that must not end the way back. So the snapshot before it is *held*, and the log since then stays
in `wal/`, until a running member writes or receives a snapshot. A held snapshot has the date 0, and does not
count towards the budget. It yields to a lack of disk space, but last.
"""

import errno
import logging
import re
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.host.files import FileHeld, without_waiting
from oarlock.raft.types import Index, NodeId
from oarlock.storage.files import Files

_log = logging.getLogger(__name__)

ARCHIVE = "archive"
_NAME = re.compile(r"([0-9a-f]{16})-(\d+)-(\d+)-([0-9a-f]+)-(\w+\.(?:log|snap|sums))")
_SNAPSHOTS_PER_DURATION = 4
_SNAPSHOTS_PER_BUDGET = 8
"""Under load, the budget or the disk limits the archive, whose reach then shrinks in steps of this part."""
_FILES_MAX = 10_000
"""Each start adds files, however small they are, and each look at the archive lists all of them."""
_NO_ROOM = "the disk or archive_bytes leaves too little room, so the archive cannot go back as far as usual"


class ArchivedFile(NamedTuple):
    """A file in the archive, as its name describes it."""

    last_index: Index
    """The file says nothing about later entries."""
    original: str
    """The name that it had before."""
    date: int
    """When it was archived, in Unix time; 0 for a held snapshot."""
    size: int
    owner: NodeId

    @property
    def name(self) -> str:
        return f"{self.last_index:016x}-{self.date}-{self.size}-{self.owner:x}-{self.original}"

    @property
    def is_snapshot(self) -> bool:
        return self.original.endswith(".snap")

    @property
    def is_held(self) -> bool:
        return self.is_snapshot and not self.date


def archived_files(files: Files, data_dir: Path) -> list[ArchivedFile]:
    """Return the files in the archive of a data directory, oldest first. Raises OSError."""
    try:
        names = files.list_dir(data_dir / ARCHIVE)
    except FileNotFoundError, NotADirectoryError:
        return []
    return sorted(
        ArchivedFile(int(match[1], 16), match[5], int(match[2]), int(match[3]), int(match[4], 16))
        for match in map(_NAME.fullmatch, names)
        if match
    )


def clear_archive(files: Files, data_dir: Path) -> bool:
    """Delete the files in the archive of a data directory, and return whether any was deleted."""
    deleted = False
    with suppress(OSError):
        for each in archived_files(files, data_dir):
            files.remove(data_dir / ARCHIVE / each.name)
            deleted = True
    return deleted


class Archive:
    """The archive of a running member. Thread-safe. A failure of the archive never stops the member.

    Args:
        owner: the member's ID. The files of an earlier member in this directory are deleted.
        seconds, bytes_max: the budget. If either is 0, the archive only has a held snapshot.
        date: returns Unix time.

    Attributes:
        size: the bytes in the archive, as of the latest `trim`.
        held: the index of the held snapshot, or 0.
        way_back: the index after which a stopping member keeps its log, or 0. See `keep_way_back`.
    """

    def __init__(
        self,
        files: Files,
        data_dir: Path,
        owner: NodeId,
        *,
        seconds: float,
        bytes_max: int,
        date: Callable[[], float],
    ) -> None:
        self._files = files
        self._data_dir = data_dir
        self._directory = data_dir / ARCHIVE
        self._owner = owner
        self._seconds = seconds
        self._bytes_max = bytes_max if seconds else 0
        self._date = date
        self._lock = threading.Lock()
        self._wanted: Index | None = None
        """The next snapshot from this index on is kept, even if the previous one is recent."""
        self._reported: set[str] = set()
        self.size = 0
        self.held: Index = 0
        self.way_back: Index = 0

    def keep_way_back(self, newest: Index) -> None:
        """Hold the newest snapshot once it is replaced, unless an earlier one is held. Only for a stop."""
        self.way_back = self.held or newest

    def want_snapshot(self, index: Index) -> None:
        """Keep a snapshot once it is replaced, because the log or the code may not connect it to the past."""
        self._wanted = index

    def do_without(self, index: Index) -> None:
        """Undo `want_snapshot`, unless a later snapshot is wanted by now."""
        if self._wanted == index:
            self._wanted = None

    def retire(self, path: Path, last_index: Index) -> None:
        """Move a file into the archive, or else delete it. Raises OSError if it cannot be deleted."""
        with self._lock:
            try:
                if path.suffix == ".snap" and self._hold_or_release(path, last_index):
                    return
                if self._bytes_max and self._add(path, last_index):
                    return
            except FileHeld:
                raise  # The caller tries again later, so that the archive has no gap.
            except OSError as error:
                why = "it is on another volume" if error.errno == errno.EXDEV else error.strerror
                self._warn(f"cannot keep what was in {path.parent}: {why}")
                if error.errno == errno.EXDEV and path.suffix == ".snap":
                    # Its space counts as free for snapshots, but it cannot make way on their volume.
                    self._bytes_max = self.size = self.held = 0
                    clear_archive(self._files, self._data_dir)
        self._files.remove(path)

    def _hold_or_release(self, path: Path, index: Index) -> bool:
        """Handle the replacement of a snapshot, and return whether it is held now."""
        if not self.way_back:
            self._release()
        if index != self.way_back:
            return False
        self._move_in(path, self._describe(path, index)._replace(date=0))
        self.held = index
        with suppress(OSError):  # The file has moved, so `retire` must not try to delete it.
            self._trim(0)
        return True

    def _release(self) -> None:
        """Let the budget decide on the held snapshot."""
        if not self.held:
            return
        self.held = 0
        for each in archived_files(self._files, self._data_dir):
            if each.is_held:
                path = self._directory / each.name
                if each.size <= self._bytes_max:
                    self._files.rename(path, self._directory / each._replace(date=self._today()).name)
                else:
                    self._files.remove(path)
        self._trim(0)

    def _today(self) -> int:
        return max(int(self._date()), 1)

    def _describe(self, path: Path, last_index: Index) -> ArchivedFile:
        with closing(self._files.open(path)) as file:
            return ArchivedFile(last_index, path.name, self._today(), file.size(), self._owner)

    def _add(self, path: Path, last_index: Index) -> bool:
        new = self._describe(path, last_index)
        wanted = self._wanted
        if new.is_snapshot and not self._is_useful(new):
            return False
        if not self._trim(0, new):
            return False
        try:
            self._move_in(path, new)
        except FileHeld:
            if self._wanted is None:
                self._wanted = wanted  # Otherwise, the next attempt would delete the snapshot.
            raise
        return True

    def _move_in(self, path: Path, new: ArchivedFile) -> None:
        self._files.make_dir(self._directory)
        self._files.rename(path, self._directory / new.name)
        self.size += new.size
        with suppress(OSError):  # After a power cut, the file is then retired again.
            self._files.sync_dir(self._directory)

    def _is_useful(self, snapshot: ArchivedFile) -> bool:
        """Return whether a snapshot is far enough from the previous one."""
        if self._wanted is not None and snapshot.last_index >= self._wanted:
            self._wanted = None
            return True
        if self.held:
            return False
        found, since = archived_files(self._files, self._data_dir), 0
        limit = min(self._bytes_max, self._share(found, snapshot.size))
        for each in reversed(found):
            if each.is_snapshot:
                is_old = abs(snapshot.date - each.date) >= self._seconds / _SNAPSHOTS_PER_DURATION
                return is_old or since >= max(limit / _SNAPSHOTS_PER_BUDGET, snapshot.size)
            since += each.size
        return True

    def _share(self, found: list[ArchivedFile], freed: int) -> int:
        """Return how much of the disk the archive may take, once other files have shrunk by `freed` bytes."""
        room = self._files.space(self._data_dir).free + sum(each.size for each in found) + freed
        return max(room // 2, 0)

    def trim(self, needed: int = 0) -> None:
        """Delete what exceeds the budget, and make way for a file of `needed` bytes. Blocks."""
        with self._lock:
            try:
                self._trim(needed)
            except OSError as error:
                self._warn(f"cannot delete old files: {error.strerror}")

    def trim_if_enough(self, needed: int) -> None:
        """Like `trim`, but keep everything if the file would not fit even without the archive. Blocks."""
        with suppress(OSError):  # The write finds out whether the disk has failed.
            if needed <= self._files.space(self._data_dir).free + self.size:
                self.trim(needed)

    def yield_held(self, needed: int) -> None:
        """Make way for a temporary file that does not fit beside the held snapshot. Blocks."""
        with suppress(OSError):
            if self.held and needed > self._files.space(self._data_dir).free:
                self.trim_if_enough(needed)

    def clear(self) -> bool:
        """Delete everything, because a write has found the disk full. Return whether that has freed space."""
        with self._lock:
            self.size = self.held = 0
            if deleted := clear_archive(self._files, self._data_dir):
                _log.warning("%s: emptied, because the disk is full", self._directory)
            return deleted

    def _trim(self, needed: int, new: ArchivedFile | None = None) -> bool:
        """Delete files, and return whether there is room for a new one, which is on the disk already."""
        found = archived_files(self._files, self._data_dir)
        more = 0 if new is None else new.size
        share = self._share(found, more - needed)
        held = self._trim_held(found, share)
        limit = min(self._bytes_max, share - held)
        is_disk_small = limit < self._bytes_max
        if not (fits := more <= limit):
            self._warn(_NO_ROOM)
            more = 0
        now, lifetime = self._date(), self._seconds * (1 + 1 / _SNAPSHOTS_PER_DURATION)
        kept, self.size = 0, 0
        for each in reversed([each for each in found if not each.is_held]):
            # A date in the future comes from a wrong clock, and must not keep a file for ever.
            is_wanted = each.owner == self._owner and abs(now - each.date) < lifetime
            if is_wanted and self.size + each.size + more <= limit and kept < _FILES_MAX:
                kept, self.size = kept + 1, self.size + each.size
                continue
            if is_wanted:
                limit = 0  # Older files are of little use without this one.
                if is_disk_small:
                    self._warn(_NO_ROOM)
            with suppress(FileNotFoundError, FileHeld), without_waiting():  # The next trim tries again.
                self._files.remove(self._directory / each.name)
        self.size += held
        return fits

    def _trim_held(self, found: list[ArchivedFile], share: int) -> int:
        """Delete the held snapshot unless it fits into `share`, and return the bytes that it takes then."""
        index = size = 0
        for each in found:
            if not each.is_held:
                continue
            is_wanted = each.owner == self._owner and not index
            if is_wanted and each.size <= share:
                index, size = each.last_index, each.size
                continue
            if is_wanted:
                self._warn(_NO_ROOM)
            with suppress(FileNotFoundError, FileHeld), without_waiting():  # The next trim tries again.
                self._files.remove(self._directory / each.name)
        self.held = index
        return size

    def _warn(self, problem: str) -> None:
        if problem not in self._reported:
            self._reported.add(problem)
            _log.warning("%s: %s", self._directory, problem)
