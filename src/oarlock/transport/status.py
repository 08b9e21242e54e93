"""Describe the connection to one peer, for `oarlock doctor`, metrics and tests."""

from typing import NamedTuple


class PeerStatus(NamedTuple):
    """The state of the connection to one peer, and its counters."""

    connected: bool
    """Whether messages can be sent to the peer now."""
    address: str
    """The URL in use, or tried last; "" if none is known."""
    last_error: str
    """Why the latest attempt or connection failed; "" if it did not fail."""
    dropped: int
    """Messages that were dropped because there was no connection or the queue was full."""
    queued_bytes: int
    connected_seconds: float = 0.0
    """Age of the current connection."""
    snapshot_sent: int = 0
    """Bytes sent so far in the current snapshot transfer to the peer; 0 if there is no transfer."""
    snapshot_size: int = 0
    """Size of the snapshot that is being sent; 0 if there is none."""
    sent_bytes: int = 0
    """Total bytes of messages sent to the peer, across reconnections."""
    received_bytes: int = 0
    receive_failures: int = 0
    """Connections from the peer that were closed because it sent invalid data."""
    unlogged_renewals: bool = False
    """Whether the peer is connected and supports lease renewals that bypass the Raft log."""
    secrets_differ: bool = False
    """Whether the latest attempt failed because the two members do not have the same secret."""
    has_exited: bool = False
    """Whether all of the peer's addresses have refused a connection, and nothing was heard of it since."""
