"""Creates TCP sockets that behave on Windows as they do on other systems, and describes their errors."""

import errno
import os
import socket
import struct
import sys
from contextlib import suppress
from typing import Any

_SIO_TCP_INITIAL_RTO = 0x98000011
_NO_SYN_RETRANSMISSIONS = struct.pack("HBx", 0xFFFF, 0xFE)
"""The `TCP_INITIAL_RTO_PARAMETERS` of <mstcpip.h> that leave the round-trip time unspecified."""
_CONNECT_ERRORS = {
    121: errno.ETIMEDOUT,
    1214: errno.EADDRNOTAVAIL,
    1225: errno.ECONNREFUSED,
    1231: errno.ENETUNREACH,
    1232: errno.EHOSTUNREACH,
}
"""The codes with which `ConnectEx` fails. Python gives them all the errno EINVAL."""
_WINSOCK_ERRORS = range(10_000, 12_000)


class ProactorSocket(socket.socket):
    """A socket for a transport of Windows' default event loop.

    That transport calls `shutdown` before `close`. After a reset by the peer, it would log the error, and
    leave the socket open.
    """

    def shutdown(self, how: int, /) -> None:
        with suppress(OSError):
            super().shutdown(how)


def socket_towards(family: int, kind: int, protocol: int, place: tuple[Any, ...]) -> socket.socket:
    """Return a new socket with which to connect to an address from `getaddrinfo`."""
    if sys.platform == "win32":
        # Windows' `getaddrinfo` names no protocol, without which asyncio leaves Nagle's algorithm on.
        raw = ProactorSocket(family, kind, socket.IPPROTO_TCP)
        if place[0] == "::1" or place[0].startswith("127."):
            _believe_refusals(raw)
        return raw
    return socket.socket(family, kind, protocol)


def _believe_refusals(raw: socket.socket) -> None:
    """Let `connect` fail at the first refusal. By default, Windows tries again for two seconds.

    This also turns off the retransmission of a lost SYN, so it only suits loopback addresses. A version of
    Windows that lacks the option keeps its default.
    """
    if sys.platform == "win32":
        import ctypes

        ctypes.WinDLL("ws2_32").WSAIoctl(
            *(ctypes.c_size_t(raw.fileno()), ctypes.c_uint32(_SIO_TCP_INITIAL_RTO)),
            *(_NO_SYN_RETRANSMISSIONS, len(_NO_SYN_RETRANSMISSIONS)),
            *(None, 0, ctypes.byref(ctypes.c_uint32()), None, None),
        )


def with_errno(error: OSError) -> OSError:
    """Return a connection error with the errno that it would have on systems other than Windows."""
    number = _CONNECT_ERRORS.get(getattr(error, "winerror", 0))
    return error if number is None else OSError(number, describe_errno(number))


def describe_errno(number: int) -> str:
    """Do the same as `os.strerror`, which lacks the errors of sockets on Windows."""
    if number == errno.ECONNREFUSED:
        return "Connection refused"  # Windows needs a dozen words for the most frequent error.
    if sys.platform == "win32" and number in _WINSOCK_ERRORS:
        import ctypes

        return ctypes.FormatError(number).rstrip(".")
    return os.strerror(number)
