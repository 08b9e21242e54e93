"""Access to the operating system: text files, standard streams, systemd, forks and event loops."""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.host.dns_srv import find_servers
from oarlock.host.forks import keep_connection_from_children, keep_from_children
from oarlock.host.malloc_tuning import keep_freed_memory
from oarlock.host.own_address import own_address
from oarlock.host.standard_streams import fill_standard_streams
from oarlock.host.supervisor import Supervisor
from oarlock.host.text_files import decode_text, marked_encoding, read_text
from oarlock.host.unix_sockets import bind_socket, remove_socket, server_name, socket_path

if TYPE_CHECKING:
    from oarlock.host.concurrency.loop_affinity import LoopAffinity

__all__ = [
    "LoopAffinity",
    "Supervisor",
    "bind_socket",
    "decode_text",
    "fill_standard_streams",
    "find_servers",
    "keep_connection_from_children",
    "keep_freed_memory",
    "keep_from_children",
    "marked_encoding",
    "own_address",
    "read_text",
    "remove_socket",
    "server_name",
    "socket_path",
]


def __getattr__(name: str) -> object:
    """Import `LoopAffinity` on first use, because importing asyncio would slow down `oarlock --help`."""
    if name != "LoopAffinity":
        raise AttributeError(f"module 'oarlock.host' has no attribute {name!r}")
    from oarlock.host.concurrency.loop_affinity import LoopAffinity

    return LoopAffinity
