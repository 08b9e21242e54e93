"""Lets Windows import the modules that use `fcntl`, and refuses what cannot work there."""

from __future__ import annotations

from oarlock.errors import UsageError

try:
    import fcntl as fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]


def require_unix(what: str, way_out: str = "use WSL") -> None:
    """Raise `UsageError` on Windows."""
    if fcntl is None:
        raise UsageError(f"{what} needs Linux or macOS: on Windows, {way_out}")
