"""Explains a timeout by the state of a member's connections to its peers."""

from __future__ import annotations

from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import Status


def disconnected_peers(status: Status) -> str:
    """Describe in one line which peers are disconnected, and why; "" if all are connected."""
    return "; ".join(
        f"{peer.name or peer.id} at {connection.address}: {connection.last_error or 'no connection yet'}"
        for peer in status.peers
        if (connection := peer.connection) and not connection.connected
    )


def secret_mismatch(runtime: Runtime) -> str:
    """Return `disconnected_peers` if the secret of one of them differs from this member's, or else ""."""
    # A status is too expensive for each of the requests that time out together in an outage.
    if not runtime.secrets_differ():
        return ""
    return disconnected_peers(runtime.status())
