"""Checks the archives of the members: see `oarlock.storage.archive`.

- An archive stays within its budget.
- When the log has to wait for disk space, the archive has given up what it had.
- Whatever the log and the archive present as committed is what the cluster has committed.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from oarlock.errors import StorageError
from oarlock.raft import Entry
from oarlock.storage.archive import ARCHIVE
from oarlock.storage.stored_log import StoredLog

if TYPE_CHECKING:
    from oarlock.sim.engine.member import SimMember


class ArchiveChecker:
    """Checks the members that have an archive.

    Args:
        committed: returns all committed entries, by their index.
        on_violation: called with a description of the violation.
    """

    def __init__(self, committed: Callable[[], list[Entry]], on_violation: Callable[[str], None]) -> None:
        self._committed = committed
        self._on_violation = on_violation
        self._seen: dict[str, set[Path]] = {}
        """The files that each archive had at the latest look while its log had space."""

    def measure(self, member: SimMember) -> None:
        """Check the size of a member's archive."""
        if (budget := member.parameters.archive) is None:
            return
        paths = _paths(member)
        is_blocked = member.storage is not None and member.storage.blocked
        self._seen[member.name] = set() if is_blocked else paths
        if (size := sum(len(member.disk.files.contents(path)) for path in paths)) > budget.bytes:
            self._on_violation(f"archive: {member.name} keeps {size} bytes, but may keep {budget.bytes}")

    def stepped(self, member: SimMember) -> None:
        if member.storage is not None and member.storage.blocked and member.name in self._seen:
            for path in sorted(self._seen.pop(member.name) & _paths(member))[:1]:
                self._on_violation(f"archive: {member.name} waits for disk space, but keeps {path.name}")

    def compare(self, member: SimMember) -> None:
        """Check the entries and the snapshots that can be read from a member's disk."""
        if member.parameters.archive is None or member.runtime is None or not member.has_disk:
            return
        try:
            self._compare(member, StoredLog(member.disk.files, member.directory, member.id))
        except StorageError as error:
            if not member.disk.has_rotted:
                self._on_violation(f"archive: {member.name} cannot read it: {error}")

    def _compare(self, member: SimMember, log: StoredLog) -> None:
        committed, previous = self._committed(), 0
        for entry in log.entries():
            if entry.index <= previous:
                self._on_violation(f"archive: {member.name} has entry {entry.index} after entry {previous}")
            if entry.index <= log.commit_index and committed[entry.index : entry.index + 1] != [entry]:
                self._on_violation(
                    f"archive: {member.name} presents entry {entry.index} of term {entry.term}, which is "
                    "not committed"
                )
            previous = entry.index
        for index in log.snapshots():
            snapshot, reader = log.open_snapshot(index)
            with closing(reader):
                if [each.term for each in committed[index : index + 1]] != [snapshot.term]:
                    self._on_violation(f"archive: {member.name} has a foreign snapshot at index {index}")


def _paths(member: SimMember) -> set[Path]:
    return {path for path in member.disk.files.paths() if path.parent.name == ARCHIVE}
