"""Routes HTTP requests that are not gRPC to their handlers.

==============  =========================================================
``/v3/…``       the JSON gateway (`oarlock.server.api.gateway.gateway`)
``/metrics``    metrics for Prometheus (`metrics`)
others          the pages of the member (`oarlock.monitoring.pages`)
==============  =========================================================

``--cors`` lists the origins that may use the API from a browser. Responses to those origins include CORS
headers.
"""

from __future__ import annotations

from collections.abc import Collection

from oarlock.rpc.http2.exchange import Exchange, Handler, Headers

_CORS = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
)
_TEXT = [("Content-Type", "text/plain; charset=utf-8")]


class HttpRouter:
    """Routes requests to the JSON gateway, the metrics or the member's pages.

    A handler for `oarlock.rpc.grpc.Server.http`.

    Args:
        origins: Origins of web pages that may use the API; "*" allows all.
        hosts: Host names that requests without TLS may use. An empty list or "*" allows all host names.
    """

    def __init__(
        self,
        gateway: Handler,
        metrics: Handler,
        pages: Handler,
        origins: Collection[str],
        hosts: Collection[str] = (),
    ) -> None:
        self._gateway = gateway
        self._metrics = metrics
        self._pages = pages
        self._origins = origins
        self._hosts = () if "*" in hosts else hosts
        self._everybody: Headers | None = _permission("*") if "*" in origins else None

    def __call__(self, exchange: Exchange) -> None:
        if self._hosts and not exchange.encrypted and exchange.peer != "unix:":
            # Protect against DNS rebinding, which makes this server look same-origin to a foreign page.
            host = _without_port(exchange.header("host"))
            if host not in self._hosts:
                text = f"this server is not {host!r}: add that name to --host-whitelist, or use TLS\n"
                return exchange.respond(421, _TEXT, text.encode())
        if self._everybody is not None:
            exchange.always = self._everybody
        elif (origin := exchange.header("origin")) in self._origins:
            exchange.always = _permission(origin)
        elif (exchange.method == "POST" or exchange.header("upgrade")) and _is_foreign(exchange, origin):
            # Browsers open WebSockets and send simple POSTs without a CORS preflight.
            return exchange.respond(403, _TEXT, b"this page's origin is not in --cors\n")
        if exchange.method == "OPTIONS":
            exchange.respond(200)
        elif exchange.target.startswith("/v3"):
            self._gateway(exchange)
        elif exchange.target.partition("?")[0] == "/metrics":
            self._metrics(exchange)
        else:
            self._pages(exchange)


def _is_foreign(exchange: Exchange, origin: str) -> bool:
    """Whether this is a cross-origin request from a browser."""
    if exchange.header("sec-fetch-site") == "same-origin":  # a proxy may have changed the host
        return False
    return bool(origin) and origin.partition("://")[2] != exchange.header("host")


def _without_port(host: str) -> str:
    """The name or address in a Host header, without brackets."""
    name, _, port = host.rpartition(":")
    return (name if name and port.isdecimal() else host).strip("[]")


def _permission(origin: str) -> Headers:
    return (*_CORS, ("Access-Control-Allow-Origin", origin))
