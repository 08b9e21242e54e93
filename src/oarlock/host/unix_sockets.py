"""Parses etcd-style Unix socket URLs, and binds Unix sockets.

In a (host, port) address, a host that is an absolute path denotes a Unix socket.
"""

import errno
import os
import socket
import stat
from urllib.parse import unquote


def socket_path(url: str) -> str:
    """Return the absolute path of the socket that a URL names, or "" for any other kind of URL.

    All of etcd's forms work: ``unix:///run/a.sock``, ``unix:/run/a.sock``, and relative paths such as
    ``unix://localhost:2379``. The scheme ``unixs`` means TLS over a Unix socket.
    """
    scheme, _, rest = url.partition(":")
    path = unquote(rest.removeprefix("//"))
    if scheme not in ("unix", "unixs") or not path.strip("/") or "\0" in path:
        return ""
    return os.path.abspath(path)


def server_name(path: str) -> str:
    """Return the host name for which the certificate of a server on this socket must be valid.

    As in etcd, the host name is the socket's file name up to a colon, such as "localhost" for
    ``unixs://localhost:2379``.
    """
    return os.path.basename(path).partition(":")[0]


def bind_socket(path: str) -> socket.socket:
    """Create a Unix socket and bind it to a path. A stale socket file is replaced.

    Raises:
        OSError: A process listens on the socket, or the path cannot be used.
    """
    bound = socket.socket(socket.AF_UNIX)
    try:
        try:
            bound.bind(path)
        except OSError as error:
            if error.errno != errno.EADDRINUSE or not _is_stale(path):
                raise
            os.unlink(path)
            bound.bind(path)
    except BaseException:
        bound.close()
        raise
    return bound


def remove_socket(path: str, inode: int) -> None:
    """Remove the file of a socket that was closed, unless another server has replaced the file."""
    try:
        if os.stat(path).st_ino == inode:
            os.unlink(path)
    except FileNotFoundError:
        pass


def _is_stale(path: str) -> bool:
    """Return whether the path is a socket on which no process listens."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)  # a busy server would block the probe
        return probe.connect_ex(path) == errno.ECONNREFUSED and stat.S_ISSOCK(os.stat(path).st_mode)
