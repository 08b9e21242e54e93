"""Creates temporary directories, also in a container whose root file system is read-only."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from oarlock.errors import UsageError


def temporary_directory(purpose: str, *fallbacks: Path) -> TemporaryDirectory[str]:
    """Create a private directory in the usual place, or else in one of `fallbacks`, or else in memory.

    Raises:
        UsageError: None of these places is writable.
    """
    for place in (None, *fallbacks, Path("/dev/shm")):
        with suppress(OSError):
            return TemporaryDirectory(prefix=f"oarlock-{purpose}-", dir=place, ignore_cleanup_errors=True)
    raise UsageError(f"no temporary directory for the {purpose}: set TMPDIR to a writable directory")
