"""Parse peer URLs: ``http://host:port`` and ``https://host:port``, as etcd writes them."""

import ssl
from ipaddress import ip_address
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from oarlock.errors import UsageError
from oarlock.host.redaction import without_secrets


class MandatoryTls:
    """Marks a TLS context that applies to every address, even if its URL begins with http://."""


class Address(NamedTuple):
    """The host and port of a peer URL."""

    host: str
    """Name or IP address; IPv6 without brackets. To listen on all addresses of both families, ""."""
    port: int
    tls: bool

    def tls_options(self, context: ssl.SSLContext | None) -> dict[str, Any]:
        """Return asyncio's TLS arguments for connecting to this address; empty for plain TCP."""
        uses_tls = self.tls or isinstance(context, MandatoryTls)
        return {"ssl": context, "server_hostname": self.host} if uses_tls else {}

    def __str__(self) -> str:
        return f"{'https' if self.tls else 'http'}://{format_host(self.host) or '*'}:{self.port}"


def parse_peer_url(url: str, what: str = "peer URL") -> Address:
    """Return the address in a peer URL. The scheme only says whether to use TLS; peers do not speak HTTP.

    Args:
        what: a label for the URL in error messages.

    Raises:
        UsageError: the URL is invalid. The message is one line with the problem, and the URL without secrets.
    """
    shown = without_secrets(str(url))
    if "@" in str(url):  # This comes first, because the other messages may quote parts of a password.
        raise UsageError(f"{what} {shown!r}: only a host and a port are allowed, as in http://host:port")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
        (host or "").encode("idna")  # the form that is looked up in DNS
    except ValueError as error:
        problem = without_secrets(str(error))
        raise UsageError(
            f"{what} {shown!r}: {problem}; write http://host:port or https://host:port"
        ) from None
    if parts.scheme not in ("http", "https"):
        raise UsageError(f"{what} {shown!r}: the scheme must be http or https, as in http://host:port")
    if not host or any(character.isspace() for character in host):
        raise UsageError(f"{what} {shown!r}: there is no host, as in http://host:port")
    if port is None:
        raise UsageError(f"{what} {shown!r}: there is no port, as in http://host:port")
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise UsageError(f"{what} {shown!r}: only a host and a port are allowed, as in http://host:port")
    return Address(host, port, parts.scheme == "https")


def format_host(host: str) -> str:
    """Format a host for use in host:port, with brackets around an IPv6 address."""
    return f"[{host}]" if ":" in host else host


def advertised_urls(address: Address | None, peer_url: str) -> tuple[str, ...]:
    """Return the URL to advertise for a listen address, or none if other machines cannot reach it.

    A loopback address is advertised if the peer URL is on loopback, too.

    Args:
        address: The listen address.
        peer_url: The URL at which the other members reach this one.
    """
    host = parse_peer_url(peer_url).host
    if address is None or (is_loopback(address.host) and not is_loopback(host)):
        return ()
    return (str(address._replace(host=host) if _is_any(address.host) else address),)


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _is_any(host: str) -> bool:
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False
