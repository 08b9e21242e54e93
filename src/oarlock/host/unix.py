"""Lets Windows import the modules that use `fcntl`, and refuses what cannot work there."""

from oarlock.errors import UsageError

try:
    import fcntl as fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]

INSTEAD_OF_SHARED = "run the member in one process with serve=URL, and use `oarlock.connect` in the others"
"""What Windows has in place of ``shared=True``."""


def require_unix(what: str, way_out: str = "use WSL") -> None:
    """Raise `UsageError` on Windows."""
    if fcntl is None:
        raise UsageError(f"{what} needs Linux or macOS: on Windows, {way_out}")
