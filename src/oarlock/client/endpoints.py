"""Parses endpoints, and connects to each endpoint on demand."""

import asyncio
import ssl as tls
from collections.abc import Sequence
from urllib.parse import quote, urlsplit

from oarlock.errors import UsageError
from oarlock.host.redaction import without_secrets
from oarlock.host.unix_sockets import socket_path
from oarlock.rpc.grpc import Channel, Limits, RpcError, StatusCode
from oarlock.tls import Certificates, client_context

DEFAULT_PORT = 2379
PROTOCOLS = ("h2",)
"""The protocols offered through ALPN: etcd speaks HTTP/2 only if the client offers HTTP/2."""
LIMITS = Limits(keepalive_interval=10.0, keepalive_timeout=5.0)
"""While a watch is open, a connection to a hung or unreachable member is closed after 15 s of silence.

An etcd server disconnects a client that pings more often than every 5 s (`--grpc-keepalive-min-time`).
"""


class Address:
    """The address of an endpoint: `host:port`, `http://host:port`, `https://host:port` or `unix:///path`.

    Args:
        text: The address in one of these forms. The port can be omitted if it is 2379.
        secure: Whether to use TLS if the address has no scheme. `https://` and `unixs://` always use TLS, and
            `http://` and `unix://` never do.

    Raises:
        UsageError: The text is in none of these forms.
    """

    __slots__ = ("host", "port", "secure", "text")

    def __init__(self, text: str, secure: bool = False) -> None:
        self.text = text = text.strip()
        if path := socket_path(text):
            self.host, self.port, self.secure = path, 0, text.startswith("unixs:")
            return
        shown = without_secrets(text)
        expected = f"endpoint {shown!r}: expected host:port, http://host:port or https://host:port"
        if "@" in text:  # This comes first, because the parser's message may quote part of a password.
            raise UsageError(f"{expected}, without a user or a password")
        try:
            parts = urlsplit(text if "://" in text else f"//{text}")
            host, port = parts.hostname or "", parts.port
            host.encode("idna")  # fails for names that are invalid in DNS
        except ValueError as error:
            raise UsageError(f"{expected} ({without_secrets(str(error))})") from None
        extra = parts.path not in ("", "/") or parts.query or parts.fragment
        if parts.scheme not in ("", "http", "https") or not host or extra:
            raise UsageError(expected)
        if port is None and len(host) <= 5 and host.isdecimal() and int(host) > 0:  # 0 is the local host.
            raise UsageError(f"{expected}, as in 127.0.0.1:{host}")
        self.host = host
        self.port = DEFAULT_PORT if port is None else port
        self.secure = parts.scheme == "https" or (secure and not parts.scheme)

    @property
    def url(self) -> str:
        """The address as a URL."""
        if self.host.startswith("/"):
            return f"{'unixs' if self.secure else 'unix'}://{quote(self.host)}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.secure else 'http'}://{host}:{self.port}"

    def channel(self, ssl: tls.SSLContext | None, limits: Limits | None = None) -> Channel:
        """Return an unconnected channel. Without `ssl`, TLS trusts the system's CAs."""
        return Channel(self.host, self.port, ssl=self.context(ssl), limits=limits)

    def context(self, ssl: tls.SSLContext | None) -> tls.SSLContext | None:
        """Return the TLS context for this address, or None if it does not use TLS."""
        return (ssl or client_context(Certificates(), PROTOCOLS)) if self.secure else None


class Endpoint:
    """A server address and the client's connection to it, if any."""

    def __init__(self, address: Address, ssl: tls.SSLContext | None, dial_timeout: float) -> None:
        self.address = address
        self._ssl = ssl = address.context(ssl)  # once, because loading the CAs is slow
        self._dial_timeout = dial_timeout
        self._channel = address.channel(ssl, LIMITS)
        self._attempt: asyncio.Task[str] | None = None
        """The connection attempt in progress.

        All concurrent calls share the attempt, even if their timeouts differ.
        """
        self._closed = False

    def unconnected(self) -> Endpoint:
        """Return a new endpoint for the same server, without a connection."""
        return Endpoint(self.address, self._ssl, self._dial_timeout)

    async def channel(self, timeout: float) -> Channel:
        """Return a connected channel.

        Raises:
            RpcError: No connection was established within `timeout` seconds (UNAVAILABLE, not processed).
        """
        if not self._channel.connected and not self._closed:
            if self._attempt is None or self._attempt.done():
                self._attempt = asyncio.create_task(self._connect())
            attempt = self._attempt
            await asyncio.wait([attempt], timeout=timeout)
            if not attempt.done():
                raise self._unreachable(f"cannot connect to {self.address.text}: timed out")
            if not attempt.cancelled() and (problem := attempt.result()):
                raise self._unreachable(problem)
        if self._closed:
            raise self._unreachable("the client is closed")
        return self._channel

    async def close(self) -> None:
        self._closed = True
        if self._attempt is not None:
            self._attempt.cancel()
            await asyncio.wait([self._attempt])
        await self._channel.close()

    def abort(self) -> None:
        """Like `close`, but without waiting."""
        self._closed = True
        if self._attempt is not None:
            self._attempt.cancel()
        self._channel.abort()

    async def _connect(self) -> str:
        """Connect to the server. Return "" on success, or an error message on failure."""
        try:
            await self._channel.connect(self._dial_timeout)
        except RpcError as error:
            return error.message
        return ""

    @staticmethod
    def _unreachable(why: str) -> RpcError:
        return RpcError(StatusCode.UNAVAILABLE, why, not_processed=True)


def parse(endpoints: str | Sequence[str], secure: bool = False) -> list[Address]:
    """Parse a list of endpoints, or a comma-separated string. Raises `UsageError`."""
    texts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
    found = [Address(text, secure) for text in texts if text.strip()]
    if not found:
        raise UsageError("no endpoints were given")
    return found
