"""Opens a TCP connection to one of the addresses of a host, with the head starts of RFC 8305."""

import asyncio
import errno
import socket
from collections.abc import Sequence
from itertools import chain, zip_longest

from oarlock.host.lookups import AddressInfo
from oarlock.host.sockets import socket_towards, with_errno

HEAD_START_SECONDS = 0.25
"""How long an attempt may take before the next address is tried beside it (RFC 8305, section 5)."""
_LOCAL_ERRORS = {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENETUNREACH}
"""Local errors, such as a missing IPv6 route, which say nothing about the other host."""

_Attempt = asyncio.Task[socket.socket | OSError]


async def connect_to_first(addresses: Sequence[AddressInfo], seconds: float | None = None) -> socket.socket:
    """Connect to the address that answers first, among those that `look_up` has found.

    The addresses are tried in turn. One that is slow to answer is not given up when the next one is tried.

    Args:
        seconds: The timeout for each address.

    Raises:
        ConnectionRefusedError: Every address refused the connection.
        OSError: No address could be reached. The error message gives the reason for each address.
    """
    if len(addresses) == 1:
        if isinstance(result := await _connect(addresses[0], seconds), OSError):
            raise _combined([result])
        return result
    untried = _alternating(addresses)
    attempts: list[_Attempt] = []
    winner = None
    try:
        while winner is None and (untried or not all(each.done() for each in attempts)):
            if untried:
                attempts.append(asyncio.create_task(_connect(untried.pop(0), seconds)))
            await asyncio.wait(
                [each for each in attempts if not each.done()],
                timeout=HEAD_START_SECONDS if untried else None,
                return_when=asyncio.FIRST_COMPLETED,
            )
            winner = next(filter(None, map(_socket_of, attempts)), None)
    finally:
        for attempt in attempts:
            attempt.cancel()
            if (raw := _socket_of(attempt)) is not None and raw is not winner:
                raw.close()
    if winner is None:
        raise _combined([error for each in attempts if isinstance(error := each.result(), OSError)])
    return winner


def _alternating(addresses: Sequence[AddressInfo]) -> list[AddressInfo]:
    """Interleave the families, because often all addresses of one are unreachable (RFC 8305, section 4)."""
    families: dict[int, list[AddressInfo]] = {}
    for each in addresses:
        families.setdefault(each[0], []).append(each)
    return list(filter(None, chain.from_iterable(zip_longest(*families.values()))))


def _socket_of(attempt: _Attempt) -> socket.socket | None:
    if not attempt.done() or attempt.cancelled() or attempt.exception() is not None:
        return None
    return result if isinstance(result := attempt.result(), socket.socket) else None


async def _connect(address: AddressInfo, seconds: float | None) -> socket.socket | OSError:
    """Return the socket once it is connected, or the error."""
    family, kind, protocol, _, place = address
    try:
        raw = socket_towards(family, kind, protocol, place)
        try:
            raw.setblocking(False)
            async with asyncio.timeout(seconds):
                await asyncio.get_running_loop().sock_connect(raw, place)
        except BaseException:
            raw.close()
            raise
    except OSError as error:
        silence = TimeoutError(errno.ETIMEDOUT, f"no answer within {seconds or 0:g} s")
        return with_errno(error).with_traceback(None) if str(error) else silence
    return raw


def _combined(problems: list[OSError]) -> OSError:
    if len(problems) == 1:
        # The frame that raises holds the original, which would close a cycle with its traceback.
        return type(problems[0])(*problems[0].args)
    refused = {problem.errno for problem in problems} - _LOCAL_ERRORS == {errno.ECONNREFUSED}
    text = f"Multiple exceptions: {', '.join(map(str, problems))}"
    return ConnectionRefusedError(text) if refused else OSError(text)
