"""Carry messages between members: over TCP between processes, or over channels within one process.

Both transports pass `oarlock.testing.transport_suite`. Neither transport guarantees delivery: Raft tolerates
lost messages, and a queue for an unreachable peer would only deliver stale messages.

The exports `Founding`, `ask_to_join` and `invitation_for` are legacy.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.host.addresses import Address, parse_peer_url
    from oarlock.transport.channels import ChannelNetwork, ChannelTransport
    from oarlock.transport.joining import ask_to_join
    from oarlock.transport.status import PeerStatus
    from oarlock.transport.tcp import TcpTransport

    # compat-api: 0.1. Their module is in a layer above this one.
    Founding: Any
    invitation_for: Any
else:
    export_lazily(
        __name__,
        {
            "oarlock.host.addresses": "Address parse_peer_url",
            ".channels": "ChannelNetwork ChannelTransport",
            ".joining": "ask_to_join",
            ".status": "PeerStatus",
            ".tcp": "TcpTransport",
            "oarlock._compat": "Founding invitation_for",  # compat-api: 0.1
        },
    )

__all__ = [
    "Address",
    "ChannelNetwork",
    "ChannelTransport",
    "Founding",  # compat-api: 0.1
    "PeerStatus",
    "TcpTransport",
    "ask_to_join",
    "invitation_for",  # compat-api: 0.1
    "parse_peer_url",
]
