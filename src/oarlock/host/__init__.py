"""Access to the operating system: text files, standard streams, systemd, forks and event loops."""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.host.concurrency.loop_affinity import LoopAffinity
    from oarlock.host.dns_srv import find_servers
    from oarlock.host.forks import keep_connection_from_children, keep_from_children
    from oarlock.host.malloc_tuning import keep_freed_memory
    from oarlock.host.standard_streams import fill_standard_streams
    from oarlock.host.supervisor import Supervisor
    from oarlock.host.text_files import decode_text, marked_encoding, read_text
    from oarlock.host.unix_sockets import bind_socket, remove_socket, server_name, socket_path
else:
    export_lazily(
        __name__,
        {
            ".concurrency.loop_affinity": "LoopAffinity",
            ".dns_srv": "find_servers",
            ".forks": "keep_connection_from_children keep_from_children",
            ".malloc_tuning": "keep_freed_memory",
            ".standard_streams": "fill_standard_streams",
            ".supervisor": "Supervisor",
            ".text_files": "decode_text marked_encoding read_text",
            ".unix_sockets": "bind_socket remove_socket server_name socket_path",
        },
    )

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
    "read_text",
    "remove_socket",
    "server_name",
    "socket_path",
]
