"""Budgets the space on a member's disk, and keeps a reserve for when it fills up.

A member must be able to write even on a full disk: deletions and compactions go through the log, and the log
shrinks only after a new snapshot. A ballast file, the *reserve*, therefore holds some space. The reserve is
deleted when an essential write fails with ENOSPC, and recreated once there is enough space. It starts
small, and grows with the log and the snapshots.

::

    |<------ the log: at most half ------>|<---- store, snapshots, reserve ---->|

The log usually takes about an eighth of the disk, or 1 GiB if that is less. The space of the archive counts
as free, because the archive makes way for every other file.

`oarlock.server.api.background.quota` decides when the server rejects requests, and
`oarlock.library.serving.disk_limit` when a ready member does.
"""

import logging
from contextlib import closing, suppress
from pathlib import Path

from oarlock.host.file_system import is_remote, kind_of
from oarlock.host.files import FileHeld
from oarlock.storage.archive import Archive, clear_archive
from oarlock.storage.files import FULL, Files

_log = logging.getLogger(__name__)

RESERVE_NAME = "ffffffffffffffff.tmp"
"""The ballast file is named like an unfinished snapshot, so that older versions delete it at startup."""
SEGMENT_BYTES = 64 << 20
"""The size to which segments grow, as in etcd.

The log is deleted in whole segments. Creating a segment takes a few fsyncs, which is negligible compared with
the thousand or so writes that fill it.
"""
SEGMENT_BYTES_MIN = 1 << 20
USUAL_LOG_SHARE = 4
USUAL_LOG_BYTES = 1 << 30
"""Upper bound for the log's target size, which is otherwise a quarter of the log's maximum size."""
LONG_LOG_SEGMENTS = 4
"""A snapshot can only free disk space if the log has more than this many segments."""
SEGMENTS_MIN = 64
"""Minimum number of segments per disk. Small disks get smaller segments."""
RESERVE_BYTES_MAX = 64 << 20
_FIRST_RESERVE_BYTES = 8 << 20
"""The reserve of a small member, which is enough for two of its segments and a snapshot."""
_GROWTH_BYTES = 128 << 20
"""How much a state may grow between two calls of `make_room`."""
_USABLE = 0.9
"""The rest of a snapshot's room is for the client sessions, and for writes that are admitted together."""


class DiskSpace:
    """The disk space of one data directory, which log and snapshots share. Thread-safe.

    Args:
        snapshots: the directory of the snapshots. It must exist.
        segment_bytes: the size to which log segments grow; None: 64 MiB, or less on a small disk.
        archive: takes the segments and snapshots that are no longer needed; None: they are deleted.
    """

    def __init__(
        self, files: Files, snapshots: Path, segment_bytes: int | None = None, archive: Archive | None = None
    ) -> None:
        self.archive = archive
        self._files = files
        self._directory = snapshots
        self._path = snapshots / RESERVE_NAME
        kind = kind_of(snapshots)
        if is_remote(kind):
            _log.warning(
                "%s is on a network file system (%s), which may let a second machine use and damage the same "
                "data: use a local disk",
                snapshots.parent,
                kind,
            )
        total = files.space(snapshots).total
        self.log_bytes_max = self._half = total // 2
        """Maximum size of the log. `make_room` may lower it."""
        self._usual_log = min(self.log_bytes_max // USUAL_LOG_SHARE, USUAL_LOG_BYTES)
        usual = max(min(SEGMENT_BYTES, total // SEGMENTS_MIN >> 20 << 20), SEGMENT_BYTES_MIN)
        self.segment_bytes = usual if segment_bytes is None else segment_bytes
        self.reserve_bytes = min(2 * self.segment_bytes, RESERVE_BYTES_MAX)
        """The size to which the reserve grows."""
        self.has_reserve = RESERVE_NAME in files.list_dir(snapshots)
        self._file_bytes = self._measure_reserve() if self.has_reserve else 0
        """The size of the ballast file, if it exists."""
        self._wanted_bytes = min(max(self._file_bytes, _FIRST_RESERVE_BYTES), self.reserve_bytes)
        self.writing = False
        """Whether a snapshot is being written."""
        self._lacking = False
        self.awaits_snapshot = False
        """Whether non-urgent requests must wait, to leave enough disk space for the next snapshot."""

    @property
    def free(self) -> int:
        """Free bytes on the disk, with the archive's space but without the ballast file's. Raises OSError."""
        return self._files.space(self._directory).free + (0 if self.archive is None else self.archive.size)

    def make_way(self, size: int) -> None:
        """Shrink the archive, if necessary, for a file of this size."""
        if self.archive is not None and self.archive.size:
            self.archive.trim(size)

    def clear_archive(self) -> bool:
        """Empty the archive after ENOSPC, and return whether that has freed space."""
        return self.archive is not None and self.archive.clear()

    @property
    def _spare(self) -> int:
        """Free bytes on the disk, once the ballast file is deleted. Raises OSError."""
        return self.free + self._file_bytes * self.has_reserve

    def _measure_reserve(self) -> int:
        try:
            with closing(self._files.open(self._path)) as file:
                return file.size()
        except OSError:
            return 0

    def lacks(self, snapshot: int, log: int) -> bool:
        """Return whether the disk is too small for the next snapshot plus log growth and the ballast file.

        While a snapshot is being written, free space is not meaningful, so the previous result is returned.
        Raises OSError.

        Args:
            snapshot: size of the next snapshot.
            log: current size of the log.
        """
        if not self.writing:
            # The log grows until the snapshot is durable, even if it is already longer than usual.
            growth = max(self._usual_log + 2 * self.segment_bytes - log, self._usual_log // 2)
            self._lacking = not self.refill() or self.free < snapshot + growth
            free = self._spare
            long = log > LONG_LOG_SEGMENTS * self.segment_bytes
            self.awaits_snapshot = long and snapshot <= free < snapshot + self._usual_log // 2
        return self._lacking

    def make_room(self, state: int, snapshot: int, log: int) -> int:
        """Limit the log so that snapshots fit, and return the largest state that allows that. Raises OSError.

        The disk must hold a short log, and two snapshots: the old one stays until the new one is durable.
        A log that has reached its limit waits for a snapshot. One that had taken the snapshot's space would
        wait for ever.

        Args:
            state: size of the next snapshot.
            snapshot: size of the newest snapshot.
            log: current size of the log.
        """
        short_log = min(self._usual_log + 2 * self.segment_bytes, LONG_LOG_SEGMENTS * SEGMENT_BYTES)
        spare = self._spare
        for_next = spare + log - short_log - self.reserve_bytes
        # A snapshot's file is sparse, so deleting it may free less than its size.
        for_both = min(for_next + snapshot, 2 * self._half - short_log - self.reserve_bytes)
        capacity = max(min(for_next, for_both // 2), 0)
        # The log gets what is left by two snapshots of the size that the state may soon have.
        soon = max(state, min(capacity, state + _GROWTH_BYTES))
        limit = short_log + for_both - max(snapshot, soon) - soon
        # If no snapshot fits anyway, the log may use the space, because only a deletion can help.
        fits = limit + self.reserve_bytes >= short_log
        self.log_bytes_max = min(max(limit, short_log), self._half) if fits else self._half
        # A state that is small beside the reserve is not what fills the disk, so refusing it helps nobody.
        small = min(self.reserve_bytes, spare) // 4
        return max(int(capacity * _USABLE), small)

    def raise_limit(self, log: int) -> None:
        """Let the log grow to this size and one more segment, until the next `make_room`."""
        self.log_bytes_max = min(max(self.log_bytes_max, log + self.segment_bytes), self._half)

    def refill(self) -> bool:
        """Create the ballast file, if the free disk space is at least twice the file's size.

        Return whether the ballast file exists afterwards.
        """
        if not self.has_reserve:
            try:
                size = self._wanted_bytes
                if self.free < 2 * size:
                    return False
                self.make_way(size)
                file = self._files.create(self._path)
                try:
                    file.preallocate(size)
                finally:
                    file.close()
                self._file_bytes, self.has_reserve = size, True
            except OSError as error:
                remove_reserve(self._files, self._directory)
                if error.errno not in FULL and not isinstance(error, FileHeld):
                    raise
        return self.has_reserve

    def grow_reserve(self, needed: int) -> None:
        """Let the reserve hold twice the size of the log or of a snapshot, if the disk has room for that.

        A reserve that was released stays so, because an essential write may be using its space.
        """
        self._wanted_bytes = size = min(max(self._wanted_bytes, 2 * needed), self.reserve_bytes)
        if self.has_reserve and self._file_bytes < size:
            with suppress(OSError):  # The smaller reserve stays, and the next write notices a failed disk.
                if self._spare >= 2 * size:
                    self.make_way(size)
                    with closing(self._files.open(self._path)) as file:
                        file.preallocate(size)
                    self._file_bytes = size

    def release(self) -> bool:
        """Delete the ballast file to make space for an essential write, and return whether it existed."""
        existed, self.has_reserve = self.has_reserve, False
        return remove_reserve(self._files, self._directory) and existed


def begin(files: Files, directory: Path) -> None:
    """Free some space on a full disk, so that a member can start in this data directory."""
    snapshots = directory / "snapshots"
    if files.space(directory).free < SEGMENT_BYTES_MIN:
        clear_archive(files, directory)
    if files.space(directory).free < SEGMENT_BYTES_MIN:
        remove_reserve(files, snapshots)


def remove_reserve(files: Files, snapshots: Path) -> bool:
    """Delete the reserve. Return whether the ballast file existed."""
    try:
        files.remove(snapshots / RESERVE_NAME)
        return True
    except OSError:
        return False
