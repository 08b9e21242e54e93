"""Carry messages between members: over TCP between processes, or over channels within one process.

Both transports pass `oarlock.testing.transport_suite`. Neither transport guarantees delivery: Raft tolerates
lost messages, and a queue for an unreachable peer would only deliver stale messages.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

from oarlock.host.addresses import Address, parse_peer_url
from oarlock.transport.channels import ChannelNetwork, ChannelTransport
from oarlock.transport.joining import ask_to_join
from oarlock.transport.status import PeerStatus
from oarlock.transport.tcp import TcpTransport

__all__ = [
    "Address",
    "ChannelNetwork",
    "ChannelTransport",
    "Founding",  # compat: 0.1
    "PeerStatus",
    "TcpTransport",
    "ask_to_join",
    "invitation_for",  # compat: 0.1
    "parse_peer_url",
]


def __getattr__(name: str) -> Any:
    if name in ("Founding", "invitation_for"):  # compat: 0.1. Their module is in a layer above this one.
        return getattr(import_module("oarlock._compat"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
