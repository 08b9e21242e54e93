"""`LoopChannel`: a connection on which a worker's own event loop calls, without the background thread.

That loop may be blocked, stopped or closed at any time. So the connection has no task and no session, and
only makes first attempts: the link repeats a call that gets no response, and it closes what a loop has left.
"""

import _socket
import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context

from oarlock.host.forks import keep_from_children
from oarlock.library.remote.channel import Channel
from oarlock.library.shared.messages import decode_response

_READ_BYTES = 1 << 16
_SEND_FLAGS = getattr(_socket, "MSG_NOSIGNAL", 0)


class _Transport(asyncio.Transport):
    """A Unix socket that can outlive its loop, unlike asyncio's. It ends if a write does not fit."""

    def __init__(self, socket: _socket.socket, channel: LoopChannel) -> None:
        super().__init__()
        self._socket, self._channel = socket, channel
        # The reader must not keep the context variables of the web request that happens to open it.
        Context().run(channel.loop.add_reader, socket.fileno(), self._read)

    def is_closing(self) -> bool:
        return self._socket.fileno() < 0

    def write(self, data: bytes | bytearray | memoryview) -> None:
        try:
            is_sent = self._socket.send(data, _SEND_FLAGS) == len(data)
        except OSError:
            is_sent = False
        if not is_sent:
            self._channel.abort()

    def abort(self) -> None:
        if not self.is_closing():
            self._channel.loop.remove_reader(self._socket.fileno())
            self._socket.close()

    def _read(self) -> None:
        try:
            if data := self._socket.recv(_READ_BYTES):
                self._channel.data_received(data)
            else:
                self._channel.abort()
        except BlockingIOError:
            pass
        except OSError:
            self._channel.abort()
        except BaseException:  # A signal handler has raised it, and part of a frame may be lost.
            self._channel.abort()
            raise


class LoopChannel(Channel):
    """A connection of the running loop to the member's process. Creating it raises `OSError`.

    Args:
        approves: Gets each unsolicited message, and returns whether the connection can still be used.

    Attributes:
        is_ready: Whether the member has accepted the handshake, and the connection has not ended.
    """

    def __init__(self, path: str, greeting: bytes, approves: Callable[[object], bool]) -> None:
        super().__init__(greeting, self._judge, decode_response)
        self.loop = self._loop
        self.is_ready = False
        self._approves = approves
        self._socket = socket = _socket.socket(_socket.AF_UNIX)
        try:
            keep_from_children(socket)
            socket.setblocking(False)
            socket.connect(path)
            transport = _Transport(socket, self)
        except BaseException:
            socket.close()
            raise
        self.connection_made(transport)

    def abort(self, error: Exception | None = None) -> None:
        self.is_ready = False
        super().abort(error)

    def discard(self) -> None:
        """End the connection, from any thread. Idempotent."""
        self.is_ready = False
        try:
            self.loop.call_soon_threadsafe(self.abort)
        except RuntimeError:  # The loop is closed, and so has forgotten the socket.
            self._socket.close()

    def __del__(self) -> None:
        with suppress(AttributeError, OSError):  # A stopped loop may be closed without another iteration.
            self._socket.close()

    def _judge(self, channel: Channel, notice: object) -> None:
        self.is_ready = self._approves(notice)
        if not self.is_ready:
            self.abort()
