"""Explains a timeout by the state of a member's connections to its peers."""

from __future__ import annotations

from oarlock.runtime import Status
from oarlock.tls.secret import reports_mismatch


def disconnected_peers(status: Status) -> str:
    """Describe in one line which peers are disconnected, and why; "" if all are connected."""
    return "; ".join(
        f"{peer.name or peer.id} at {connection.address}: {connection.last_error or 'no connection yet'}"
        for peer in status.peers
        if (connection := peer.connection) and not connection.connected
    )


def secret_mismatch(status: Status) -> str:
    """Return `disconnected_peers` if the secret of one of them differs from this member's, or else ""."""
    peers = disconnected_peers(status)
    return peers if reports_mismatch(peers) else ""
