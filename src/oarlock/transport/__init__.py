"""Carry messages between members: over TCP between processes, or over channels within one process.

Both transports pass `oarlock.testing.transport_suite`. Neither transport guarantees delivery: Raft tolerates
lost messages, and a queue for an unreachable peer would only deliver stale messages.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.host.addresses import Address, parse_peer_url
    from oarlock.transport.channels import ChannelNetwork, ChannelTransport
    from oarlock.transport.status import PeerStatus
    from oarlock.transport.tcp import TcpTransport
else:
    export_lazily(
        __name__,
        {
            "oarlock.host.addresses": "Address parse_peer_url",
            ".channels": "ChannelNetwork ChannelTransport",
            ".status": "PeerStatus",
            ".tcp": "TcpTransport",
        },
    )

__all__ = [
    "Address",
    "ChannelNetwork",
    "ChannelTransport",
    "PeerStatus",
    "TcpTransport",
    "parse_peer_url",
]
