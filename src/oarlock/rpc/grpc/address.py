"""The address of a member's client port, as users write it."""

import ssl as tls
from urllib.parse import quote, urlsplit

from oarlock.errors import UsageError
from oarlock.host.redaction import without_secrets
from oarlock.host.unix_sockets import socket_path
from oarlock.rpc.grpc.channel import Channel
from oarlock.rpc.http2.limits import Limits
from oarlock.tls import Certificates, client_context

DEFAULT_PORT = 2379
PROTOCOLS = ("h2",)
"""The protocols offered through ALPN: etcd speaks HTTP/2 only if the client offers HTTP/2."""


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
