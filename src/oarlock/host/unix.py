"""Lets Windows import the modules that lock files, so that clients and members in memory work there."""

from __future__ import annotations

from oarlock.errors import UsageError

try:
    import fcntl as fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]


def require_unix(what: str = "a member's data directory") -> None:
    """Raise `UsageError` on Windows."""
    if fcntl is None:
        raise UsageError(f"{what} needs Linux or macOS: on Windows, use WSL")
