"""Opens TCP connections to the addresses of a host, one after the other."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Sequence
from typing import Any

from oarlock.host.lookups import AddressInfo

_LOCAL_ERRORS = {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENETUNREACH}
"""Local errors, such as a missing IPv6 route, which say nothing about the other host."""


async def connect_to_first(addresses: Sequence[AddressInfo], seconds: float | None = None) -> socket.socket:
    """Connect to the first reachable address among those that `look_up` has found.

    Args:
        seconds: The timeout for each address.

    Raises:
        ConnectionRefusedError: Every address refused the connection.
        OSError: No address could be reached. The error message gives the reason for each address.
    """
    problems: list[OSError] = []
    for family, kind, protocol, _, place in addresses:
        try:
            return await _connect(socket.socket(family, kind, protocol), place, seconds)
        except OSError as error:
            silence = TimeoutError(errno.ETIMEDOUT, f"no answer within {seconds or 0:g} s")
            problems.append(error.with_traceback(None) if str(error) else silence)
    if len(problems) == 1:
        raise problems.pop()
    refused = {problem.errno for problem in problems} - _LOCAL_ERRORS == {errno.ECONNREFUSED}
    text = f"Multiple exceptions: {', '.join(map(str, problems))}"
    raise ConnectionRefusedError(text) if refused else OSError(text)


async def _connect(raw: socket.socket, place: Any, seconds: float | None) -> socket.socket:
    """Return the socket once it is connected. Close the socket if the connection attempt fails."""
    try:
        raw.setblocking(False)
        async with asyncio.timeout(seconds):
            await asyncio.get_running_loop().sock_connect(raw, place)
    except BaseException:
        raw.close()
        raise
    return raw
