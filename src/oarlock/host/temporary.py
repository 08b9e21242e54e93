"""Creates temporary directories, also in a container whose root file system is read-only."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

from oarlock.errors import UsageError
from oarlock.host.files import remove_tree


@contextmanager
def scratch_directory(parent: Path, prefix: str) -> Iterator[Path]:
    """Like `TemporaryDirectory`, which would fail on Windows if another program held one of the files."""
    directory = Path(mkdtemp(prefix=prefix, dir=parent))
    try:
        yield directory
    finally:
        with suppress(FileNotFoundError):
            remove_tree(directory)


def temporary_directory(purpose: str, *fallbacks: Path) -> TemporaryDirectory[str]:
    """Create a private directory in the usual place, or else in one of `fallbacks`, or else in memory.

    Raises:
        UsageError: None of these places is writable.
    """
    for place in (None, *fallbacks, Path("/dev/shm")):
        with suppress(OSError):
            return TemporaryDirectory(prefix=f"oarlock-{purpose}-", dir=place, ignore_cleanup_errors=True)
    raise UsageError(f"no temporary directory for the {purpose}: set TMPDIR to a writable directory")
