"""Temporary directories for the real files of simulations, on tmpfs if available.

The key-value store uses LMDB, which needs real files and fsyncs them on close. On a real disk, those fsyncs
would dominate the cost of starting and stopping a simulated member.

A killed process leaves its directory behind, so stale directories could fill the memory. Each directory is
therefore locked while in use, and unlocked directories are removed whenever a new directory is created.
"""

import os
import shutil
import tempfile
import time
from pathlib import Path

from oarlock.host.unix import fcntl

_IN_MEMORY = Path("/dev/shm")  # an in-memory file system on Linux
_PREFIX = "oarlock-sim-"
_FREE_BYTES_MIN = 64 << 20
"""Enough space for a handful of concurrent simulations."""
_GRACE_SECONDS = 60.0
"""Grace period after creation, during which a directory may not be locked yet."""


class ScratchDirectory(tempfile.TemporaryDirectory[str]):
    """A new temporary directory, which is removed at the end of its `with` block, or by `cleanup`.

    The directory is created under TMPDIR if that is set, and otherwise on tmpfs if there is enough space.
    """

    def __init__(self) -> None:
        place = _place()
        if place is not None:
            remove_abandoned(place)
        super().__init__(prefix=_PREFIX, dir=place, ignore_cleanup_errors=True)
        self._held = -1
        if fcntl is not None:
            self._held = os.open(self.name, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            fcntl.flock(self._held, fcntl.LOCK_EX)

    def cleanup(self) -> None:
        """Remove the directory. Idempotent."""
        super().cleanup()
        if self._held >= 0:
            os.close(self._held)
            self._held = -1


def remove_abandoned(place: Path, *, older_than: float = _GRACE_SECONDS) -> None:
    """Remove the directories of dead processes."""
    for path in place.glob(_PREFIX + "*"):
        try:
            if time.time() - path.stat().st_mtime < older_than:
                continue
            held = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError:
            continue  # it belongs to another user, or was removed in the meantime
        try:
            fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(path, ignore_errors=True)
        except OSError:
            pass  # in use
        finally:
            os.close(held)


def _place() -> Path | None:
    if fcntl is None or "TMPDIR" in os.environ or not os.access(_IN_MEMORY, os.W_OK | os.X_OK):
        return None
    return _IN_MEMORY if shutil.disk_usage(_IN_MEMORY).free >= _FREE_BYTES_MIN else None
