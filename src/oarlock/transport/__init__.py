"""Carry messages between members: over TCP between processes, or over channels within one process.

Both transports pass `oarlock.testing.transport_suite`. Neither transport guarantees delivery: Raft tolerates
lost messages, and a queue for an unreachable peer would only deliver stale messages.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

from oarlock.host.addresses import Address, parse_peer_url
from oarlock.transport.channels import ChannelNetwork, ChannelTransport
from oarlock.transport.joining import ask_to_join, invitation_for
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
    "invitation_for",
    "parse_peer_url",
]


def __getattr__(name: str) -> Any:
    if name == "Founding":  # compat: 0.1. The class belongs to a layer above this one.
        return import_module("oarlock._compat").Founding
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
