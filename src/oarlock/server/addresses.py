"""Resolves a member's listen addresses, and reports an unusable address with a one-line error."""

import asyncio
import errno
import os
import socket
from collections import Counter
from collections.abc import Awaitable, Sequence

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.host.addresses import format_host
from oarlock.host.unix_sockets import bind_socket
from oarlock.server.settings import Settings
from oarlock.server.value_parsers import Address

_WILDCARDS = ("0.0.0.0", "::")


def with_dual_stack(settings: Settings) -> Settings:
    """Return settings in which `0.0.0.0` and `[::]` each listen on both IPv4 and IPv6, as in etcd.

    An address family that the machine lacks is skipped. A wildcard address is left unchanged if another
    listen address uses the same port.
    """
    ports = Counter(address.port for addresses in settings.listening.values() for address in addresses)

    def both(address: Address) -> list[Address]:
        if address.host not in _WILDCARDS or ports[address.port] > 1:
            return [address]
        scheme, port = address.url.partition(":")[0], address.port
        hosts = filter(_has_family_of, _WILDCARDS)
        return [Address(f"{scheme}://{format_host(host)}:{port}", host, port) for host in hosts] or [address]

    expanded = {
        field: tuple(each for address in getattr(settings, field) for each in both(address))
        for field in ("listen_peer", "listen_client", "listen_metrics")
    }
    return replace(settings, **expanded)


def _has_family_of(host: str) -> bool:
    try:
        socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError:
        return False
    return True


async def resolve(address: Address) -> list[tuple[str, int]]:
    """Resolve a listen address to numeric socket addresses.

    Addresses that this machine does not have are skipped rather than treated as errors: in a container,
    "localhost" usually includes ::1 although IPv6 is disabled.
    """
    as_given = [(address.host, address.port)]
    if address.path:
        return as_given
    try:
        found = await asyncio.get_running_loop().getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except OSError:
        return as_given  # listen() will report the error
    places: dict[tuple[str, int], None] = {}
    for family, kind, protocol, _, place in found:
        try:
            with socket.socket(family, kind, protocol) as probe:
                probe.bind((place[0], 0, *place[2:]))
        except OSError as error:
            if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                continue
        places[str(place[0]), address.port] = None
    return list(places) or as_given


async def check_free(flag: str, addresses: Sequence[Address]) -> None:
    """Check that the addresses are available, by binding them briefly.

    Raises:
        UsageError: An address cannot be bound.
    """
    for address in addresses:
        await listen(flag, [address], _take(await resolve(address)))


async def _take(places: Sequence[tuple[str, int]]) -> None:
    for place in places:
        if place[0].startswith("/"):
            bind_socket(place[0]).close()
            os.unlink(place[0])
            continue
        socket.create_server(place, family=socket.AF_INET6 if ":" in place[0] else socket.AF_INET).close()


async def listen(flag: str, addresses: Sequence[Address], start: Awaitable[object]) -> None:
    """Await `start`, and turn a failure to listen into an error that names the flag and address."""
    try:
        await start
    except OSError as error:
        where = ", ".join(
            address.path or f"{format_host(address.host)}:{address.port}" for address in addresses
        )
        # strerror is shorter than asyncio's message, and just as informative.
        system = error.errno and not isinstance(error, socket.gaierror)
        why = os.strerror(error.errno) if system and error.errno else error.strerror or error
        raise UsageError(f"--{flag}: cannot listen on {where}: {why}") from None
