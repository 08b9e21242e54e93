"""A TCP proxy for a member's peer address, which counts bytes and can cut connections.

Members open one connection for messages, and another one for each snapshot. On the latter, nearly all bytes
are answers of the member behind the proxy. So the size of the answers distinguishes the two.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from oarlock.server.processes import HOST, MemberProcess

_TRANSFER_BYTES_MIN = 64 * 1024
_PIECE = 256 * 1024


class Connection:
    """A connection through the proxy."""

    def __init__(self, dialer: asyncio.StreamWriter, member: asyncio.StreamWriter) -> None:
        self.answered = 0
        """Bytes from the member to the peer that opened the connection."""
        self._ends = (dialer, member)

    def cut(self) -> None:
        for end in self._ends:
            if not end.is_closing():  # if it is closed, asyncio may raise AttributeError
                end.transport.abort()


class Proxy:
    """Listens on the peer address of `member`, which listens on `port` instead."""

    def __init__(self, member: MemberProcess, port: int) -> None:
        self._public = int(member.peer_url.rpartition(":")[2])
        self._port = port
        place = member.command.index("--listen-peer-urls") + 1
        member.command[place] = f"http://{HOST}:{port}"
        self._connections: list[Connection] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._cut_at = 0
        self._on_cut: Callable[[Connection], None] = Connection.cut
        self._server: asyncio.Server | None = None

    @property
    def transfers(self) -> list[int]:
        """The bytes sent in each transfer of a snapshot, complete or not, in order."""
        return [
            connection.answered
            for connection in self._connections
            if connection.answered > _TRANSFER_BYTES_MIN
        ]

    def cut_after(self, answered: int, how: Callable[[Connection], None] = Connection.cut) -> asyncio.Event:
        """Call a function once, when a connection has answered this number of bytes. Then set the event."""
        done = asyncio.Event()

        def cut(connection: Connection) -> None:
            self._cut_at = 0
            how(connection)
            done.set()

        self._cut_at, self._on_cut = answered, cut
        return done

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, HOST, self._public, limit=_PIECE)

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for connection in self._connections:
            connection.cut()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, dialed: asyncio.StreamReader, dialer: asyncio.StreamWriter) -> None:
        try:
            answers, member = await asyncio.open_connection(HOST, self._port, limit=_PIECE)
        except OSError:
            dialer.transport.abort()
            return
        connection = Connection(dialer, member)
        self._connections.append(connection)
        for end in (dialer, member):
            end.transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for pump in (self._asked(dialed, member), self._answered(connection, answers, dialer)):
            task = asyncio.create_task(pump)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _asked(self, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while piece := await source.read(_PIECE):
                target.write(piece)
                await target.drain()
        target.close()

    async def _answered(
        self, connection: Connection, source: asyncio.StreamReader, target: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError):
            while piece := await source.read(_PIECE):
                target.write(piece)
                connection.answered += len(piece)
                await target.drain()
                if self._cut_at and connection.answered >= self._cut_at:
                    self._on_cut(connection)
        target.close()
