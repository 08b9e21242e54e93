"""Find the address at which other machines can reach this machine, without sending any packets."""

import socket
import struct
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

_TABLES = Path("/proc/net")
_UP, _REJECT = 0x1, 0x200
"""Flags of a route, from <linux/route.h>."""
_SIOCGIFADDR = 0x8915
_NOT_FOR_OTHERS = 0x01 | 0x20 | 0x40
"""Flags of an IPv6 address that is temporary, deprecated or tentative, from <linux/if_addr.h>."""


def own_address(ipv6: bool = False, tables: Path = _TABLES) -> str:
    """Return the address of the interface that the default route uses; "" if there is none."""
    try:
        return _address6(tables) if ipv6 else _address4(tables)
    except OSError, ValueError:  # there is no such route, or the system is not Linux
        return ""


def address_towards(peer: IPv4Address | IPv6Address) -> str:
    """Return the address from which this machine would reach a peer; "" if there is no route."""
    try:
        with socket.socket(
            socket.AF_INET if peer.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM
        ) as probe:
            probe.connect((str(peer), 1))  # For UDP, this only chooses the route.
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def _address4(tables: Path) -> str:
    routes = []
    for line in (tables / "route").read_text().splitlines()[1:]:
        interface, target, _, flags, _, _, metric, mask, *_ = line.split()
        if int(target, 16) == int(mask, 16) == 0 and int(flags, 16) & _UP:
            routes.append((int(metric), interface))
    import fcntl  # here, because Windows lacks it

    request = struct.pack("256s", min(routes)[1].encode())
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        return str(IPv4Address(fcntl.ioctl(probe, _SIOCGIFADDR, request)[20:24]))


def _address6(tables: Path) -> str:
    routes = []
    for line in (tables / "ipv6_route").read_text().splitlines():
        target, length, _, _, _, metric, _, _, flags, interface = line.split()
        if int(target, 16) == int(length, 16) == 0 and int(flags, 16) & (_UP | _REJECT) == _UP:
            routes.append((int(metric, 16), interface))
    outward = min(routes)[1]
    for line in (tables / "if_inet6").read_text().splitlines():
        address, _, _, scope, flags, interface = line.split()
        if interface == outward and int(scope, 16) == 0 and not int(flags, 16) & _NOT_FOR_OTHERS:
            return str(IPv6Address(bytes.fromhex(address)))
    return ""
