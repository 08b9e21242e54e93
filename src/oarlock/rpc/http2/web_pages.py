"""Recognizes the requests that a web page of another site makes a browser send.

A browser lets any page send a POST or open a WebSocket to any address, including loopback, and names the
page in ``Origin``. A site can also point its own name at 127.0.0.1, which is called DNS rebinding. Its page
then counts as same-origin and may read the responses, and only ``Host`` gives it away. A server therefore
needs both checks.
"""

from collections.abc import Collection
from ipaddress import ip_address

from oarlock.rpc.http2.exchange import Exchange


def has_foreign_origin(exchange: Exchange) -> bool:
    """Whether a request comes from a page that this server has not served."""
    if exchange.header("sec-fetch-site") == "same-origin":  # A proxy may have changed the host.
        return False
    origin = exchange.header("origin")
    return bool(origin) and origin.partition("://")[2].lower() != exchange.header("host").lower()


def has_foreign_host(exchange: Exchange, names: Collection[str] = ()) -> bool:
    """Whether a request to a listener on loopback uses a name that another site may control.

    Other listeners cannot know all the names under which they are reached. With TLS, the browser checks the
    name itself, and it does not speak HTTP/2 without TLS.

    Args:
        names: The server's own host names, besides ``localhost``. "*" allows all.
    """
    if not exchange.is_loopback_http1 or exchange.encrypted or "*" in names:
        return False
    host = host_of(exchange).lower()
    return host not in ("", "localhost", *map(str.lower, names)) and not _is_address(host)


def host_of(exchange: Exchange) -> str:
    """Return the name or address in the ``Host`` header, without port and brackets."""
    host = exchange.header("host")
    name, colon, port = host.rpartition(":")
    return (name if colon and port.isdecimal() else host).strip("[]")


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
