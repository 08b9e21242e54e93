"""Routes HTTP requests that are not gRPC to their handlers.

==============  =========================================================
``/v3/…``       the JSON gateway (`oarlock.server.api.gateway.gateway`)
``/metrics``    metrics for Prometheus (`metrics`)
others          the pages of the member (`oarlock.monitoring.pages`)
==============  =========================================================

Requests from web pages are refused, unless ``--cors`` lists their origin. Responses to those origins include
CORS headers.
"""

from urllib.parse import urlsplit

from oarlock.rpc.http2.exchange import Exchange, Handler, Headers
from oarlock.rpc.http2.web_pages import has_foreign_host, has_foreign_origin, host_of
from oarlock.server.settings import Settings

_CORS = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
)
_TEXT = [("Content-Type", "text/plain; charset=utf-8")]


class HttpRouter:
    """Routes requests to the JSON gateway, the metrics or the member's pages.

    A handler for `oarlock.rpc.grpc.Server.http`.

    Args:
        gateway: None for the addresses of ``--listen-metrics-urls``. As in etcd, no web page may use these,
            and ``--host-whitelist`` does not restrict them.
    """

    def __init__(self, settings: Settings, gateway: Handler | None, metrics: Handler, pages: Handler) -> None:
        self._gateway = gateway or pages
        self._metrics = metrics
        self._pages = pages
        self._origins = settings.cors if gateway else ()
        self._names = {*_own_names(settings), *settings.host_whitelist}
        self._whitelist = settings.host_whitelist if gateway and "*" not in settings.host_whitelist else ()
        self._everybody: Headers | None = _permission("*") if "*" in self._origins else None

    def __call__(self, exchange: Exchange) -> None:
        if self._is_misdirected(exchange):
            text = (
                f"this server is not {host_of(exchange)!r}: add that name to --host-whitelist, or use TLS\n"
            )
            return exchange.respond(421, _TEXT, text.encode())
        if self._everybody is not None:
            exchange.always = self._everybody
        elif (origin := exchange.header("origin")) in self._origins:
            exchange.always = _permission(origin)
        elif has_foreign_origin(exchange):
            return exchange.respond(403, _TEXT, b"this page's origin is not in --cors\n")
        if exchange.method == "OPTIONS":
            exchange.respond(200)
        elif exchange.target.startswith("/v3"):
            self._gateway(exchange)
        elif exchange.target.partition("?")[0] == "/metrics":
            self._metrics(exchange)
        else:
            self._pages(exchange)

    def _is_misdirected(self, exchange: Exchange) -> bool:
        if self._whitelist and not exchange.encrypted and exchange.peer != "unix:":
            return host_of(exchange) not in self._whitelist
        return has_foreign_host(exchange, self._names)


def _own_names(settings: Settings) -> set[str]:
    """Return the hosts in the URLs on which a member listens, and in those that it advertises."""
    names = {address.host for addresses in settings.listening.values() for address in addresses}
    advertised = (*settings.advertise_client_urls, *settings.advertise_peer_urls)
    return names | {urlsplit(url).hostname or "" for url in advertised}


def _permission(origin: str) -> Headers:
    return (*_CORS, ("Access-Control-Allow-Origin", origin))
