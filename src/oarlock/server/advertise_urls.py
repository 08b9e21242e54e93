"""Chooses the URLs that a member advertises, replacing wildcard addresses such as 0.0.0.0."""

import socket
from collections.abc import Sequence
from ipaddress import ip_address
from urllib.parse import urlsplit

from oarlock.host.own_address import own_address


def unspecified(url: str) -> bool:
    """Whether a URL has an unspecified address (0.0.0.0 or ::), which means all addresses of a machine."""
    try:
        return ip_address(urlsplit(url).hostname or "").is_unspecified
    except ValueError:  # a host name
        return False


def reachable(flag: str, urls: Sequence[str], given: bool) -> tuple[tuple[str, ...], list[str]]:
    """Replace unspecified addresses in URLs with this machine's address. Return the URLs and any warnings.

    Args:
        flag: The flag that sets the URLs, for the warnings.
        given: True if the operator set the URLs, False if they were derived from the listen URLs.
    """
    found: dict[str, None] = {}
    warnings = []
    for url in urls:
        if not unspecified(url):
            found[url] = None
            continue
        parts = urlsplit(url)
        ipv6 = ":" in (parts.hostname or "")
        address = own_address(ipv6)
        host = f"[{address}]" if ipv6 and address else address or socket.gethostname()
        found[reachable_url := f"{parts.scheme}://{host}:{parts.port}"] = None
        if given or not address:
            warnings.append(
                f"other machines cannot connect to {url}; advertising {reachable_url} instead: "
                f"if that is wrong, set this member's address in --{flag}"
            )
    return tuple(found), warnings
