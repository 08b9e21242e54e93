"""Fetches a member's HTTP pages, such as `/status`, which need no leader and no login."""

import asyncio
import socket
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import BadStatusLine, HTTPConnection, HTTPException, HTTPResponse, IncompleteRead
from ssl import SSLContext, SSLError, create_default_context
from typing import Any

import msgspec

from oarlock.decoders import json_decoder
from oarlock.host.connecting import connect_to_first
from oarlock.host.unix_sockets import server_name, socket_path
from oarlock.tls import reason

BYTES_MAX = 16 << 20
_NOT_HTTP = (
    "this port does not speak HTTP, so it may be a peer port: use a server's client port, or the port that a "
    "Replica gets as `monitor=`. For ready members, run `oarlock replica status --config admin.toml`"
)


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Rejects HTTP redirects, because an Oarlock member never sends one."""

    def redirect_request(self, *_: Any) -> None:
        return None


def _connect(place: tuple[str, int], timeout: float, source: object = None) -> socket.socket:
    """Do the same as `socket.create_connection`, without waiting for an address that drops packets."""
    addresses = socket.getaddrinfo(*place, 0, socket.SOCK_STREAM)
    if len(addresses) == 1 and sys.platform != "win32":  # On Windows, refusals look like timeouts.
        return socket.create_connection(place, timeout)
    with ThreadPoolExecutor(1) as thread:  # The calling thread may have an event loop already.
        raw = thread.submit(asyncio.run, connect_to_first(addresses, timeout)).result()
    raw.settimeout(timeout)
    return raw


class _TcpHandler(urllib.request.HTTPHandler, urllib.request.HTTPSHandler):
    """Opens the connections for http and https with `_connect`."""

    def do_open(self, http_class: Any, req: urllib.request.Request, **options: Any) -> HTTPResponse:
        def create(*arguments: Any, **named: Any) -> Any:
            connection = http_class(*arguments, **named)
            connection._create_connection = _connect
            return connection

        return super().do_open(create, req, **options)


class _SocketConnection(HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, path: str, ssl: SSLContext | None, host: str, timeout: float) -> None:
        super().__init__(host, timeout=timeout)
        self._path = path
        self._ssl = ssl

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
        if self._ssl is not None:
            self.sock = self._ssl.wrap_socket(self.sock, server_hostname=server_name(self._path))


class _SocketHandler(urllib.request.HTTPHandler):
    """Sends every request to one Unix socket."""

    def __init__(self, path: str, ssl: SSLContext | None) -> None:
        super().__init__()
        self._connect = partial(_SocketConnection, path, ssl)

    def http_open(self, request: urllib.request.Request) -> HTTPResponse:
        return self.do_open(self._connect, request)


def open_page(url: str, timeout: float, ssl: SSLContext | None) -> HTTPResponse:
    """Send a GET request and return the response with its body unread.

    Args:
        url: The URL of an endpoint, followed by a single path segment.

    Raises:
        OSError, HTTPException: There is no usable response. `urllib.error.HTTPError` is an `OSError`.
    """
    handlers = [urllib.request.ProxyHandler({}), _NoRedirects()]
    endpoint, _, page = url.rpartition("/")
    if path := socket_path(endpoint):
        if ssl is None and endpoint.startswith("unixs:"):
            ssl = create_default_context()
        handlers.append(_SocketHandler(path, ssl if endpoint.startswith("unixs:") else None))
        url = f"http://localhost/{page}"
    else:
        handlers.append(_TcpHandler(context=ssl))
    response: HTTPResponse = urllib.request.build_opener(*handlers).open(url, timeout=timeout)
    return response


def fetch_page[Page](url: str, kind: type[Page], timeout: float, ssl: SSLContext | None) -> Page | str:
    """Fetch and decode a JSON page, or return an error message. Blocking.

    Args:
        timeout: Seconds allowed for connecting, for each read, and for the body as a whole.
        ssl: The TLS context for https. If `ssl` is None, the system's CA certificates are trusted.
    """
    name = url.rpartition("/")[2].partition("?")[0]
    try:
        with open_page(url, timeout, ssl) as reply:
            return json_decoder(kind).decode(_read(reply, timeout))
    except urllib.error.HTTPError as error:
        error.close()
        if error.code == 421:
            return "the member refuses this host: use one from its own URLs, or a server's --host-whitelist"
        return f"HTTP {error.code} for /{name}: not an Oarlock server, or an old version"
    except urllib.error.URLError as error:
        return _reason(error.reason)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return f"this version of Oarlock cannot parse its /{name}: {error}"
    except (OSError, ValueError, HTTPException) as error:
        return _reason(error)


def _read(reply: HTTPResponse, timeout: float) -> bytes:
    """Return the response body. Raises `TimeoutError` if the server sends the body too slowly."""
    deadline = time.monotonic() + timeout
    content = bytearray()
    while len(content) < BYTES_MAX and (part := reply.read1(BYTES_MAX)):
        content += part
        if time.monotonic() > deadline:
            raise TimeoutError
    if reply.length:
        raise IncompleteRead(bytes(content), reply.length)
    return bytes(content)


def _reason(error: object) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, BadStatusLine) and not isinstance(error, OSError):  # Its text is the raw reply.
        return _NOT_HTTP
    if isinstance(error, SSLError):
        return reason(error)
    return (error.strerror or str(error)) if isinstance(error, OSError) else str(error)
