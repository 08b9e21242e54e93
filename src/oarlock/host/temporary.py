"""Creates temporary directories."""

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


def temporary_directory(purpose: str) -> TemporaryDirectory[str]:
    """Create a private directory in the usual place. Raises `UsageError` if that is not writable."""
    try:
        return TemporaryDirectory(prefix=f"oarlock-{purpose}-", ignore_cleanup_errors=True)
    except OSError as error:
        raise UsageError(
            f"no temporary directory for the {purpose} ({error.strerror}): set TMPDIR to a writable directory"
        ) from None
