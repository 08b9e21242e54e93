"""Finds the address at which DNS lists this machine, which need not be that of its default route."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address

from oarlock.host.addresses import parse_peer_url
from oarlock.host.lookups import look_up
from oarlock.host.own_address import address_towards

LOOKUP_SECONDS = 10.0
"""How long a member waits for the name to exist. The first member of a service may start before that."""
_RETRY_SECONDS = 0.5

_Ip = IPv4Address | IPv6Address


async def listed_host(join: Sequence[str], guess: str) -> str:
    """Return the address of this machine in the network of the members in `join`; in doubt, `guess`."""
    with suppress(TimeoutError):
        async with asyncio.timeout(LOOKUP_SECONDS):
            while not (listed := await _addresses(join)):  # noqa: ASYNC110 - DNS announces no change
                await asyncio.sleep(_RETRY_SECONDS)
        return _choose(listed, guess)
    return guess


async def _addresses(join: Sequence[str]) -> list[_Ip]:
    found: list[_Ip] = []
    for address in map(parse_peer_url, join):
        with suppress(OSError):
            found += [ip_address(each[4][0]) for each in await look_up(address.host, address.port)]
    return found


def _choose(listed: list[_Ip], guess: str) -> str:
    listed = [each for each in listed if not each.is_loopback]
    listed = [each for each in listed if each.version == 4] or listed  # A survey prefers IPv4, too.
    sources = {source for each in listed if (source := address_towards(each))}
    # If DNS has yet to list this machine, the route to the others still shows the network.
    possible = sources & {*map(str, listed)} or sources
    return guess if guess in possible else min(possible, default=guess)
