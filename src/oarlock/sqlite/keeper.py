"""`SqliteKeeper`: decides whether a working copy outlasts a stop, and whether a start may use it.

A kept copy only stands in for the database in one snapshot. The start still takes everything else from that
snapshot, and applies the log after it. So in any doubt, the copy is deleted.
"""

import logging
import sqlite3
from pathlib import Path

from oarlock.errors import DiskFailure
from oarlock.sqlite.connection import disk_failure
from oarlock.sqlite.kept_copy import KeptCopy, find_kept, keep
from oarlock.sqlite.store import DIRECTORY, Store
from oarlock.sqlite.working_copy import WorkingCopy

_log = logging.getLogger("oarlock.sqlite")


class SqliteKeeper:
    """Implements `oarlock.machine.ports.Keeper`.

    Attributes:
        found: The copy from the previous run, until it is used or deleted.
    """

    def __init__(self, store: Store, engine: str) -> None:
        self._store, self._engine = store, engine
        self.found: KeptCopy | None = None
        self._unverified: WorkingCopy | None = None
        self._is_claimed = self.is_stopping = False
        self.changed_at = 0

    # ---- At the start

    def look_in(self, data_dir: Path | None) -> None:
        """Find the copy in a locked data directory. With None, there is to be none."""
        self.found = None if data_dir is None else find_kept(data_dir / DIRECTORY, self._engine)
        self._is_claimed = self.is_stopping = False
        self.changed_at = 0

    @property
    def has_copy(self) -> bool:
        return self.found is not None

    def claim(self, snapshot: str) -> bool:
        self._is_claimed = self.found is not None and self.found.marker.snapshot == snapshot
        return self._is_claimed

    def take_claim(self) -> bool:
        """Return whether the snapshot that is being prepared is the claimed one. No later one is."""
        is_claimed, self._is_claimed = self._is_claimed, False
        return is_claimed

    def adopt(self) -> WorkingCopy | None:
        """Return the found copy as a working copy, or None if it has to be rebuilt after all. Blocks."""
        found, self.found = self.found, None
        if found is None:
            return None
        try:
            copy = self._open(found)
        except (OSError, sqlite3.Error, DiskFailure) as error:
            _log.warning("%s is rebuilt from the snapshot: %s", found.directory, error.__cause__ or error)
            return None
        finally:
            found.delete()
        _log.info("continuing with the database that the last stop has kept")
        return copy

    def _open(self, found: KeptCopy) -> WorkingCopy:
        if not found.is_unchanged():
            raise OSError("it has changed")
        found.verify_front()
        copy = self._store.adopt(found.release())
        if found.marker.rest is not None:
            try:
                copy.begin_file_check(found.marker.rest)
            except BaseException:
                copy.close()
                raise
            self._unverified = copy
        return copy

    @property
    def is_unverified(self) -> bool:
        return self._unverified is not None

    def verify(self) -> None:
        copy, self._unverified = self._unverified, None
        if copy is None:
            return
        try:
            copy.finish_file_check()
        except OSError as error:
            if not copy.is_closed:  # Otherwise, a snapshot has replaced it.
                raise disk_failure(copy.path, error) from error

    def discard(self) -> None:
        """Delete the found copy, because the state comes from elsewhere."""
        found, self.found = self.found, None
        if found is not None:
            found.delete()

    # ---- While the member runs

    def note_applied(self, index: int) -> None:
        """Note the end of a batch."""
        if (copy := self._store.copy).is_written:
            copy.is_written, self.changed_at = False, index

    def note_installed(self, index: int) -> None:
        self._store.copy.is_written, self.changed_at = False, index

    def doubt(self) -> None:
        self._store.copy.doubt()

    # ---- At the stop

    @property
    def is_in_doubt(self) -> bool:
        return self._store.copy.is_in_doubt

    def is_covered_by(self, index: int) -> bool:
        return index > 0 and self.changed_at <= index and not self._store.copy.is_written

    def keep(self, index: int, snapshot: str) -> None:
        store, copy = self._store, self._store.copy
        is_sound = copy.failure is None and not copy.is_in_doubt
        if store.directory is None or not (is_sound and self.is_covered_by(index)):
            return
        try:
            keep(store.give_up(), snapshot, self._engine)
        except (OSError, sqlite3.Error) as error:
            _log.warning("cannot keep %s, so the next start rebuilds it: %s", copy.path, error)
