"""`Stream`: a TCP, TLS or Unix connection on which the calling thread or greenlet waits.

The socket is a native one that never blocks, and TLS runs in memory. So a stream belongs to no thread and no
gevent hub, and it reads while it writes. A signal handler may raise any exception while a stream is in use,
even an `OSError`. That exception propagates, and the stream must not be used again.
"""

import _socket
import select
import ssl
import sys
from importlib import import_module
from typing import Any

from oarlock.host.concurrency.threads import has_greenlets, unpatched
from oarlock.host.forks import keep_from_children

_READ_BYTES = 1 << 16
_WRITE_BYTES = 1 << 18


class Broken(Exception):
    """The connection has failed, or the other end has closed it."""


class _Quiet(Exception):
    """Ends a wait under gevent."""


def _from_system(error: OSError) -> Broken:
    """Return the `Broken` for an error of a system call. Re-raise one that a signal handler has raised."""
    if error.__traceback__ is not None and error.__traceback__.tb_next is not None:
        raise error
    return Broken(str(error))


class Stream:
    """A connection that is being established. All methods except `close` raise `Broken`.

    Args:
        family, address: As for `socket.socket` and its `connect`.
        tls: The context for TLS, or None.
        host: The name that the server's certificate must have.
    """

    def __init__(self, family: int, address: Any, tls: ssl.SSLContext | None, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = None if tls is None else tls.wrap_bio(self._incoming, self._outgoing, False, host)
        self._is_connected = False
        self._early = b""
        """What was written before the end of the TLS handshake."""
        self._is_shaking = self._tls is not None
        self._unsent = bytearray()
        try:
            self._socket = _socket.socket(family, _socket.SOCK_STREAM)
        except OSError as error:  # too many open files
            raise _from_system(error) from None
        keep_from_children(self._socket)
        self._socket.setblocking(False)
        if family in (_socket.AF_INET, _socket.AF_INET6):
            self._socket.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
        self._socket.connect_ex(address)  # A failure shows at the first write.
        self._poll = None
        """Waits until the socket is readable, unless that needs `_wait`."""
        if sys.platform != "win32" and not has_greenlets():
            self._poll = unpatched("select", "poll")()
            self._poll.register(self._socket, select.POLLIN)

    def close(self) -> None:
        self._socket.close()

    def write(self, data: bytes) -> None:
        """Send as much as possible without waiting. `read` sends the rest."""
        if self._is_shaking:
            self._early += data
            return
        try:
            if self._tls is not None:
                self._tls.write(data)
                data = self._outgoing.read()
            if self._is_connected and not self._unsent:
                data = data[self._socket.send(data) :]
        except BlockingIOError:
            pass
        except ssl.SSLError as error:
            raise Broken(str(error)) from None
        except OSError as error:
            raise _from_system(error) from None
        if data:
            self._unsent += data

    def read(self, seconds: float) -> bytes:
        """Wait at most so long for the socket, and return what has arrived, which may be nothing."""
        writes = bool(self._unsent) or not self._is_connected
        if seconds > 0 and self._poll is not None and not writes:
            self._poll.poll(seconds * 1000)
        elif seconds > 0 and self._wait(seconds, writes=writes):
            self._is_connected = True
        if not self._is_connected:
            return b""
        try:
            if not (data := self._socket.recv(_READ_BYTES)):
                raise Broken("it closed the connection")
        except BlockingIOError:
            data = b""
        except OSError as error:
            raise _from_system(error) from None
        if self._tls is not None and (data or self._is_shaking):
            data = self._decrypt(self._tls, data)
        if self._unsent:
            self._flush()
        return data

    def _decrypt(self, tls: ssl.SSLObject, data: bytes) -> bytes:
        self._incoming.write(data)
        pieces = []
        try:
            if self._is_shaking:
                tls.do_handshake()
                early, self._early, self._is_shaking = self._early, b"", False
                self.write(early)
            while self._incoming.pending or tls.pending():
                pieces.append(tls.read(_READ_BYTES))
                if not pieces[-1]:
                    break  # The other end has said goodbye, and the socket will report its end.
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise Broken(str(error)) from None
        self._unsent += self._outgoing.read()
        return b"".join(pieces)

    def _flush(self) -> None:
        try:
            while self._unsent and self._is_connected:
                del self._unsent[: self._socket.send(self._unsent[:_WRITE_BYTES])]
        except BlockingIOError:
            pass
        except OSError as error:
            raise _from_system(error) from None

    def _wait(self, seconds: float, *, writes: bool) -> bool:
        """Return whether the socket has become readable, or writable if that matters, or has failed."""
        descriptor = self._socket.fileno()
        if has_greenlets():
            waits = import_module("gevent.socket")
            try:
                (waits.wait_readwrite if writes else waits.wait_read)(descriptor, seconds, _Quiet())
            except _Quiet:
                return False
            return True
        if sys.platform == "win32":
            return any(select.select([descriptor], [descriptor] * writes, [descriptor], seconds))
        poll = unpatched("select", "poll")()
        poll.register(descriptor, select.POLLIN | (select.POLLOUT if writes else 0))
        return bool(poll.poll(seconds * 1000))
