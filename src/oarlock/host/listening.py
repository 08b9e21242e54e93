"""Opens TCP ports that stay open whatever their clients do.

Windows' default event loop closes a port for good if one `accept` fails, as it does when a client is killed
while it connects (python/cpython#93821). The member would keep running, but nobody could reach it. So on that
loop, connections are accepted here.
"""

import asyncio
import logging
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any, Protocol

from oarlock.host.addresses import is_loopback
from oarlock.host.sockets import ProactorSocket

_log = logging.getLogger(__name__)

_RETRY_SECONDS = 0.01
"""The pause after a failed `accept`, because a lack of memory would make the next one fail at once."""


class Port(Protocol):
    """What Oarlock uses of an `asyncio.Server`."""

    @property
    def sockets(self) -> Sequence[Any]: ...

    def close(self) -> None: ...

    async def wait_closed(self) -> None: ...


async def open_port(factory: Callable[[], asyncio.Protocol], host: str, port: int, backlog: int) -> Port:
    """Do the same as `create_server` of the running loop. Raises `OSError`."""
    loop = asyncio.get_running_loop()
    if host == "localhost":
        # This name needs no authentication, so a hosts file must not make it stand for a public address.
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        if not all(is_loopback(str(place[0])) for *_, place in found):
            host = "127.0.0.1"
    if sys.platform == "win32" and isinstance(loop, asyncio.ProactorEventLoop):
        return AcceptingPort(factory, await listening_sockets(host, port, backlog))
    return await loop.create_server(factory, host, port, backlog=backlog)


async def listening_sockets(host: str, port: int, backlog: int) -> list[socket.socket]:
    """Listen at each address of a host, or at all addresses if `host` is empty."""
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    sockets = []
    with ExitStack() as opened:
        for family, _, _, _, place in dict.fromkeys(found):
            sockets.append(opened.enter_context(socket.create_server(place, family=family, backlog=backlog)))
            sockets[-1].setblocking(False)
        opened.pop_all()
    return sockets


class AcceptingPort:
    """A `Port` with a task for each listening socket."""

    def __init__(self, factory: Callable[[], asyncio.Protocol], sockets: Sequence[socket.socket]) -> None:
        self.sockets = sockets
        self._factory = factory
        self._loop = asyncio.get_running_loop()
        self._tasks = [self._loop.create_task(self._accept(each)) for each in sockets]

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                accepted, _ = await self._loop.sock_accept(listener)
                # On Windows, asyncio leaves Nagle's algorithm on for accepted sockets.
                accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                raw = ProactorSocket(accepted.family, accepted.type, fileno=accepted.detach())
                await self._loop.connect_accepted_socket(self._factory, raw)
            except OSError as error:
                _log.debug("cannot accept a connection: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        for listener in self.sockets:
            listener.close()
        self.sockets = ()

    async def wait_closed(self) -> None:
        await asyncio.wait(self._tasks)
