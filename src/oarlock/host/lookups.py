"""Looks up host names, so that a name whose lookups hang delays no other name.

`getaddrinfo` blocks until the name servers time out, and cannot be cancelled. In a shared thread pool, such
as that of an event loop, abandoned lookups of one name would soon occupy all threads. So each lookup has its
own thread, and callers share the lookup of a name that is in progress: a dead name takes one thread, however
often it is tried.
"""

import asyncio
import socket
import threading
from contextlib import suppress
from typing import Any

AddressInfo = tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]
"""One result of `socket.getaddrinfo`."""

HANG_SECONDS = 4.0
"""A lookup that takes this long is reported. The default timeout of a query to a name server is 5 s."""
SECOND_SERVER_SECONDS = 6.0
"""A timeout for callers that do not retry: the second name server can answer if the first one is down."""
HANGS = "hangs: no name server answers"
"""The end of the message of `LookupHangs`, by which it is recognized in a member's status."""
_UNCLAIMED_SECONDS = 60.0
"""How long the addresses that an abandoned lookup has found are kept for the next attempt, which may first
try other hosts. Otherwise a name whose lookups outlast the caller's timeout would never be resolved."""

_Key = tuple[asyncio.AbstractEventLoop, str, int]
_lookups: dict[_Key, asyncio.Future[list[AddressInfo] | Exception]] = {}
"""The lookups in progress, and those whose result no caller has taken yet."""


class LookupHangs(TimeoutError):
    """The name servers have not answered in time."""


def _hangs(host: str) -> LookupHangs:
    return LookupHangs(f"the lookup of the name {host} {HANGS}")


async def look_up(host: str, port: int, timeout: float | None = HANG_SECONDS) -> list[AddressInfo]:
    """Return the addresses of a host for TCP connections. An IP address takes no thread.

    Raises:
        LookupHangs: There was no result within `timeout` seconds, or the name servers timed out.
        OSError: The name is not known.
    """
    with suppress(socket.gaierror):
        return list(socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM, 0, socket.AI_NUMERICHOST))
    key = asyncio.get_running_loop(), host, port
    lookup = _lookups.get(key) or _begin(key)
    await asyncio.wait([lookup], timeout=timeout)
    if not lookup.done():
        raise _hangs(host)
    _forget(key, lookup)
    if isinstance(result := lookup.result(), Exception):
        raise type(result)(*result.args)  # each caller needs its own traceback
    return result


def _begin(key: _Key) -> asyncio.Future[list[AddressInfo] | Exception]:
    loop, host, port = key
    for abandoned in [each for each in list(_lookups) if each[0].is_closed()]:
        _lookups.pop(abandoned, None)
    lookup = _lookups[key] = loop.create_future()
    began = loop.time()

    def finish(result: list[AddressInfo] | Exception) -> None:
        timed_out = isinstance(result, socket.gaierror) and result.errno == socket.EAI_AGAIN
        if timed_out and loop.time() - began >= HANG_SECONDS:
            result = _hangs(host)  # the same text as before, so that the log does not alternate between two
        lookup.set_result(result)
        loop.call_later(0.0 if isinstance(result, Exception) else _UNCLAIMED_SECONDS, _forget, key, lookup)

    def work() -> None:
        result: list[AddressInfo] | Exception
        try:
            result = list(socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM))
        except Exception as error:
            result = error.with_traceback(None)
        with suppress(RuntimeError):  # the event loop was closed meanwhile
            loop.call_soon_threadsafe(finish, result)

    try:
        threading.Thread(target=work, name=f"oarlock-lookup-{host}", daemon=True).start()
    except RuntimeError:  # Python starts no threads during interpreter shutdown
        work()
    return lookup


def _forget(key: _Key, lookup: object) -> None:
    if _lookups.get(key) is lookup:
        del _lookups[key]
